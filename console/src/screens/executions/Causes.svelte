<script lang="ts">
  import { type FailureCause, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import type { Query } from './query'
  import { runAgain } from './run-again.svelte'
  import { causeText, codeWords } from './words'

  interface Props {
    causes: FailureCause[]
    /** The chosen cause, as the address has it. */
    chosen: string
    environment: string
    /** Returns the executions that failed for the chosen cause. */
    query: () => Query | undefined
    /** Executions run again. */
    onchange: () => void
  }
  let { causes, chosen, environment, query, onchange }: Props = $props()

  const FIRST = 3
  let isOpen = $state(false)
  const current = $derived(causes.find((cause) => causeText(cause) === chosen))
  const shown = $derived.by(() => {
    if (isOpen) return causes
    const first = causes.slice(0, FIRST)
    return current && !first.includes(current) ? [...first, current] : first
  })
  /** Nodes of different flows can have the same name and the same error. */
  const isUnclear = (cause: FailureCause) => {
    const same = ({ failedNode, errorCode }: FailureCause) => {
      return failedNode === cause.failedNode && errorCode === cause.errorCode
    }
    return causes.filter(same).length > 1
  }

  async function run(cause: FailureCause) {
    const found = query()
    if (!found) return
    const count = counted(Number(cause.executions), 'execution')
    const agreed = await ask({
      title: `Run ${count} again?`,
      text: 'Each one continues with its dead steps, with the same input and on its own version of the flow.',
      verb: `Run ${count} again`,
    })
    if (!agreed) return
    await runAgain.start(chosen, found)
    onchange()
  }
</script>

<!-- @component Why executions have failed, most frequent first. One cause can be chosen, and ended for all at once. -->
{#if causes.length > 0}
  <div class="causes">
    <h2 class="label">Why they failed</h2>
    {#each shown as cause (causeText(cause) + cause.state)}
      {@const text = causeText(cause)}
      <button
        type="button"
        class="cause"
        class:chosen={text === chosen}
        aria-pressed={text === chosen}
        title="In {cause.flowName}"
        onclick={() => route.set({ cause: text === chosen ? undefined : text, state: undefined })}
      >
        <b>{cause.executions.toLocaleString('en-US')}</b>
        {#if isUnclear(cause)}<span class="quiet">{cause.flowName}</span>{/if}
        {cause.failedNode}
        <code>{codeWords(cause)}</code>
      </button>
    {/each}
    {#if causes.length > shown.length}
      <button type="button" class="cause" onclick={() => (isOpen = true)}>{causes.length - shown.length} more</button>
    {/if}
    {#if chosen !== '' && runAgain.cause === chosen && !runAgain.error}
      <span role="status">
        {counted(runAgain.done, 'execution')} run again{runAgain.running ? ' so far' : ''}{runAgain.skipped > 0
          ? `, ${runAgain.skipped.toLocaleString('en-US')} did not have to`
          : ''}
      </span>
    {/if}
    {#if current?.state === ExecutionState.FAILED && session.can('executions.control', environment) && !runAgain.running}
      <button type="button" class="button small" onclick={() => run(current)}>
        Run all {current.executions.toLocaleString('en-US')} again
      </button>
    {/if}
  </div>
  {#if runAgain.cause === chosen}<ErrorNote error={runAgain.error} />{/if}
{/if}

<style>
  .causes {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 2px 3px;
    padding: 0 16px 8px;
  }
  h2 {
    margin-right: 4px;
  }
  .cause {
    display: inline-flex;
    align-items: center;
    gap: 6px;
    height: 24px;
    padding: 0 5px;
    border: 0;
    border-radius: var(--round);
    background: none;
    color: var(--ink-2);
    font: 12px/19px var(--sans);
    cursor: pointer;
  }
  .cause:hover {
    background: var(--idle-soft);
  }
  .cause.chosen {
    background: var(--tide-soft);
    color: var(--ink);
  }
  b {
    color: var(--failed-ink);
  }
  code {
    font-size: 11px;
  }
</style>
