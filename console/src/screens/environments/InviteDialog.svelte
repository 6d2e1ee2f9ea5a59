<script lang="ts">
  import { agents, resources } from '../../api/client'
  import { action } from '../../lib/data.svelte'
  import Copy from '../../ui/Copy.svelte'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import { joinCommand } from './agents'

  /** Without `agent`, the dialog creates one. */
  let { agent, onclose }: { agent?: string; onclose: () => void } = $props()

  let name = $state('')
  let created = ''
  let address = $state(`${location.protocol}//${location.hostname}:7450`)
  let invited = $state.raw<{ invitation: string; authorityHash: string }>()

  const invite = action(async (requestId) => {
    const own = agent ?? name.trim()
    if (!agent && created !== own) {
      const resource = { name: own, spec: { case: 'agent' as const, value: {} } }
      await resources.applyResource({ resource, createOnly: true, requestId: `${requestId}-agent` })
      created = own
    }
    invited = await agents.inviteMachine({ agent: own, requestId })
  })
</script>

<Dialog
  title={agent ? 'Invite a machine' : 'New agent'}
  subtitle={agent}
  {onclose}
  onsubmit={() => (invited ? onclose() : invite.run())}
>
  {#if !agent && !invited}
    <Field label="Name" hint="Such as the name of the site" error={invite.error} pointer="/name">
      {#snippet children(field)}<input {...field} bind:value={name} autocomplete="off" />{/snippet}
    </Field>
  {/if}
  <Field label="Address of Tidemill" hint="As the machine reaches it, with the port for workers">
    {#snippet children(field)}<input {...field} class="mono" bind:value={address} />{/snippet}
  </Field>
  {#if invited}
    {const command = $derived(joinCommand(address.trim(), invited.invitation, invited.authorityHash))}
    <p>Run this on the machine. It works once, within an hour. Keep it secret.</p>
    <p><code>{command}</code> <Copy text={command} what="the command" /></p>
  {/if}
  <ErrorNote action={invite} shown={['/name']} />
  {#snippet footer()}
    {#if !invited}<button type="button" class="button" onclick={onclose}>Cancel</button>{/if}
    <button type="submit" class="button first" disabled={invite.running}>{invited ? 'Done' : 'Invite'}</button>
  {/snippet}
</Dialog>

<style>
  p {
    margin-bottom: 8px;
    overflow-wrap: anywhere;
  }
</style>
