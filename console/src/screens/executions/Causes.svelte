<script lang="ts">
  import { flows } from '../../api/client'
  import { type FailureCause, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { load } from '../../lib/data.svelte'
  import { route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import { mayHaveActed, twiceWarning } from './control'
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

  const canStart = $derived(
    ['flows.read', 'executions.data', 'executions.start'].every((one) => session.can(one, environment)),
  )
  const flowId = $derived(canStart ? current?.flowId : undefined)
  const active = load(
    async (signal) => (flowId ? (await flows.getFlow({ flow: flowId }, { signal })).flow?.activeVersion : 0),
    { every: 10_000, of: () => flowId },
  )
  const all = $derived(current?.executions === 1n ? 'it' : `all ${current?.executions.toLocaleString('en-US')}`)

  /** With a version, the executions start anew. Otherwise they continue. */
  async function run(cause: FailureCause, version = 0) {
    const [found, wanted] = [query(), chosen]
    if (!found) return
    // Only the run finds out which executions it leaves out.
    const count = `${cause.executions > 1n ? 'up to ' : ''}${counted(Number(cause.executions), 'execution')}`
    const verb = version ? `Start ${count} anew` : `Run ${count} again`
    const effect = version
      ? `Version ${version} of ${cause.flowName} runs for real, once with the first message of each. All steps run, also ` +
        'those that had succeeded. The failed executions stay in the list.'
      : 'Each one continues with its dead steps and the same input, on its own version: later changes of the flow do not ' +
        'count.'
    const text = `${effect} Those that were already started anew, or whose callers no longer want their work, are left out.`
    const warning = mayHaveActed(cause.errorCode) ? twiceWarning(cause.failedNode, cause.errorCode) : undefined
    if (!(await ask({ title: `${verb}?`, text, warning, verb }))) return
    await runAgain.start(wanted, found, version)
    onchange()
  }
</script>

<!-- @component Why executions have failed, most frequent first. One cause can be chosen, and ended for all at once. -->
{#if causes.length > 0}
  <div class="causes">
    <h2 class="label">Why they failed</h2>
    {#each shown as cause (causeText(cause) + cause.state)}
      {const text = $derived(causeText(cause))}
      <button
        type="button"
        class={['cause', { chosen: text === chosen }]}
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
    {#if !current && session.can('executions.control', environment)}<span class="quiet">
        Choose one to run them again.
      </span>{/if}
    {#if chosen !== '' && runAgain.cause === chosen}<span role="status">{runAgain.words}</span>{/if}
    {#if current?.state === ExecutionState.FAILED && !runAgain.running}
      {#if session.can('executions.control', environment)}
        <button type="button" class="button small" onclick={() => run(current)}>Run {all} again</button>
      {/if}
      {#if active.data}
        <button type="button" class="button small" onclick={() => run(current, active.data)}>
          Start {all} anew with version {active.data}
        </button>
      {/if}
    {/if}
  </div>
  {#if runAgain.cause === chosen}<ErrorNote error={runAgain.error} />{/if}
{/if}

<style>
  .causes {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 4px;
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
    border: 1px solid var(--line-2);
    border-radius: var(--round);
    background: var(--surface);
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
