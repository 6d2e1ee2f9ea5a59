<script lang="ts">
  import { untrack } from 'svelte'
  import { resources } from '../../api/client'
  import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action } from '../../lib/data.svelte'
  import { shellWord } from '../../lib/shell'
  import { ms } from '../../lib/time'
  import Copy from '../../ui/Copy.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Panel from '../../ui/Panel.svelte'
  import Time from '../../ui/Time.svelte'
  import { ownerOf, tokenOf } from './accounts'

  interface Props {
    resource: Resource
    onchange: () => void
    onclose: () => void
  }
  let { resource, onchange, onclose }: Props = $props()

  const name = untrack(() => resource.name)
  const token = $derived(tokenOf(resource))
  const revoke = action((requestId) => resources.deleteResource({ kind: 'token', name, requestId }))

  async function askRevoke() {
    const text = 'No node accepts it any more, and its open connections end.'
    if (!(await ask({ title: `Revoke ${name}?`, text, verb: 'Revoke' }))) return
    if (!(await revoke.run())) return
    onchange()
    onclose()
  }
</script>

<!-- @component Shows the details of a token, but not its text: the server stores only a hash. -->
<Panel title={name} width={420} {onclose}>
  {#if token}
    <dl>
      <dt>Of</dt>
      <dd>{ownerOf(token)}</dd>
      <dt>Ends in</dt>
      <dd class="mono">…{token.lastFour}</dd>
      <dt>Expires</dt>
      <dd>
        {#if token.expiresAt}<Time at={ms(token.expiresAt)} />{:else}never{/if}
      </dd>
      <dt>Last used</dt>
      <dd>
        {#if token.lastUsedAt}<Time at={ms(token.lastUsedAt)} as="ago" />{:else}never{/if}
      </dd>
      {#if token.description}
        <dt>For</dt>
        <dd>{token.description}</dd>
      {/if}
      <dt>May do</dt>
      <dd>{token.permissions.length > 0 ? token.permissions.join(', ') : 'all that the account may do'}</dd>
    </dl>
  {/if}
  <ErrorNote action={revoke} />
  {#snippet footer()}
    {#if session.can('access.write')}
      <button type="button" class="button" onclick={askRevoke} disabled={revoke.running}>Revoke…</button>
    {/if}
    <Copy text="tidemill token rotate {shellWord(name)}" label="Copy “replace” as command" />
  {/snippet}
</Panel>

<style>
  dl {
    display: grid;
    grid-template-columns: 90px 1fr;
    gap: 6px 8px;
  }
  dt {
    color: var(--ink-2);
  }
  dd {
    overflow-wrap: anywhere;
  }
</style>
