<script lang="ts">
  import { workers } from '../../api/client'
  import { ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
  import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { announce } from '../../lib/announce.svelte'
  import { copy } from '../../lib/copy'
  import { commands } from '../../lib/commands.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { type FlowGraph, type FlowNode, readGraph } from '../../lib/graph/graph'
  import type { Layout } from '../../lib/graph/layout'
  import { placeGraph } from '../../lib/graph/place'
  import { retryPlan } from '../../lib/graph/retry'
  import { nodeView } from '../../lib/run/node-view'
  import { edgeKey } from '../../lib/run/run'
  import { NOW, mostUrgent } from '../../lib/run/step'
  import { timeAt, timeScale } from '../../lib/run/time-scale'
  import { counted } from '../../lib/run/time-words'
  import { href, route } from '../../lib/route.svelte'
  import { LOOKS, executionState } from '../../ui/state'
  import Empty from '../../ui/Empty.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Icon from '../../ui/Icon.svelte'
  import Menu from '../../ui/Menu.svelte'
  import type { Snippet } from 'svelte'
  import { copiesOf } from '../executions/copies'
  import { isServed } from '../workers/served'
  import Canvas from './Canvas.svelte'
  import OnDemand from './OnDemand.svelte'
  import RunBar from './RunBar.svelte'
  import StepPanel from './StepPanel.svelte'
  import Timeline from './Timeline.svelte'
  import type { WatchedRun } from './watched-run.svelte'

  interface Props {
    flow: Flow
    watched: WatchedRun
    /** Follows the execution again after a redrive. */
    onredriven: () => void
    /** The head of the page has the button that cancels this execution. */
    isPlaying: boolean
    /** The execution belongs to another flow than `flow`, such as a deleted one with the same name. */
    isForeign: boolean
    /** Buttons above the canvas. */
    children: Snippet
  }
  let { flow, watched, onredriven, isPlaying, isForeign, children }: Props = $props()

  const execution = $derived(watched.execution)
  const document = $derived(watched.document)
  const parsed = $derived<unknown>(document === '' ? undefined : JSON.parse(document))
  const graph = $derived(readGraph(parsed))

  let layout = $state.raw<Layout>()
  let drawn = $state.raw<FlowGraph>()
  $effect(() => {
    const next = graph
    let cancel = () => {}
    // The timeline appears first. Both in one frame would take too long.
    const later = setTimeout(() => {
      cancel = placeGraph(next, (placed) => ([layout, drawn] = [placed, next]))
    })
    return () => {
      clearTimeout(later)
      cancel()
    }
  })

  // The selected step. Without one in the address, an execution shows what it died of, or what needs an answer.
  const asked = $derived(route.get('step'))
  let closed = $state('')
  const node = $derived.by(() => {
    void watched.round
    if (asked !== '') return watched.run.steps[Number(asked)]?.node ?? ''
    return route.get('node') || (closed === execution?.id ? '' : execution?.failedNode || (watched.asking?.node ?? ''))
  })
  const steps = $derived.by(() => {
    void watched.round
    return node === '' ? [] : watched.run.of(node)
  })
  const step = $derived(asked === '' ? mostUrgent(steps) : steps.find(({ number }) => number === Number(asked)))
  const selected = $derived(new Set(node === '' ? [] : [node]))

  function select(next: string | undefined, number?: number) {
    closed = next ? '' : (execution?.id ?? '')
    route.set({ node: number === undefined ? next : undefined, step: number }, { replace: true })
  }

  const lines = $derived(watched.linesOf(graph))

  function view(each: FlowNode) {
    const at = watched.at.nodes.get(each.id)
    const isLive = at && at.counts.running + at.counts.retry_wait + at.counts.pending > 0
    // The server knows only the newest numbers of calls.
    const countsCalls = each.isLoop && (!isLive || watched.moment === NOW)
    // Only what runs needs the clock, so that the others are not drawn in every frame.
    return nodeView(at, isLive ? watched.shown : NOW, countsCalls)
  }

  const environment = $derived(flow.environment)
  // A step that waits although nobody serves it waits for a person.
  const waits = $derived(watched.isRunning && step?.state === 'pending')
  const served = load(
    async (signal) => (waits ? (await workers.listComponents({ environment }, { signal })).functions : undefined),
    { every: 5000 },
  )
  const missing = $derived.by(() => {
    const of = graph.nodes.find(({ id }) => id === node)
    if (!waits || !served.data || !of || isServed(of, served.data)) return ''
    return `${of.component}.${of.function}`
  })

  const retries = $derived(retryPlan(parsed, node).maxAttempts)

  // The first page must stay small, so this is loaded when somebody acts.
  const control = () => import('../executions/control')
  const subject = { of: () => execution?.id }
  const redrive = action(async (requestId, only?: number) => {
    const [own, isHere] = [execution, route.stay()]
    const { redrive } = await control()
    if (!own || !isHere() || !(await redrive(requestId, own, only))) return
    watched.moment = NOW
    onredriven()
  }, subject)
  const cancel = action(async (requestId) => {
    const [own, isHere] = [execution, route.stay()]
    const { cancel } = await control()
    if (own && isHere()) await cancel(requestId, own.id)
  }, subject)
  const anew = action(async (requestId) => {
    const [own, { name, activeVersion }, isHere] = [execution, flow, route.stay()]
    const { startAnew } = await control()
    const started = own && isHere() && (await startAnew(requestId, own, activeVersion))
    if (started && isHere()) route.go(`flows/${encodeURIComponent(name)}`, { query: { execution: started } })
  }, subject)
  const canStart = $derived(['executions.start', 'executions.data'].every((one) => session.can(one, environment)))
  const isOld = $derived(
    !isForeign && canStart && flow.activeVersion > 0 && flow.activeVersion !== execution?.flowVersion,
  )

  // Replay: the marker moves over the axis, so that long waits pass quickly.
  let replaying = $state(false)
  $effect(() => {
    if (!replaying) return
    const { start, end, run } = watched
    const scale = timeScale(run, start, end, 1000)
    const length = Math.max(1500, Math.min(end - start, 12_000))
    const first = watched.moment === NOW ? 0 : ((watched.moment - start) / (end - start)) * length
    let frame = 0
    let began = 0
    const move = (time: number) => {
      began ||= time - first
      const part = (time - began) / length
      if (part >= 1) {
        ;[watched.moment, replaying] = [NOW, false]
        return
      }
      watched.moment = timeAt(scale, part * 1000)
      frame = requestAnimationFrame(move)
    }
    frame = requestAnimationFrame(move)
    return () => cancelAnimationFrame(frame)
  })

  // Only the steps of failed executions can run again.
  const dead = $derived(execution?.state === ExecutionState.FAILED ? execution.stepsDead : 0)
  const address = $derived(href(`flows/${encodeURIComponent(flow.name)}`, { execution: execution?.id }))
  const copies = $derived(execution ? copiesOf(execution, location.origin + address) : [])
  const isPast = $derived(execution !== undefined && !watched.isRunning)
  const beside = (by: number) => {
    const next = steps[steps.findIndex((each) => each === step) + by]
    if (next) select(node, next.number)
  }
  commands(() => [
    { title: replaying ? 'Pause' : 'Replay', keys: 'space', run: () => (replaying = isPast && !replaying) },
    { title: 'The step before', keys: '[', run: () => beside(-1) },
    { title: 'The step after', keys: ']', run: () => beside(1) },
  ])

  // People who do not see the colours hear the end, and what changes before it.
  let said = ''
  $effect(() => {
    if (!execution) return
    const word = LOOKS[executionState(execution.state)].word
    const isEnd = execution.state !== ExecutionState.RUNNING
    const text = isEnd
      ? `Execution ${word}${dead > 0 ? `, ${counted(dead, 'dead step')}` : ''}`
      : `${counted(execution.steps - execution.stepsLive, 'step')} of ${execution.steps} done`
    if (said !== '' && said !== text) announce(text, { always: isEnd })
    said = text
  })
</script>

<div class="run">
  <div class="left">
    {#if !execution && watched.stream?.error}
      {#if watched.stream.error.kind === 'not_found'}
        <Empty text="This execution is gone: its time to be kept is over. The journal keeps its records for longer.">
          <a class="button" href={href('journal', { execution: route.get('execution') })}>Show its records</a>
          <a class="button" href={href(`flows/${encodeURIComponent(flow.name)}`)}>Show the last run</a>
        </Empty>
      {:else}
        <div class="wrong"><ErrorNote error={watched.stream.error} /></div>
      {/if}
    {/if}
    {#if layout && drawn}
      <Canvas
        label="Graph of {flow.name}, {execution ? LOOKS[executionState(execution.state)].word : ''}"
        graph={drawn}
        {layout}
        {selected}
        onselect={(key) => select(key)}
        nodeView={view}
        edgeAt={(edge) => watched.at.edges.get(edgeKey(edge.source, edge.target, edge.on))}
        {children}
      />
    {/if}
    {#if execution}
      <section class="below" aria-label="Timeline">
        <RunBar {execution} length={watched.shown - watched.start}>
          {#if isPlaying}
            <!-- Its button is in the head. -->
          {:else if watched.isRunning && session.can('executions.control', environment)}
            <button type="button" class="button small" onclick={cancel.run} disabled={cancel.running}>Cancel</button>
          {:else if dead > 0 && session.can('executions.control', environment)}
            <button type="button" class="button small" onclick={() => redrive.run()} disabled={redrive.running}>
              Run {counted(dead, 'dead step')} again
            </button>
          {/if}
          <button
            type="button"
            class="button plain small"
            disabled={!isPast && !replaying}
            onclick={() => (replaying = !replaying)}
          >
            {replaying ? 'Pause' : 'Replay'}
          </button>
          <Menu label="Copy" look="button plain small square">
            {#snippet button()}<Icon name="copy" size={14} />{/snippet}
            {#each copies as [label, text] (label)}
              <button type="button" onclick={() => void copy(text).then(() => announce('Copied'))}>{label}</button>
            {/each}
          </Menu>
        </RunBar>
        <ErrorNote action={redrive} />
        <ErrorNote action={cancel} />
        <ErrorNote action={anew} />
        {#if execution.waitsForTurn}
          <OnDemand>{#snippet children({ TurnNote })}<TurnNote id={execution.id} />{/snippet}</OnDemand>
        {/if}
        <Timeline
          run={watched.run}
          round={watched.round}
          nodes={lines}
          start={watched.start}
          end={watched.room}
          last={watched.end}
          shown={watched.shown}
          moment={watched.moment}
          onmoment={(moment) => {
            replaying = false
            watched.moment = moment
          }}
          node={node || undefined}
          step={step?.number}
          onselect={select}
        />
      </section>
    {/if}
  </div>
  {#if execution && node !== ''}
    <StepPanel
      {execution}
      {node}
      flowNode={graph.nodes.find(({ id }) => id === node)}
      {steps}
      {step}
      nodeOf={(number) => watched.run.steps[number]?.node}
      now={watched.moment === NOW && isPast ? NOW : watched.shown}
      moment={watched.moment}
      maxAttempts={retries}
      onstep={(number) => select(node, number)}
      onclose={() => select(undefined)}
      {missing}
    >
      {#snippet actions(failed)}
        {#if session.can('executions.control', environment) && (dead > 0 || watched.isRunning)}
          <button
            type="button"
            class={['button small', { first: !isOld }]}
            onclick={() => redrive.run(failed.number)}
            disabled={redrive.running}
          >
            Run again from here
          </button>
        {/if}
        {#if canStart && flow.activeVersion > 0}
          <button
            type="button"
            class={['button small', { first: isOld }]}
            onclick={anew.run}
            disabled={anew.running || isForeign}
          >
            Start anew with version {flow.activeVersion}
          </button>
        {/if}
      {/snippet}
    </StepPanel>
  {/if}
</div>

<style>
  .run {
    display: flex;
    flex: 1;
    min-height: 0;
  }
  .left {
    display: flex;
    flex-direction: column;
    flex: 1;
    min-width: 0;
  }
  .wrong {
    padding: 8px 16px;
  }
  .below {
    display: flex;
    flex-direction: column;
    flex: none;
    height: min(243px, 42%);
    border-top: 1px solid var(--line);
    background: var(--surface);
  }
</style>
