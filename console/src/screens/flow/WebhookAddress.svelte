<script lang="ts">
  import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import Copy from '../../ui/Copy.svelte'

  let { flow }: { flow: Flow } = $props()

  const name = $derived(session.tenant === 'default' ? flow.name : flow.id)
  const address = $derived(
    `${session.webhooks || location.origin}/hook/${encodeURIComponent(name).replaceAll('%40', '@')}`,
  )
</script>

<!-- @component The address for requests that start a flow. -->
{#if name}
  <p><code>{address}</code> <Copy text={address} what="the address" /></p>
{:else}
  <div class="quiet">The flow gets its address in {flow.environment} when it first starts there.</div>
{/if}

<style>
  p {
    display: flex;
    align-items: center;
    gap: 8px;
    width: fit-content;
    max-width: 100%;
    padding: 3px 4px 3px 10px;
    border: 1px solid var(--line-2);
    border-radius: var(--round);
    background: var(--surface);
  }
  code {
    overflow-wrap: anywhere;
  }
</style>
