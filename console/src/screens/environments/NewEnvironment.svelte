<script lang="ts">
  import { resources } from '../../api/client'
  import { announce } from '../../lib/announce.svelte'
  import { action } from '../../lib/data.svelte'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'

  let { oncreate, onclose }: { oncreate: () => void; onclose: () => void } = $props()

  let name = $state('')
  let description = $state('')

  const create = action(async (requestId, name: string, description: string) => {
    const resource = { name, spec: { case: 'environment' as const, value: { description } } }
    await resources.applyResource({ resource, createOnly: true, requestId })
    announce(`The environment ${name} exists`, { always: true })
    oncreate()
    onclose()
  })
</script>

<Dialog title="New environment" {onclose} onsubmit={() => void create.run(name.trim(), description.trim())}>
  <Field label="Name" hint="Lower-case letters, digits and hyphens. It stays." error={create.error} pointer="/name">
    {#snippet children(field)}<input {...field} bind:value={name} placeholder="staging" autocomplete="off" />{/snippet}
  </Field>
  <Field label="Description" error={create.error} pointer="/environment/description">
    {#snippet children(field)}<input {...field} bind:value={description} autocomplete="off" />{/snippet}
  </Field>
  <p class="quiet">
    Nothing runs there until you deploy it. Flows there use only its own connections, such as
    <code>crm@{name.trim() || 'staging'}</code>.
  </p>
  <ErrorNote action={create} shown={['/name', '/environment/description']} />
  {#snippet footer()}
    <button type="button" class="button" onclick={onclose}>Cancel</button>
    <button type="submit" class="button first" disabled={create.running || name.trim() === ''}>Create</button>
  {/snippet}
</Dialog>
