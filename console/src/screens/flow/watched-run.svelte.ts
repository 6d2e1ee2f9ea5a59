// An execution that the page shows: live, or at a moment that somebody has chosen.

import { executions } from '../../api/client'
import { type Execution, ExecutionState, type Step } from '../../api/generated/tidemill/v1/execution_pb'
import { type Followed, follow } from '../../lib/data.svelte'
import type { FlowGraph } from '../../lib/graph/graph'
import { runStep } from '../../lib/run/read'
import { Run } from '../../lib/run/run'
import { type RunAt, stateAt } from '../../lib/run/state-at'
import { NOW } from '../../lib/run/step'
import { roomFor } from '../../lib/run/time-scale'
import { ms } from '../../lib/time'

/** Larger executions are read in pages, with what failed first. */
const PAGED_ABOVE = 2000
/** Counting the steps of larger executions takes longer than a frame may. */
const LARGE = 10_000

interface Change {
  execution?: Execution
  document?: string
  steps: Step[]
  /** The steps have changed just now. */
  isFresh?: boolean
  /** From now on, all changes up to this revision are known. */
  known?: bigint
}

export class WatchedRun {
  execution = $state.raw<Execution>()
  /** The document that the execution runs, as canonical JSON. */
  document = $state.raw('')
  /** The steps. `round` grows when they change. */
  run = new Run()
  round = $state.raw(0)
  /** The moment that somebody has chosen, or `NOW`. */
  moment = $state.raw(NOW)
  /** The present time of the server. Moves while the execution runs. */
  clock = $state.raw(Date.now())
  stream: Followed | undefined
  /** The revision from which the stream continues after a pause. 0 as long as steps are missing. */
  known = 0n

  readonly start = $derived(ms(this.execution?.startedAt) ?? 0)
  readonly isRunning = $derived(this.execution?.state === ExecutionState.RUNNING)
  readonly end = $derived(ms(this.execution?.endedAt) ?? this.clock)
  /** The end of the time axis. */
  readonly room = $derived(
    this.start + (this.isRunning ? roomFor(this.clock - this.start) : (this.end - this.start) * 1.02),
  )
  /** The time that canvas and panel show. */
  readonly shown = $derived(this.moment === NOW ? this.end : this.moment)
  readonly at: RunAt = $derived.by(() => {
    void this.round
    return stateAt(this.run, this.moment)
  })
  /** The first step that waits for an answer. */
  readonly asking = $derived.by(() => {
    void this.round
    return this.execution?.stepsWaiting ? this.run.steps.find((step) => step?.wait?.until !== undefined) : undefined
  })

  #id = ''
  #behind = Infinity
  #isPlanned = false
  /** The execution as it was last received. The page shows it with the next round. */
  #newest: Execution | undefined

  /** The id by which the execution was asked for. It may be a short one. */
  get id(): string {
    return this.#id
  }

  /** Forgets everything if the execution is another one than before. */
  reset(id: string): void {
    if (id === this.#id) return
    this.#id = id
    this.#behind = Infinity
    this.#newest = undefined
    this.run = new Run()
    Object.assign(this, { execution: undefined, document: '', moment: NOW, known: 0n })
    this.round += 1
  }

  take({ execution, document, steps, isFresh, known }: Change): void {
    // A fast execution sends a thousand messages a second. Each change of this state would update the page.
    this.#newest = execution ?? this.#newest
    this.execution ??= this.#newest
    if (document) this.document = document
    if (known) this.known = known
    const read = steps.map(runStep)
    this.run.add(read)
    // The clocks of the server and of the browser may differ. The newest change shows the difference, because the
    // server cannot report an event of the future.
    const times = read
      .slice(-200)
      .flatMap((step) => [step.created, step.ended ?? 0, step.attempts.at(-1)?.started ?? 0])
    const behind = Date.now() - Math.max(...times)
    if (times.length > 0 && (isFresh || behind < 0)) this.#behind = Math.min(this.#behind, behind)
    if (this.#isPlanned) return
    this.#isPlanned = true
    const show = () => {
      this.#isPlanned = false
      if (this.#newest) this.execution = this.#newest
      this.tick()
      this.round += 1
    }
    // Many changes can come at once. The canvas shows them once a frame, or less often if there is much to count.
    if (this.run.steps.length < LARGE) requestAnimationFrame(show)
    else setTimeout(show, 400)
  }

  /** Returns the lines of the timeline: nodes in the order in which they ran, then those that have not. */
  linesOf({ nodes }: FlowGraph): string[] {
    void this.round
    const ran = new Set(this.run.nodes)
    return [...ran, ...nodes.flatMap(({ id }) => (ran.has(id) ? [] : [id]))]
  }

  /** Moves the clock. */
  tick(): void {
    this.clock = Date.now() - (Number.isFinite(this.#behind) ? this.#behind : 0)
  }
}

/** Follows an execution as long as a component lives. `id` may return an empty text. */
export function watchRun(id: () => string, again: () => unknown = () => 0): WatchedRun {
  const watched = new WatchedRun()
  watched.stream = follow(
    (signal) => {
      void again()
      const executionId = id()
      // This runs in an effect. If it changed the run at once, a timeline that appears in the same update would be drawn
      // from a run that is gone, and Svelte throws an error.
      queueMicrotask(() => {
        if (!signal.aborted) watched.reset(executionId)
      })
      return executionId === '' ? undefined : changes(executionId, () => watched.known, signal)
    },
    { take: (change) => watched.take(change) },
  )
  $effect(() => {
    if (!watched.isRunning || watched.moment !== NOW) return
    const isCalm = matchMedia('(prefers-reduced-motion: reduce)').matches
    let frame = 0
    let last = 0
    const move = (time: number) => {
      if (time - last > (isCalm ? 500 : 30)) {
        last = time
        watched.tick()
      }
      frame = requestAnimationFrame(move)
    }
    frame = requestAnimationFrame(move)
    return () => cancelAnimationFrame(frame)
  })
  return watched
}

/** Returns the changes of an execution since a revision. 0 begins with all steps. */
async function* changes(executionId: string, since: () => bigint, signal: AbortSignal): AsyncIterable<Change> {
  const { execution, document } = await executions.getExecution({ executionId, withDocument: true }, { signal })
  yield { execution, document, steps: [] }
  const known = since()
  let fromRevision = known
  if (known === 0n && execution && execution.steps > PAGED_ABOVE) {
    fromRevision = execution.revision
    let token = ''
    do {
      const page = { size: 1000, token }
      const { steps, nextToken } = await executions.listSteps({ executionId, failedFirst: true, page }, { signal })
      yield { steps }
      token = nextToken
    } while (token !== '')
    yield { steps: [], known: fromRevision }
  }
  let isFresh = false
  for await (const change of executions.watchExecution({ executionId, fromRevision }, { signal })) {
    yield { execution: change.execution, steps: change.steps, isFresh, known: change.knownRevision }
    isFresh = true
  }
}
