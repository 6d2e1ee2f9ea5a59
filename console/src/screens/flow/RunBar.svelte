<script lang="ts">
  import { type Execution, ExecutionTrigger } from '../../api/generated/tidemill/v1/execution_pb'
  import { shortId } from '../../lib/id'
  import { duration } from '../../lib/run/time-words'
  import { clock, ms, utc } from '../../lib/time'
  import StateIcon from '../../ui/StateIcon.svelte'
  import { LOOKS, executionState } from '../../ui/state'
  import type { Snippet } from 'svelte'
  import Caller from './Caller.svelte'

  interface Props {
    execution: Execution
    /** The time that has passed at the moment that is shown. */
    length: number
    /** Buttons on the right. */
    children: Snippet
  }
  let { execution, length, children }: Props = $props()

  const TRIGGERS: Record<ExecutionTrigger, string> = {
    [ExecutionTrigger.UNSPECIFIED]: 'started',
    [ExecutionTrigger.REQUEST]: 'started by a program',
    [ExecutionTrigger.MANUAL]: 'started by hand',
    [ExecutionTrigger.WEBHOOK]: 'started by webhook',
    [ExecutionTrigger.SCHEDULE]: 'started by schedule',
    [ExecutionTrigger.BACKFILL]: 'started by a backfill',
    [ExecutionTrigger.SUBFLOW]: 'called by another flow',
    [ExecutionTrigger.TRIAL]: 'played',
  }
  const state = $derived(executionState(execution.state))
  const started = $derived(ms(execution.startedAt) ?? 0)
  const word = $derived(LOOKS[state].word)
  const version = $derived(execution.flowVersion === 0 ? 'draft' : `version ${execution.flowVersion}`)
</script>

<header>
  <StateIcon {state} label="" />
  <code title={execution.id}>{shortId(execution.id)}</code>
  {#if execution.label}<b class="one-line" title={execution.label}>{execution.label}</b>{/if}
  <span class="state">{word[0].toUpperCase()}{word.slice(1)} · {duration(length)}</span>
  <span class="facts one-line" title={utc(started)}>
    {#if execution.parentExecutionId}<Caller {execution} />{:else}{TRIGGERS[execution.trigger]}{/if} at {clock(started)} ·
    {version}
  </span>
  {@render children()}
</header>

<style>
  header {
    display: flex;
    flex: none;
    flex-wrap: wrap;
    align-items: center;
    gap: 2px 9px;
    min-height: 39px;
    padding: 4px 16px 4px 12px;
  }
  b {
    max-width: 240px;
  }
  .facts {
    flex: 1 1 60px;
    color: var(--ink-2);
  }
  .state {
    font-variant-numeric: tabular-nums;
    white-space: nowrap;
  }
</style>
