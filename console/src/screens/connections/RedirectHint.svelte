<script lang="ts">
  import { cluster } from '../../api/client'
  import { session } from '../../api/session.svelte'
  import { load } from '../../lib/data.svelte'
  import Copy from '../../ui/Copy.svelte'
  import { redirectAddress } from './redirect'

  const address = $derived(redirectAddress(session.url))
  // Without `public_url`, each node knows itself by its own address, and the leader of the catalog sends that one.
  const varies = load(async (signal) => {
    if (!session.can('cluster.read')) return false
    const { members } = await cluster.getStatus({}, { signal })
    return members.length > 1 && members.some(({ http }) => session.url.endsWith(`://${http}`))
  })
</script>

<!-- @component The address to which the provider of a connection sends people back. -->
<p>
  Give the provider this redirect address: <code>{address}</code>
  <Copy text={address} what="the redirect address" />
  {#if varies.data}
    <b>Set the same <code>public_url</code> on all nodes.</b> Without it, the address is that of the node that leads at the
    time.
  {/if}
</p>

<style>
  p {
    margin-bottom: 12px;
    color: var(--ink-2);
    font-size: 12px;
    overflow-wrap: anywhere;
  }
</style>
