<script lang="ts">
  import { executions } from '../../api/client'
  import type { Execution } from '../../api/generated/tidemill/v1/execution_pb'
  import { session } from '../../api/session.svelte'
  import { load } from '../../lib/data.svelte'
  import type { FlowNode } from '../../lib/graph/graph'
  import { shortId } from '../../lib/id'
  import { href } from '../../lib/route.svelte'
  import { stepWords } from '../../lib/run/attempts'
  import { rejection } from '../../lib/run/request'
  import { NOW, type RunStep, firstStart, isLive, stepAt } from '../../lib/run/step'
  import { counted, duration } from '../../lib/run/time-words'
  import { ms } from '../../lib/time'
  import Copy from '../../ui/Copy.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Panel from '../../ui/Panel.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Time from '../../ui/Time.svelte'
  import type { Snippet } from 'svelte'
  import { logsOf } from './code'
  import Messages from './Messages.svelte'
  import OnDemand from './OnDemand.svelte'
  import StepChips from './StepChips.svelte'

  interface Props {
    execution: Execution
    node: string
    /** The node in the document that the execution runs. */
    flowNode: FlowNode | undefined
    /** The node's steps, sorted by number. */
    steps: readonly RunStep[]
    step: RunStep | undefined
    /** Returns the node of a step. */
    nodeOf: (step: number) => string | undefined
    /** The time that is shown. */
    now: number
    /** The moment that somebody has chosen, or `NOW`. Unlike `now`, it stands still while the execution runs. */
    moment: number
    maxAttempts?: number
    /** The function that no worker serves, if the step waits for that reason. */
    missing?: string
    onstep: (step: number) => void
    onclose?: () => void
    /** Buttons for a dead step. */
    actions?: Snippet<[RunStep]>
    /** Takes all the width that there is, with input and output beside each other. */
    wide?: boolean
  }
  let {
    execution,
    node,
    flowNode,
    steps,
    step,
    nodeOf,
    now,
    moment,
    maxAttempts,
    missing = '',
    onstep,
    onclose,
    actions,
    wide = false,
  }: Props = $props()

  const state = $derived(step && stepAt(step, now))
  const words = $derived(step && state && stepWords(step, state, now, maxAttempts))
  const attempts = $derived(step?.attempts.filter((attempt) => attempt.started <= now) ?? [])
  const error = $derived.by(() => {
    const whole = step?.error
    const failed = attempts.findLast((attempt) => attempt.error && (attempt.ended ?? Infinity) <= now)?.error
    if (!failed) return state === 'dead' ? whole : undefined
    // Attempts have only the beginning of their errors. The step has the last one with its details.
    const isLast = failed === step?.attempts.findLast((attempt) => attempt.error)?.error
    return isLast && whole?.code === failed.code ? whole : failed
  })
  const answer = $derived(error?.details ? rejection(error.details) : '')
  const isOver = $derived(state !== undefined && !isLive(state))
  const waited = $derived(step && firstStart(step) !== undefined ? (firstStart(step) ?? 0) - step.created : undefined)
  const number = $derived(step?.number)
  /** The output, the log and the request exist as soon as an attempt or the step has ended. Then they are fetched. */
  const ended = $derived(step ? [step, ...step.attempts].filter((one) => one.ended !== undefined).length : 0)
  // The execution changes many times a second while it runs, and its messages may be large.
  const executionId = $derived(execution.id)

  const seesData = $derived(session.can('executions.data', execution.environment))

  const messages = load(
    async (signal) => {
      void ended
      if (number === undefined || !seesData) return undefined
      const request = { executionId, number, withMessages: true, withLogs: true }
      return (await executions.listSteps(request, { signal })).steps[0]
    },
    { of: () => `${executionId} ${number}` },
  )

  // The stream of the execution does not say that an agent is absent, or that a connection is paused.
  const isOpen = $derived(moment === NOW && step !== undefined && isLive(step.state))
  const held = load(
    async (signal) => (isOpen ? (await executions.listSteps({ executionId, number }, { signal })).steps[0] : undefined),
    { every: 5000, of: () => `${executionId} ${number} ${isOpen}` },
  )

  const heldBy = $derived.by(() => {
    if (held.data?.pausedConnection) return 'Waits for a connection'
    if (held.data?.waitsForEarlierPages) return 'Waits for other pages'
    return held.data?.waitsForBacklog ? 'Waits for other pending steps' : undefined
  })

  const logs = $derived(messages.data ? logsOf([messages.data]) : [])

  const source = $derived.by(() => {
    if (!step || step.from.length === 0) return step && 'the first message'
    const names = step.from.slice(0, 3).map((from) => `${nodeOf(from) ?? 'step'} ${from}`)
    return `from ${names.join(', ')}${step.from.length > 3 ? ' …' : ''}`
  })

  /** Place of an attempt between the first start and the end, in percent. */
  const span = $derived.by(() => {
    const from = attempts[0]?.started ?? 0
    const to = Math.max(from + 1, step?.ended ?? attempts.at(-1)?.ended ?? now)
    return (time: number) => `${Math.max(0, Math.min(100, ((time - from) / (to - from)) * 100))}%`
  })
  const colour = $derived(
    state === 'dead' || state === 'failed' ? 'failed' : state && isLive(state) ? 'running' : 'done',
  )
</script>

<Panel title={node} {onclose} width={wide ? 'all' : 384}>
  {#snippet head()}
    <StateIcon state={state ?? 'none'} size={16} label="" />
    <h2 class="one-line">{node}</h2>
    {#if step}<span class="quiet">step {step.number}</span>{/if}
  {/snippet}

  <div class={['step', { wide }]}>
    <div class="facts">
      {#if steps.length > 1}<StepChips {steps} chosen={step?.number} {moment} onchoose={onstep} />{/if}

      {#if !step || !words}
        <p class="quiet">Not reached yet.</p>
      {:else}
        <p class="words">
          <b class={colour}>{heldBy ?? words.state}</b>
          {#each words.facts as fact (fact)}&nbsp;· {fact}{/each}
        </p>
        {#if step.progress && !isOver}<p class="quiet">{step.progress}</p>{/if}
        {#if step.checkpoints && (isOver || moment === NOW)}
          <p class="quiet">
            {counted(step.checkpoints, 'durable step')} saved, including sleeps.
            {#if isLive(step.state) || step.state === 'dead'}Later attempts do not repeat saved ones.{/if}
          </p>
        {/if}

        {#if held.data?.pausedConnection}
          {const name = $derived(held.data.pausedConnection)}
          <div class="missing">
            <p>
              The connection <b>{name}</b> is paused. The step continues when the pause ends, and uses up no attempt.
            </p>
            {#if session.canSomewhere('connections.use')}
              <a href={href(`connections/${encodeURIComponent(name)}`)}>Show the connection</a>
            {/if}
          </div>
        {:else if held.data?.absentAgent}
          {const { name, since, lacksCode } = $derived(held.data.absentAgent)}
          <div class="missing">
            <p>
              The step waits for the agent <b>{name}</b>, which
              {#if lacksCode}has no machine that runs code.
              {:else if since}was last seen <Time at={ms(since)} />.
              {:else}has never connected.{/if}
            </p>
            <a href={href(`environments/agents/${encodeURIComponent(name)}`)}>Show the agent</a>
          </div>
        {:else if missing}
          <div class="missing">
            <p>No worker serves <code>{missing}</code>. The step waits until one does.</p>
            <a href={href('workers', { environment: execution.environment })}>Show the workers</a>
          </div>
        {/if}

        {#if error && state !== 'succeeded'}
          <div class="error">
            <code>{error.code}</code>
            {#if seesData}<p>{error.message}</p>{/if}
            {#if answer}<pre>{answer}</pre>{/if}
            {#if error.details}
              <details>
                <summary>Details</summary>
                <pre>{error.details}</pre>
              </details>
            {/if}
            {#if state === 'dead' && actions}<div class="actions">{@render actions(step)}</div>{/if}
          </div>
        {/if}

        {#if step.calls || step.wait}
          <OnDemand>
            {#snippet children({ StepAnswer, StepCalls })}
              {#if step.calls && flowNode}
                <StepCalls
                  node={flowNode}
                  environment={execution.environment}
                  calls={step.calls}
                  hasNumbers={isOver || moment === NOW}
                  {error}
                />
              {:else if step.wait && number !== undefined}
                {#key `${executionId} ${number}`}
                  <StepAnswer
                    {executionId}
                    step={number}
                    wait={step.wait}
                    whole={messages.data?.wait}
                    {isOver}
                    {isOpen}
                    onbegin={() => onstep(number)}
                  />
                {/key}
              {/if}
            {/snippet}
          </OnDemand>
        {/if}

        {#each logs as { key, title, text }, index (key)}
          <details class="log" open={index === logs.length - 1}>
            <summary>Log{logs.length > 1 ? ` of ${title}` : ''}</summary>
            <OnDemand>{#snippet children({ LogText })}<LogText {text} />{/snippet}</OnDemand>
          </details>
        {/each}

        {#if attempts.length > 1 || (attempts.length === 1 && error)}
          <h3 class="attempts">Attempts</h3>
          <ol>
            {#each attempts as attempt (attempt.number)}
              {const end = $derived(Math.min(attempt.ended ?? now, now))}
              {const pause = $derived(
                attempt.pause && (attempt.pause.sleep ? `sleeps: ${attempt.pause.sleep}` : 'pauses'),
              )}
              <li>
                <span class="mono">{attempt.number}</span>
                <span class="track">
                  <span
                    class="bar {attempt.ended === undefined || attempt.ended > now
                      ? 'running'
                      : attempt.error
                        ? 'failed'
                        : attempt.pause
                          ? 'idle'
                          : 'done'}"
                    style:left="min({span(attempt.started)}, 100% - 9px)"
                    style:right="calc(100% - max({span(end)}, min({span(attempt.started)}, 100% - 9px) + 9px))"
                  ></span>
                </span>
                <span class="number">{duration(end - attempt.started)}</span>
                <code class={['one-line', { pause }]} title={pause ?? attempt.error?.message}>
                  {attempt.ended !== undefined && attempt.ended <= now ? (pause ?? attempt.error?.code ?? '') : ''}
                </code>
              </li>
            {/each}
          </ol>
        {/if}

        {#if messages.data?.request}
          {const message = $derived(messages.data.request)}
          {const name = $derived(`${node}-${step.number}`)}
          <OnDemand>{#snippet children({ Request })}<Request {message} {name} />{/snippet}</OnDemand>
        {/if}
      {/if}
    </div>
    {#if step && words}
      {#if !seesData}
        <p class="quiet words">Your roles do not let you see messages, logs and the texts of errors.</p>
      {:else if messages.error && !messages.data}
        <ErrorNote error={messages.error} />
      {:else if messages.data}
        {const { input, output } = $derived(messages.data)}
        <Messages title="Input" {source} messages={input} none="None" file="{node}-{step.number}-input.json" />
        <Messages
          title="Output"
          messages={isOver ? output : []}
          none={!isOver
            ? 'Not there yet.'
            : state === 'succeeded'
              ? 'None: no message was sent.'
              : 'None: it did not succeed.'}
          file="{node}-{step.number}-output.json"
        />
      {/if}
    {/if}
  </div>

  {#snippet footer()}
    {#if step}
      <dl class={{ wide }}>
        {#if step.worker}<dt>Worker</dt>
          <dd class="mono" title={step.worker}><span class="one-line">{step.worker}</span></dd>{/if}
        {#if waited !== undefined}<dt>Waited</dt>
          <dd class="mono">{duration(waited)}</dd>{/if}
        <dt>Step id</dt>
        <dd class="mono" title="{execution.id}/{step.number}">
          {shortId(execution.id)}/{step.number}
          <Copy text="{execution.id}/{step.number}" what="the whole id" />
        </dd>
      </dl>
    {/if}
  {/snippet}
</Panel>

<style>
  /* The input and the output are beside each other. The facts are above them, unless the window is wide enough for all. */
  .step.wide {
    display: grid;
    grid-template-columns: minmax(0, 1fr) minmax(0, 1fr);
    gap: 0 18px;
  }
  .wide > .facts {
    grid-column: 1 / -1;
  }
  @media (max-width: 600px) {
    .step.wide {
      display: block;
    }
  }
  @media (min-width: 1600px) {
    .step.wide {
      grid-template-columns: minmax(0, 310px) minmax(0, 1fr) minmax(0, 1fr);
    }
    .wide > .facts {
      grid-column: auto;
    }
  }
  .wide > :global(section) {
    min-width: 0;
    margin-top: 0;
  }
  .words {
    margin-top: 8px;
    color: var(--ink-2);
  }
  .words .running {
    color: var(--running-ink);
  }
  .words .done {
    color: var(--done-ink);
  }
  .words .failed {
    color: var(--failed-ink);
  }
  .missing {
    margin-top: 12px;
    padding: 9px 11px;
    border-radius: var(--round);
    background: var(--running-soft);
    color: var(--running-ink);
  }
  .error {
    margin-top: 12px;
    padding: 9px 11px;
    border-radius: var(--round);
    background: var(--failed-soft);
    overflow-wrap: anywhere;
  }
  .error code {
    color: var(--failed-ink);
  }
  .error pre {
    white-space: pre-wrap;
  }
  .actions {
    display: flex;
    flex-wrap: wrap;
    gap: 6px;
    margin-top: 8px;
  }
  .log {
    margin-top: 12px;
  }
  .log summary {
    color: var(--ink-2);
    cursor: pointer;
  }
  .log[open] summary {
    margin-bottom: 4px;
  }
  .attempts {
    margin: 14px 0 2px;
  }
  li {
    display: grid;
    grid-template-columns: 14px 1fr 64px 106px;
    align-items: center;
    gap: 8px;
    height: 20px;
  }
  li code {
    color: var(--failed-ink);
    font-size: 11px;
  }
  li .pause {
    color: var(--ink-2);
  }
  .track {
    position: relative;
    height: 8px;
    border-radius: 2px;
    background: var(--idle-soft);
  }
  .bar {
    position: absolute;
    top: 0;
    bottom: 0;
    border-radius: 2px;
    background: var(--done);
  }
  .bar.failed {
    background: var(--failed);
  }
  .bar.idle {
    background: var(--idle);
  }
  .bar.running {
    background: var(--running);
  }
  dl {
    display: grid;
    grid-template-columns: 110px minmax(0, 1fr);
    gap: 2px 8px;
    width: 100%;
  }
  dl.wide {
    display: flex;
    flex-wrap: wrap;
    gap: 2px 10px;
  }
  dl.wide dd {
    margin-right: 14px;
  }
  dt {
    color: var(--ink-2);
  }
  dd {
    display: flex;
    align-items: center;
    gap: 4px;
    min-width: 0;
    height: 19px;
  }
</style>
