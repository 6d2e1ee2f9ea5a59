// The execution service of the console without a server: it replays recorded steps in their own time.

import { create } from '@bufbuild/protobuf'
import { timestampFromMs } from '@bufbuild/protobuf/wkt'
import { Code, ConnectError, type ServiceImpl } from '@connectrpc/connect'
import {
  type Execution,
  ExecutionSchema,
  type ExecutionService,
  ExecutionState,
  ExecutionTrigger,
  type Step,
  StepSchema,
  StepState,
} from '../api/generated/tidemill/v1/execution_pb'
import { MessageSchema } from '../api/generated/tidemill/v1/common_pb'
import { readForm } from '../lib/form'
import { listOf, readGraph } from '../lib/graph/graph'
import { ms } from '../lib/time'
import { OWN_ROLES, callingExecutions } from './calls'
import { FLOWS, type MockFlow } from './flows'
import { LARGE, largeSteps } from './large'
import { id, random } from './random'
import { RECORDED, type RecordedStep } from './recorded'
import { activity } from './activity'

export interface MockExecution {
  id: string
  flow: MockFlow
  version: number
  start: number
  steps: RecordedStep[]
  trigger: ExecutionTrigger
  requestId: string
  /** When somebody has cancelled it, in ms after the start. */
  cancelled: number
  head?: Partial<Pick<Execution, 'parentExecutionId' | 'parentStep' | 'waitsForTurn' | 'waitsBehind'>>
}

const MINUTE = 60_000
const HOUR = 60 * MINUTE
const ENDS = { succeeded: StepState.SUCCEEDED, failed: StepState.FAILED, dead: StepState.DEAD }
const ENDED = [StepState.SUCCEEDED, StepState.FAILED, StepState.DEAD, StepState.CANCELLED]

const BUILT_IN = ['transform', 'wait', 'respond', 'log', 'subflow', 'signal']
const FAILURES: [string, string][] = [
  ['INVALID_CONTACT', 'crm.example answered 422: “mail” must not be empty.'],
  ['TIMEOUT', 'no answer within 30 s'],
  ['LEASES_LOST', 'ten workers have disappeared while they ran this step'],
]

if (new URLSearchParams(location.search).has('large')) FLOWS.push(LARGE)

/** Newest first. */
const all: MockExecution[] = history()

/** Starts an execution of a flow now. */
export function begin(flow: MockFlow, version: number, trigger: ExecutionTrigger, requestId: string): MockExecution {
  const known = all.find((one) => one.requestId === requestId)
  if (known) return known
  const started = execution(flow, version, Date.now(), trigger, requestId)
  all.unshift(started)
  return started
}

export const executionService: Partial<ServiceImpl<typeof ExecutionService>> = {
  startExecution({ flow, requestId, byHand, message: first }) {
    const found = FLOWS.find(({ name }) => name === flow.replace(/^flw_/, ''))
    if (!found?.active)
      throw new ConnectError(`the flow ${flow} is not active: start it first`, Code.FailedPrecondition)
    const trigger = byHand ? ExecutionTrigger.MANUAL : ExecutionTrigger.REQUEST
    const started = begin(found, found.version, trigger, requestId)
    if (first && 'input' in found.document) started.steps[0].input = JSON.parse(new TextDecoder().decode(first.data))
    return { executionId: started.id, requestId, created: true }
  },
  startTrial({ flow, requestId }) {
    const found = FLOWS.find(({ name }) => name === flow.replace(/^flw_/, ''))
    if (!found) throw new ConnectError(`there is no flow ${flow}`, Code.NotFound)
    return { executionId: begin(found, 0, ExecutionTrigger.TRIAL, requestId).id, requestId, created: true }
  },
  getExecution({ executionId }) {
    const one = find(executionId)
    return { execution: message(one), document: JSON.stringify(one.flow.document) }
  },
  listExecutions(request) {
    const from = request.from ? Number(request.from.seconds) * 1000 : 0
    const to = request.to ? Number(request.to.seconds) * 1000 : Infinity
    const matching = all.filter((one) => {
      if (request.flow && one.flow.name !== request.flow) return false
      if (request.requestId && one.requestId !== request.requestId) return false
      if (!labelOf(one).includes(request.labelContains.toLowerCase())) return false
      if (one.start < from || one.start >= to) return false
      if (request.states.length === 0 && !request.errorCode && !request.failedNode) return true
      const { state, errorCode, failedNode } = message(one)
      const isState = request.states.length === 0 || request.states.includes(state)
      const isCode = !request.errorCode || request.errorCode === errorCode
      return isState && isCode && (!request.failedNode || request.failedNode === failedNode)
    })
    const begin = Number(request.page?.token || 0)
    const end = begin + (request.page?.size || 50)
    if (end >= matching.length) return { executions: matching.slice(begin).map(message) }
    const examinedTo = timestampFromMs(Math.floor(matching[end].start) + 1)
    return { executions: matching.slice(begin, end).map(message), nextToken: `${end}`, examinedTo }
  },
  getActivity: (request) => activity(request, all.map(message)),
  listSteps({ executionId, number, withMessages, withLogs, states, failedFirst, page }) {
    const one = find(executionId)
    let steps = stepsOf(one).filter((step) => number === undefined || step.number === number)
    if (states.length > 0) steps = steps.filter(({ state }) => states.includes(state))
    if (failedFirst) steps.sort((a, b) => rank(a) - rank(b) || a.number - b.number)
    const begin = Number(page?.token || 0)
    const end = begin + (page?.size || 50)
    const nextToken = end < steps.length ? `${end}` : ''
    steps = steps.slice(begin, end)
    if (withLogs) addLogs(steps)
    if (!withMessages) return { steps, nextToken }
    return { nextToken, steps: steps.map((step) => ({ ...step, ...messages(one.steps[step.number], step) }) as Step) }
  },
  async *watchExecution({ executionId, fromRevision }, { signal }) {
    const one = find(executionId)
    const known = new Map<number, string>()
    if (fromRevision > 0n) for (const step of stepsOf(one, Number(fromRevision))) known.set(step.number, sign(step))
    for (let isFirst = true; !signal.aborted; isFirst = false) {
      const steps = stepsOf(one).filter((step) => known.get(step.number) !== sign(step))
      for (const step of steps) known.set(step.number, sign(step))
      const execution = message(one)
      if (isFirst || steps.length > 0) yield { execution, steps }
      if (execution.state !== ExecutionState.RUNNING) return
      await new Promise((resolve) => setTimeout(resolve, 50))
    }
  },
  cancelExecution({ executionId }) {
    const one = find(executionId)
    const changed = message(one).state === ExecutionState.RUNNING
    if (changed) one.cancelled = Date.now() - one.start
    return { execution: message(one), changed }
  },
  answerStep({ executionId, step: number = 0, onlyShow, data }) {
    const one = find(executionId)
    const step = one.steps[number]
    const { wait } = step
    if (!wait || !(wait.signal || wait.roles.some((role) => OWN_ROLES.includes(role)))) {
      throw new ConnectError(`user:ada lacks the role ${wait?.roles.join(' or ')}`, Code.PermissionDenied)
    }
    if (!onlyShow) {
      wait.answer = data
      step.attempts[0].to = Date.now() - one.start
      step.output = [JSON.parse(new TextDecoder().decode(data))]
    }
    const nodes = listOf(one.flow.document, 'nodes') as { id: string; name?: string; waitFor?: { form: object } }[]
    const node = nodes.find(({ id }) => id === step.node)
    const fields = readForm(node?.waitFor?.form)
    const form = wait.signal ? '' : `{${fields.map(({ name, type }) => `${name}: ${type}`).join(', ')}}`
    return { step: number, node: step.node, title: node?.name, fields, wait: { form }, changed: !onlyShow }
  },
  redriveExecution({ executionId, steps }) {
    const one = find(executionId)
    const now = Date.now() - one.start
    const dead = stepsOf(one).filter(({ state, number }) => {
      return state === StepState.DEAD && (steps.length === 0 || steps.includes(number))
    })
    for (const { number } of dead) {
      const step = one.steps[number]
      const { worker } = step.attempts[0]
      one.steps[number] = {
        ...step,
        attempts: [...step.attempts, { from: now + 60, to: now + 480, worker }],
        ends: 'succeeded',
        outputs: 1,
        output: [{ id: 'c-48213' }],
      }
    }
    return { execution: message(one), redriven: dead.length }
  },
}

function find(id: string): MockExecution {
  const found = all.find((one) => one.id === id)
  if (!found) throw new ConnectError(`there is no execution ${id}; it may have been deleted`, Code.NotFound)
  return found
}

function labelOf({ flow, id }: MockExecution): string {
  return flow.name === 'lead-intake' ? `lead ${parseInt(id.slice(-3), 36)}` : ''
}

function rank({ state }: Step): number {
  return state === StepState.DEAD ? 0 : state === StepState.FAILED ? 1 : 2
}

function sign(step: Step): string {
  return `${step.state} ${step.attempt}`
}

/** Returns the steps of an execution at a time after its start, as the server would send them. */
function stepsOf(one: MockExecution, time = Date.now() - one.start): Step[] {
  if (one.flow !== LARGE) return stepsThen(one, time)
  // It has ended long ago, and 100,000 steps take a while.
  large ??= stepsThen(one, time)
  return large.slice()
}

let large: Step[] | undefined

function stepsThen(one: MockExecution, time: number): Step[] {
  return one.steps.flatMap((step, number) => {
    if (step.created > Math.min(time, one.cancelled)) return []
    const at = (ms: number) => timestampFromMs(Math.round(one.start + ms))
    const begun = step.attempts.filter(({ from }) => from <= time)
    const last = begun.at(-1)
    const next = step.attempts[begun.length]
    const isOver = last !== undefined && last.to <= time
    let state = last ? StepState.RUNNING : StepState.PENDING
    if (isOver) state = next ? StepState.RETRY_WAIT : ENDS[step.ends]
    let ended = isOver && !next ? last.to : undefined
    if (one.cancelled <= time && (ended === undefined || ended > one.cancelled)) {
      ;[state, ended] = [StepState.CANCELLED, one.cancelled]
    }
    const failure = begun.findLast(({ error, to }) => error && to <= time)?.error
    const isFailed = ![StepState.SUCCEEDED, StepState.CANCELLED].includes(state)
    return create(StepSchema, {
      number,
      node: step.node,
      state,
      attempt: begun.length,
      worker: last?.worker,
      createdAt: at(step.created),
      startedAt: last && at(last.from),
      endedAt: ended === undefined ? undefined : at(ended),
      dueAt: state === StepState.RETRY_WAIT && next ? at(next.from) : undefined,
      error:
        failure && isFailed
          ? {
              code: failure[0],
              message: failure[1],
              fatal: state === StepState.DEAD,
              details: step.details && new TextEncoder().encode(JSON.stringify(step.details)),
            }
          : undefined,
      calls: step.calls,
      wait: step.wait && {
        roles: step.wait.roles,
        signal: step.wait.signal,
        until: ended === undefined ? at(step.wait.until) : undefined,
        ...(step.wait.answer &&
          ended !== undefined && { answeredBy: 'user:ada', answeredAt: at(ended), answer: step.wait.answer }),
      },
      fromSteps: step.from,
      outputs: state === StepState.SUCCEEDED || state === StepState.FAILED ? step.outputs : 0,
      attempts: last?.worker
        ? begun.map(({ from, to, worker, error }, index) => ({
            number: index + 1,
            startedAt: at(from),
            endedAt: to <= time ? at(to) : undefined,
            worker,
            error: error && to <= time ? { code: error[0], message: error[1] } : undefined,
          }))
        : [],
    })
  })
}

function messages(recorded: RecordedStep, { state }: Step) {
  const encode = (data: unknown) => create(MessageSchema, { data: new TextEncoder().encode(JSON.stringify(data)) })
  const hasOutput = state === StepState.SUCCEEDED || state === StepState.FAILED
  const output = hasOutput ? (recorded.output ?? []).map(encode) : []
  const input = [encode(recorded.input)]
  if (recorded.node === 'greet' && hasOutput) {
    const facts = { method: 'mail.send', url: 'smtp://mail.example:587', attempt: 1, durationMs: 700 }
    const { data } = encode({ to: 'ada@mail.example', subject: 'Welcome', text: 'Hello Ada' })
    return { input, output, request: create(MessageSchema, { data, metadata: encode(facts).data }) }
  }
  if (recorded.node !== 'report' || !hasOutput) return { input, output }
  // The only `http` node of the recorded flow.
  const facts = { method: 'POST', url: 'https://api.example/…/reports', attempt: 1, status: 201, durationMs: 318 }
  const request = create(MessageSchema, {
    data: encode(recorded.input).data,
    headers: { 'content-type': 'application/json', authorization: '***' },
    metadata: new TextEncoder().encode(JSON.stringify(facts)),
  })
  return { input, output, request }
}

let largeHead: Execution | undefined

function message(one: MockExecution): Execution {
  return one.flow === LARGE ? (largeHead ??= messageOf(one)) : messageOf(one)
}

function messageOf(one: MockExecution): Execution {
  const steps = stepsOf(one)
  const live = steps.filter(({ state }) => !ENDED.includes(state)).length
  const dead = steps.filter(({ state }) => state === StepState.DEAD)
  let state = dead.length > 0 ? ExecutionState.FAILED : ExecutionState.SUCCEEDED
  if (one.cancelled < Infinity) state = ExecutionState.CANCELLED
  const isComplete = steps.length === one.steps.length || one.cancelled < Infinity
  const isRunning = live > 0 || !isComplete || (one.head?.waitsForTurn && one.cancelled === Infinity)
  if (isRunning) state = ExecutionState.RUNNING
  const ends = steps.map(({ endedAt }) => ms(endedAt) ?? 0)
  return create(ExecutionSchema, {
    id: one.id,
    flowId: `flw_${one.flow.name}`,
    flowName: one.flow.name,
    flowVersion: one.version,
    state,
    startedAt: timestampFromMs(Math.round(one.start)),
    endedAt: isRunning ? undefined : timestampFromMs(Math.round(Math.max(one.start, ...ends))),
    requestId: one.requestId,
    label: labelOf(one),
    reason: state === ExecutionState.CANCELLED ? 'by hand' : '',
    steps: steps.length,
    stepsLive: live,
    stepsDead: dead.length,
    revision: BigInt(Math.max(1, Math.floor(Date.now() - one.start))),
    trigger: one.trigger,
    stepsWaiting: steps.filter(({ wait }) => wait?.until).length,
    ...one.head,
    failedNode: state === ExecutionState.FAILED ? dead[0].node : '',
    errorCode: state === ExecutionState.FAILED ? dead[0].error?.code : '',
  })
}

/** Adds what Python code has printed. */
function addLogs(steps: Step[]): void {
  const end = 'took 12 ms, CPU 4 ms, 31 MiB, Python 3.11.7\n'
  const traceback = 'Traceback (most recent call last):\n  File "signup.py", line 5, in workflow\n'
  for (const attempt of steps.filter(({ node }) => node === 'python').flatMap(({ attempts }) => attempts)) {
    attempt.log = (attempt.error ? traceback : 'signed up ada@mail.example\n') + end
  }
}

function execution(
  flow: MockFlow,
  version: number,
  start: number,
  trigger: ExecutionTrigger,
  requestId: string,
): MockExecution {
  const { length } = readGraph(flow.document).nodes
  const isRecorded = flow.name === 'orders-to-crm' && length === 9
  const isPast = trigger === ExecutionTrigger.SCHEDULE
  if (flow === LARGE)
    return {
      id: 'exe_large',
      flow,
      version,
      start: start - HOUR,
      steps: largeSteps(),
      trigger,
      requestId,
      cancelled: Infinity,
    }
  const steps = isRecorded ? RECORDED.map(isPast && random() > 0.04 ? mended : (step) => step) : invented(flow)
  // A later change of the draft must not change what has run.
  return { id: id('exe'), flow: { ...flow }, version, start, steps, trigger, requestId, cancelled: Infinity }
}

/** Returns the same step as if its last attempt had succeeded. */
function mended(step: RecordedStep): RecordedStep {
  if (step.ends !== 'dead') return step
  const attempts = step.attempts.map((one, index) =>
    index === step.attempts.length - 1 ? { ...one, error: undefined } : one,
  )
  return { ...step, attempts, ends: 'succeeded', outputs: 1, output: [{ id: 'c-48213' }] }
}

/** Lets a message run through the graph of a flow. A few executions fail. */
function invented(flow: MockFlow): RecordedStep[] {
  const { nodes, edges } = readGraph(flow.document)
  const [part, luck] = [flow.takes / nodes.length, random()]
  const steps: RecordedStep[] = []
  const waiting = nodes
    .filter(({ key }) => !edges.some((edge) => edge.target === key))
    .map((node) => ({ node, from: [] as number[], at: 3 }))
  while (waiting.length > 0 && steps.length < 200) {
    const { node, from, at } = waiting.sort((a, b) => a.at - b.at).splice(0, 1)[0]
    const number = steps.length
    const end = at + part * (0.5 + random())
    const next = edges.filter(({ source, on }) => source === node.key && on === 'success')
    const isDead = luck < 0.024 && (next.length === 0 || (luck < 0.005 && number === 0))
    const error: [string, string] | undefined = isDead ? FAILURES[Math.floor(luck * 1000) % FAILURES.length] : undefined
    steps.push({
      node: node.id,
      created: at,
      attempts: [
        { from: at + 4, to: end, worker: BUILT_IN.includes(node.component) ? undefined : `${node.component}-1`, error },
      ],
      from,
      outputs: isDead ? 0 : 1,
      ends: isDead ? 'dead' : 'succeeded',
      input: { number },
      output: isDead ? undefined : [{ number: number + 1 }],
    })
    for (const { target } of isDead ? [] : next) {
      const found = nodes.find(({ key }) => key === target)
      const joined = found?.joinsAll && waiting.find((each) => each.node === found)
      if (joined) Object.assign(joined, { from: [...joined.from, number], at: Math.max(joined.at, end + 2) })
      else if (found) waiting.push({ node: found, from: [number], at: end + 2 })
    }
  }
  return steps
}

/** Returns the executions of the last hour. The newest one of `orders-to-crm` is the recorded one, which has failed. */
function history(): MockExecution[] {
  const now = Date.now()
  const trigger = ({ document }: MockFlow) =>
    'trigger' in document ? ExecutionTrigger.SCHEDULE : ExecutionTrigger.WEBHOOK
  const orders = FLOWS.find(({ name }) => name === 'orders-to-crm')
  const past = FLOWS.flatMap((flow) =>
    Array.from({ length: flow.rate }, () =>
      execution(flow, flow.version, now - (flow === orders ? MINUTE : 0) - random() * HOUR, trigger(flow), id('req')),
    ),
  )
  if (orders) {
    const failed = execution(orders, 7, now - 42_000, ExecutionTrigger.MANUAL, id('req'))
    past.push({ ...failed, id: 'exe_01kdp3xv7g0010s2m4q6f2k9qd', trigger: ExecutionTrigger.SCHEDULE })
  }
  past.push(...callingExecutions(now))
  return past.sort((a, b) => b.start - a.start)
}
