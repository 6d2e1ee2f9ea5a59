<script lang="ts">
  import { untrack } from 'svelte'
  import { executions, flows } from '../../api/client'
  import { type Execution, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
  import { session } from '../../api/session.svelte'
  import { announce } from '../../lib/announce.svelte'
  import { commands } from '../../lib/commands.svelte'
  import { copy } from '../../lib/copy'
  import { action, load } from '../../lib/data.svelte'
  import { readGraph } from '../../lib/graph/graph'
  import { retryPlan } from '../../lib/graph/retry'
  import { shortId } from '../../lib/id'
  import { type Query, href, route } from '../../lib/route.svelte'
  import { NOW, type RunStep, mostUrgent } from '../../lib/run/step'
  import { counted, duration } from '../../lib/run/time-words'
  import { moment, ms, utc } from '../../lib/time'
  import Empty from '../../ui/Empty.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Icon from '../../ui/Icon.svelte'
  import Menu from '../../ui/Menu.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import { executionState } from '../../ui/state'
  import Caller from '../flow/Caller.svelte'
  import OnDemand from '../flow/OnDemand.svelte'
  import StepPanel from '../flow/StepPanel.svelte'
  import Timeline from '../flow/Timeline.svelte'
  import { watchRun } from '../flow/watched-run.svelte'
  import * as control from './control'
  import { copiesOf } from './copies'
  import { TRIGGERS, verdict } from './words'

  interface Props {
    id: string
    /** The execution as the list has it, until its steps are there. */
    row: Execution | undefined
    /** The filters of the list, which stay in the address. */
    filters: Query
    onclose: () => void
    /** The execution has changed. */
    onchange: () => void
  }
  let { id, row, filters, onclose, onchange }: Props = $props()

  /** Somebody who holds an arrow key passes many executions. Only the one where they stop is fetched. */
  const QUIET = 120
  let watchedId = $state(untrack(() => id))
  $effect(() => {
    const next = id
    const timer = setTimeout(() => (watchedId = next), QUIET)
    return () => clearTimeout(timer)
  })
  let again = $state(0)
  const watched = watchRun(
    () => watchedId,
    () => again,
  )
  const isLoaded = $derived(watched.execution?.id === id)
  const execution = $derived(isLoaded ? watched.execution : row)
  const look = $derived(execution ? executionState(execution.state) : 'none')
  const isPast = $derived(execution !== undefined && execution.state !== ExecutionState.RUNNING)
  const dead = $derived(execution?.state === ExecutionState.FAILED ? execution.stepsDead : 0)
  const started = $derived(ms(execution?.startedAt) ?? 0)

  const parsed = $derived<unknown>(isLoaded && watched.document ? JSON.parse(watched.document) : undefined)
  const drawn = $derived(readGraph(parsed))
  const lines = $derived(watched.linesOf(drawn))

  // The selected step. Without one in the address, it is what the execution died of, what needs an answer, or else
  // the first message.
  const step = $derived.by(() => {
    void watched.round
    const { run } = watched
    const [number, node] = [route.get('step'), route.get('node') || execution?.failedNode]
    if (number !== '') return run.steps[Number(number)]
    return node ? mostUrgent(run.of(node)) : (watched.asking ?? run.steps[0])
  })
  const node = $derived(step?.node ?? route.get('node'))
  const steps = $derived.by(() => {
    void watched.round
    return node === '' ? [] : watched.run.of(node)
  })

  function select(next: string, number?: number) {
    route.set({ node: number === undefined ? next : undefined, step: number }, { replace: true })
  }

  const subject = { of: () => id }
  const redrive = action(async (requestId, only: RunStep | undefined) => {
    const answer = execution && (await control.redrive(requestId, execution, only?.number))
    if (!answer) return undefined
    watched.moment = NOW
    again += 1
    onchange()
    return answer
  }, subject)
  const cancel = action(async (requestId) => {
    const answer = await control.cancel(requestId, id)
    onchange()
    return answer
  }, subject)

  // The version that a new execution would run. The flow may have been mended since.
  const canStart = $derived(
    ['flows.read', 'executions.data', 'executions.start'].every((one) => session.can(one, execution?.environment)),
  )
  const flowId = $derived(isPast && canStart ? execution?.flowId : undefined)
  const flow = load(async (signal) => (flowId ? (await flows.getFlow({ flow: flowId }, { signal })).flow : undefined), {
    of: () => flowId,
  })
  const version = $derived(flow.data?.activeVersion ?? 0)
  const isOld = $derived(version > 0 && version !== execution?.flowVersion)
  // The execution changes with each round of the list, but its copies do not.
  const failed = $derived(dead > 0 ? id : '')
  const later = load(
    async () => {
      const [one, of] = [failed && untrack(() => execution), flow.data]
      return one ? control.laterCopy(one, of) : undefined
    },
    { of: () => failed },
  )
  const anew = action(async (requestId) => {
    const isHere = route.stay()
    const started = execution && (await control.startAnew(requestId, execution, version))
    if (!started) return
    if (isHere()) route.go(`executions/${started}`, { query: filters })
    onchange()
  }, subject)

  // The stream does not contain the name of the flow, which also says in which environment the execution runs.
  const isListed = $derived(row !== undefined)
  const named = load(
    async (signal) => (isListed ? undefined : executions.getExecution({ executionId: id }, { signal })),
    {
      of: () => id,
    },
  )
  const flowName = $derived(execution?.flowName || (row ?? named.data?.execution)?.flowName)

  const graph = $derived(
    execution
      ? href(`flows/${encodeURIComponent(execution.flowName || execution.flowId)}`, {
          execution: id,
          step: route.get('step'),
          node: route.get('node'),
        })
      : '',
  )
  const copies = $derived(execution ? copiesOf(execution, location.origin + href(`executions/${id}`)) : [])

  const beside = (by: number) => {
    const next = steps[steps.findIndex((each) => each === step) + by]
    if (next) select(next.node, next.number)
  }
  /** The arrow keys move in the list, unless somebody is in here. */
  function keepArrows(event: KeyboardEvent) {
    if (event.key.startsWith('Arrow')) event.stopPropagation()
  }

  commands(() => [
    { title: 'Close the execution', keys: 'escape', run: onclose, hidden: true },
    { title: 'The step before', keys: '[', run: () => beside(-1) },
    { title: 'The step after', keys: ']', run: () => beside(1) },
  ])
</script>

<!-- svelte-ignore a11y_no_noninteractive_element_interactions -->
<section aria-label="Execution" onkeydown={keepArrows}>
  {#if execution}
    <header>
      <StateIcon state={look} size={18} label="" />
      <div class="title">
        <p class="one-line">
          <b>{flowName === '' ? 'Deleted flow' : flowName}</b>
          <span class="verdict {look}">{verdict(execution)}</span>
        </p>
        {#if execution.label}<p class="one-line" title={execution.label}>{execution.label}</p>{/if}
        <p class="facts one-line">
          <code title={id}>{shortId(id)}</code>
          · {execution.flowVersion === 0 ? 'draft' : `version ${execution.flowVersion}`}
          · {#if execution.parentExecutionId}<Caller {execution} />{:else}{TRIGGERS[
              execution.trigger
            ].toLowerCase()}{/if}, <span title={utc(started)}>{moment(started)}</span>
          · {isPast ? 'took' : 'runs for'}
          {duration((ms(execution.endedAt) ?? watched.clock) - started)}
        </p>
      </div>
      <a class="button" href={graph}>Open in graph</a>
      {#if session.can('executions.control', execution?.environment)}
        {#if !isPast}
          <button type="button" class="button" onclick={cancel.run} disabled={cancel.running}>Cancel</button>
        {:else if dead > 0}
          <button
            type="button"
            class={['button', { first: !isOld }]}
            onclick={() => redrive.run(undefined)}
            disabled={redrive.running}
          >
            Run {counted(dead, 'dead step')} again
          </button>
        {/if}
      {/if}
      <Menu label="More" look="button plain square">
        {#snippet button()}<Icon name="more" />{/snippet}
        {#if version > 0}
          <button type="button" onclick={anew.run}>Start anew with version {version}</button>
        {/if}
        {#each copies as [label, text] (label)}
          <button type="button" onclick={() => void copy(text).then(() => announce('Copied'))}>{label}</button>
        {/each}
      </Menu>
      <button type="button" class="button plain square close" onclick={onclose} aria-label="Close" title="Close (Esc)">
        <Icon name="close" />
      </button>
    </header>
  {/if}
  <div class="notes">
    {#if later.data}
      <p>
        Its message was started anew with version {later.data.flowVersion}:
        <a href={href(`executions/${later.data.id}`, filters)}>{verdict(later.data)}</a>.
      </p>
    {/if}
    <ErrorNote action={redrive} />
    <ErrorNote action={cancel} />
    <ErrorNote action={anew} />
    {#if watched.stream?.error && !isLoaded && watched.stream.error.kind !== 'not_found'}
      <ErrorNote error={watched.stream.error} />
    {/if}
  </div>
  {#if watched.stream?.error?.kind === 'not_found' && !isLoaded}
    <Empty text="There is no such execution. Finished ones are deleted after the retention of their flow.">
      <a class="button" href={href('journal', { execution: id })}>Show its records</a>
      <button type="button" class="button" onclick={onclose}>Close</button>
    </Empty>
  {:else if isLoaded && execution}
    {#if execution.waitsForTurn}
      <OnDemand>{#snippet children({ TurnNote })}<TurnNote {id} />{/snippet}</OnDemand>
    {/if}
    <div class="timeline">
      <Timeline
        run={watched.run}
        round={watched.round}
        nodes={lines}
        start={watched.start}
        end={watched.room}
        last={watched.end}
        shown={watched.shown}
        moment={watched.moment}
        onmoment={(moment) => (watched.moment = moment)}
        node={node || undefined}
        step={step?.number}
        onselect={select}
        at={watched.at}
      />
    </div>
    {#if node !== ''}
      <div class="step">
        <StepPanel
          {execution}
          {node}
          flowNode={drawn.nodes.find((each) => each.id === node)}
          {steps}
          {step}
          nodeOf={(number) => watched.run.steps[number]?.node}
          now={watched.moment === NOW && isPast ? NOW : watched.shown}
          moment={watched.moment}
          maxAttempts={retryPlan(parsed, node).maxAttempts}
          onstep={(number) => select(node, number)}
          wide
        >
          {#snippet actions(failed)}
            {#if session.can('executions.control', execution?.environment) && (dead > 0 || !isPast)}
              <button
                type="button"
                class={['button small', { first: !isOld }]}
                onclick={() => redrive.run(failed)}
                disabled={redrive.running}
              >
                Run again from here
              </button>
            {/if}
            {#if version > 0}
              <button
                type="button"
                class={['button small', { first: isOld }]}
                onclick={anew.run}
                disabled={anew.running}
              >
                Start anew with version {version}
              </button>
            {/if}
          {/snippet}
        </StepPanel>
      </div>
    {/if}
  {/if}
</section>

<style>
  section {
    display: flex;
    flex-direction: column;
    flex: 1;
    min-width: 0;
    min-height: 560px;
    border-left: 1px solid var(--line);
    background: var(--surface);
  }
  header {
    display: flex;
    align-items: center;
    gap: 8px;
    padding: 10px 12px 8px 16px;
  }
  .title {
    flex: 1;
    min-width: 0;
  }
  /* Beside the list, there is no room for the title and all buttons. What is wrong must not be cut. */
  @media (max-width: 860px), (min-width: 1151px) and (max-width: 1400px) {
    header {
      flex-wrap: wrap;
      justify-content: flex-end;
    }
    .title {
      flex-basis: calc(100% - 68px);
    }
    header > :global(.button) {
      order: 1;
    }
    header > .close {
      order: 0;
    }
  }
  b {
    margin-right: 4px;
    font-size: 15px;
  }
  .verdict {
    color: var(--ink-2);
  }
  .failed,
  .timed_out {
    color: var(--failed-ink);
  }
  .running {
    color: var(--running-ink);
  }
  .facts {
    color: var(--ink-2);
  }
  .notes {
    padding: 0 16px;
  }
  .notes a {
    text-decoration: underline;
  }
  .timeline {
    display: flex;
    flex: 1 1 50%;
    min-height: 90px;
  }
  .step {
    flex: 1 1 50%;
    min-height: 0;
    border-top: 1px solid var(--line);
  }
</style>
