<script lang="ts">
  import { executions } from '../../api/client'
  import { load } from '../../lib/data.svelte'
  import { shortId } from '../../lib/id'
  import { href } from '../../lib/route.svelte'

  let { id }: { id: string } = $props()

  // The stream of an execution does not say who has the turn. The id changes less often than the execution.
  const executionId = $derived(id)
  const found = load((signal) => executions.getExecution({ executionId }, { signal }), {
    every: 5000,
    of: () => executionId,
  })
  const ahead = $derived(found.data?.execution?.waitsBehind ?? [])
</script>

<!-- @component Says for which executions this one waits because of the `concurrency` of its flow. -->
<p>
  This execution waits for its turn{#each ahead as other, index (other)}{index === 0 ? ', behind ' : ', '}<a
      class="mono"
      href={href(`executions/${other}`)}
    >
      {shortId(other)}
    </a>{/each}.
</p>

<style>
  p {
    margin: 0 12px 8px;
    padding: 6px 11px;
    border-radius: var(--round);
    background: var(--running-soft);
    color: var(--running-ink);
  }
  a {
    color: inherit;
  }
</style>
