<script lang="ts">
  import { expressionOf } from '../../../lib/document/call-edit'
  import { pathOf } from '../../../lib/expression/path'
  import { isObject } from '../../../lib/graph/graph'
  import Field from '../../../ui/Field.svelte'
  import JsonField from '../JsonField.svelte'
  import MappedField from '../MappedField.svelte'
  import NameValues from '../NameValues.svelte'
  import { BODIES } from './forms'
  import { getInputs } from './inputs.svelte'
  import Preview from './Preview.svelte'
  import Template from './Template.svelte'

  interface Props {
    fields: Record<string, unknown>
    /** Changes several fields at once. */
    onchange: (changes: Record<string, unknown>) => void
    wrong: string | undefined
  }
  let { fields, onchange, wrong }: Props = $props()

  const WHOLE = '{% $ %}'
  const isFlat = (value: unknown) =>
    isObject(value) && Object.values(value).every((member) => !isObject(member) && !Array.isArray(member))
  const isText = (value: unknown) => typeof value === 'string'
  const any = () => true
  /** The first kind that fits the document is shown. */
  const KINDS = [
    { label: 'None', key: '', fits: any, start: undefined },
    { label: 'The whole message', key: 'body', fits: (value: unknown) => value === WHOLE, start: WHOLE },
    { label: 'Fields, as JSON', key: 'body', fits: isFlat, start: {} },
    { label: 'An expression', key: 'body', fits: (value: unknown) => expressionOf(value) !== undefined, start: WHOLE },
    { label: 'A text', key: 'body', fits: isText, start: '' },
    { label: 'Any JSON', key: 'body', fits: any, start: {} },
    { label: 'Fields, as a form', key: 'form', fits: any, start: {} },
    { label: 'A form with files', key: 'multipart', fits: any, start: { file: { attachment: 'payload' } } },
    { label: 'XML', key: 'xml', fits: any, start: { message: WHOLE } },
    { label: 'An attachment', key: 'attachment', fits: any, start: 'payload' },
  ]

  const inputs = getInputs()
  const key = $derived(BODIES.find((name) => fields[name] !== undefined) ?? '')
  const value = $derived(fields[key])
  let chosen = $state('')
  const fitting = $derived(KINDS.filter((each) => each.key === key && each.fits(value)))
  const kind = $derived((fitting.find(({ label }) => label === chosen) ?? fitting[0]).label)

  function choose(label: string) {
    const next = KINDS.find((each) => each.label === label) ?? KINDS[0]
    chosen = label
    inputs.release()
    if (next.key === key && next.fits(value)) return
    const isKept = isObject(next.start) && isFlat(value) && next.key !== 'xml'
    const none = Object.fromEntries(BODIES.map((name) => [name, undefined]))
    onchange({ ...none, ...(next.key && { [next.key]: isKept ? value : next.start }) })
  }
  /** Keeps the kind while somebody types, although the new value may fit an earlier one too. */
  function set(next: unknown) {
    chosen = kind
    onchange({ [key]: next })
  }

  const accepts = inputs.accepts({
    label: () => 'Body',
    take({ place }) {
      const name = place.findLast((part) => typeof part === 'string') ?? 'value'
      onchange({ body: { [name]: `{% ${pathOf(place)} %}` } })
    },
    isMain: true,
  })
</script>

<!-- @component The body of a request. -->
<Field label="Body" {wrong}>
  {#snippet children(field)}
    <select {...field} value={kind} onchange={(event) => choose(event.currentTarget.value)}>
      {#each KINDS as { label } (label)}<option>{label}</option>{/each}
    </select>
  {/snippet}
</Field>
{#if kind === 'The whole message'}
  <div {@attach accepts}><Preview {value} /></div>
{:else if kind.startsWith('Fields') && isObject(value)}
  <NameValues
    label="Fields of the body"
    {value}
    onchange={(next) => set(next ?? {})}
    typed={key === 'body'}
    repeats={key === 'form'}
    isMain
  />
{:else if kind === 'An expression'}
  <MappedField label="Expression" {value} onchange={(next) => set(next ?? '{%  %}')} isMain />
{:else if kind === 'A text' || kind === 'An attachment'}
  {const label = $derived(key === 'body' ? 'Text' : 'Name of the attachment')}
  <Field {label}>
    {#snippet children(field)}
      <Template {...field} {label} value={String(value)} onchange={set} rows={key === 'body' ? 4 : undefined} isMain />
    {/snippet}
  </Field>
{:else if key}
  <JsonField
    label="JSON"
    {value}
    onchange={(next) => set(next ?? {})}
    onundo={inputs.undo}
    onredo={inputs.redo}
    templates
  />
{/if}

<style>
  div {
    margin: -8px 0 12px;
  }
</style>
