<script lang="ts">
  import { flows } from '../../api/client'
  import { ApiError } from '../../api/error'
  import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
  import { action } from '../../lib/data.svelte'
  import { setValue } from '../../lib/document/edit'
  import { plainName, seenIn, sharedId } from '../../lib/environment'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import { create } from '../flows/create'
  import type { Draft } from './draft.svelte'
  import { privateOwners } from './private-owners'

  interface Props {
    flow: Flow
    draft: Draft
    what: 'rename' | 'duplicate'
    onclose: () => void
  }
  let { flow, draft, what, onclose }: Props = $props()

  const verb = $derived(what === 'rename' ? 'Rename' : 'Duplicate')
  // svelte-ignore state_referenced_locally
  let name = $state(plainName(flow) + (what === 'duplicate' ? '-copy' : ''))

  const save = action(async (requestId) => {
    // After an `await`, the properties may be those of another flow.
    const [own, opened, renames, wanted] = [draft, flow, what === 'rename', name.trim()]
    // Another name in the text keeps the draft from being saved, and that problem leads people here.
    if (renames) own.changeExceptName(own.text)
    if (!(await own.flush())) throw new ApiError('invalid', `The draft is not saved: ${own.reason}`)
    const saved = own.flow ?? opened
    // The copy of a private flow is private too.
    const owners = privateOwners(saved)
    if (!renames) await create(requestId, own.text, wanted, saved.environment, owners)
    else {
      const document = setValue(own.text, ['name'], wanted)
      const expectedRevision = saved.draftRevision
      const answer = await flows.applyFlow({ document, flowId: sharedId(saved), expectedRevision, requestId })
      if (answer.flow) own.receive(seenIn(answer.flow, saved.environment))
    }
    onclose()
  })
</script>

<Dialog title={verb} subtitle={plainName(flow)} {onclose} onsubmit={() => name.trim() && void save.run()}>
  <Field
    label="Name"
    error={save.error}
    pointer="/name"
    hint={what === 'rename'
      ? 'Takes effect at once. Change the name also in webhook addresses, programs and flows that use it.'
      : 'The copy is a draft. It runs only after you have published it.'}
  >
    {#snippet children(field)}
      <input {...field} bind:value={name} autocomplete="off" onfocus={(event) => event.currentTarget.select()} />
    {/snippet}
  </Field>
  <ErrorNote action={save} shown={['/name']} />
  {#snippet footer()}
    <button type="button" class="button" onclick={onclose}>Cancel</button>
    <button type="submit" class="button first" disabled={save.running || name.trim() === ''}>{verb}</button>
  {/snippet}
</Dialog>
