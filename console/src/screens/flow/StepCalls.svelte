<script lang="ts">
  import { qualified } from '../../lib/environment'
  import type { FlowNode } from '../../lib/graph/graph'
  import { shortId } from '../../lib/id'
  import { href } from '../../lib/route.svelte'
  import { failedItems } from '../../lib/run/calls'
  import type { Calls, StepError } from '../../lib/run/step'
  import { counted } from '../../lib/run/time-words'

  interface Props {
    node: FlowNode
    environment: string
    calls: Calls
    /** The server knows only the newest numbers, so an earlier moment has none. */
    hasNumbers: boolean
    error: StepError | undefined
  }
  let { node, environment, calls, hasNumbers, error }: Props = $props()

  const failures = $derived(failedItems(error))
  const flow = $derived(`flows/${encodeURIComponent(qualified(node.calls, environment))}`)
  const number = (count: number) => count.toLocaleString('en-US')
</script>

<!-- @component What a `subflow` step has called. -->
<section aria-label="Calls">
  {#if node.isLoop}
    <p>Calls <a href={href(`${flow}/executions`)}>{node.calls}</a> for each item.</p>
    {#if hasNumbers}
      <p>
        {number(calls.succeeded + calls.failed)} of {counted(calls.total, 'call')} ended{#if calls.failed > 0},
          <span class="failed">{number(calls.failed)} failed</span>{/if}.
      </p>
    {/if}
  {:else if calls.executionId}
    <p>
      Calls {node.calls}:
      <a class="mono" href={href(`executions/${calls.executionId}`)}>{shortId(calls.executionId)}</a>
    </p>
  {:else}
    <p>Calls <a href={href(flow)}>{node.calls}</a>.</p>
  {/if}
  {#if failures.length > 0}
    <h3>{failures.length < calls.failed ? `The first ${failures.length} failed items` : 'Failed items'}</h3>
    <ul>
      {#each failures as { items, execution, cause, message }, index (index)}
        <li>
          <span>{items}</span>
          <code class="failed one-line" title={message}>{cause}</code>
          {#if execution}<a class="mono" href={href(`executions/${execution}`)}>{shortId(execution)}</a>{/if}
        </li>
      {/each}
    </ul>
  {/if}
</section>

<style>
  section {
    max-width: 480px;
    margin-top: 12px;
    overflow-wrap: anywhere;
  }
  h3 {
    margin-top: 12px;
  }
  li {
    display: flex;
    align-items: center;
    gap: 8px;
    height: 24px;
    white-space: nowrap;
  }
  li code {
    flex: 1;
  }
  .failed {
    color: var(--failed-ink);
  }
</style>
