<script lang="ts">
  import { action, load } from '../../lib/data.svelte'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import Segments from '../../ui/Segments.svelte'
  import { create } from './create'
  import { offeredSamples } from './offered'
  import { EMPTY } from './samples'

  type Way = 'empty' | 'sample' | 'text'

  interface Props {
    onclose: () => void
    way?: Way
  }
  let { onclose, way: first = 'empty' }: Props = $props()

  // svelte-ignore state_referenced_locally
  let way = $state<Way>(first)
  let name = $state('')
  let text = $state('')
  let sample = $state('')

  const WAYS: { value: Way; label: string }[] = [
    { value: 'empty', label: 'Empty' },
    { value: 'sample', label: 'From a sample' },
    { value: 'text', label: 'From YAML or JSON' },
  ]

  const creation = action(create)
  const samples = load(offeredSamples)
  const shown = $derived(samples.data?.find((one) => one.name === sample) ?? samples.data?.[0])
  const isReady = $derived(way === 'text' ? text.trim() !== '' : way === 'sample' ? !!shown : name.trim() !== '')

  async function submit() {
    if (!isReady) return
    const document = way === 'text' ? text : way === 'sample' && shown ? shown.document : EMPTY
    if (await creation.run(document, name.trim())) onclose()
  }
</script>

<Dialog title="New flow" {onclose} onsubmit={submit} width={560}>
  <div class="way"><Segments label="Begin" options={WAYS} bind:value={way} /></div>
  {#if way === 'sample'}
    <Field label="Sample" hint={shown?.shows} wrong={samples.error?.message}>
      {#snippet children(field)}
        <select {...field} value={shown?.name} onchange={(event) => (sample = event.currentTarget.value)}>
          {#each samples.data ?? [] as one (one.name)}<option>{one.name}</option>{/each}
        </select>
      {/snippet}
    </Field>
  {:else if way === 'text'}
    <Field label="Document" hint="A flow of Tidemill or of the Open Integration Hub">
      {#snippet children(field)}
        <textarea {...field} class="mono" rows="12" bind:value={text} spellcheck="false"></textarea>
      {/snippet}
    </Field>
  {/if}
  <Field
    label="Name"
    error={creation.error}
    pointer="/name"
    hint={way === 'empty' ? 'Unique in your tenant' : 'Leave it empty to take the name in the document'}
  >
    {#snippet children(field)}
      <!-- svelte-ignore a11y_autofocus -->
      <input
        {...field}
        bind:value={name}
        autofocus
        autocomplete="off"
        placeholder={way === 'sample' ? shown?.name : ''}
      />
    {/snippet}
  </Field>
  <ErrorNote action={creation} shown={['/name']} />
  {#snippet footer()}
    <button type="button" class="button" onclick={onclose}>Cancel</button>
    <button type="submit" class="button first" disabled={!isReady || creation.running}>Create</button>
  {/snippet}
</Dialog>

<style>
  .way {
    margin-bottom: 14px;
  }
</style>
