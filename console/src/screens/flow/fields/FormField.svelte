<script lang="ts">
  import { isObject } from '../../../lib/graph/graph'
  import { Held } from '../../../lib/held.svelte'
  import { writeJson } from '../../../lib/json/write'
  import Field from '../../../ui/Field.svelte'
  import Expression from '../Expression.svelte'
  import JsonField from '../JsonField.svelte'
  import MappedField from '../MappedField.svelte'
  import NameValues from '../NameValues.svelte'
  import { type FormField, namesOf } from './forms'
  import { getInputs } from './inputs.svelte'
  import Template from './Template.svelte'

  interface Props {
    field: FormField
    value: unknown
    onchange: (value: unknown) => void
    /** The server's message about the field. */
    wrong?: string
    /** The node's fields as JSON: `$fields`. */
    fields?: string
    /** `{% … %}` is plain text for this function. */
    isLiteral?: boolean
  }
  let { field, value, onchange, wrong, fields, isLiteral = false }: Props = $props()

  const inputs = getInputs()
  const { label, hint } = $derived(field)
  /** A value that the usual control cannot show is edited as JSON, so that nothing of it is lost. */
  const kind = $derived.by(() => {
    if (value === undefined || field.kind === 'mapped') return field.kind
    const fits = {
      flag: isObject(field.on) ? isObject(value) : typeof value === 'boolean',
      pairs: isObject(value),
      names: [value].flat().every((name) => typeof name === 'string' && namesOf(name).length === 1),
      number: typeof value === 'number',
    }[field.kind as string]
    return (fits ?? typeof value !== 'object') ? field.kind : 'json'
  })
  const text = $derived(String(value ?? ''))
  const setText = (next: string) => onchange(next === '' ? undefined : next)

  const listed = $derived(value === undefined ? [] : [value].flat())
  const names = new Held(
    () => writeJson(listed),
    () => listed.join(', '),
    (typed) => writeJson(namesOf(typed)),
  )
  function setNames(typed: string) {
    const all = namesOf(typed)
    names.set(typed)
    // One expression may give the whole list.
    onchange(all.length === 1 && all[0].includes('{%') ? all[0] : all.length === 0 ? undefined : all)
  }
</script>

<!-- @component One field of a node, with the control for its kind. -->
{#if kind === 'expression'}
  <Expression {label} {hint} value={text} onchange={setText} {fields} />
{:else if kind === 'mapped'}
  <MappedField {label} {hint} {value} {onchange} />
{:else if kind === 'json'}
  <JsonField {label} {hint} {value} {onchange} onundo={inputs.undo} onredo={inputs.redo} templates={!isLiteral} />
{:else if kind === 'pairs'}
  <NameValues {label} {value} {onchange} typed={field.path !== 'headers'} {isLiteral} />
{:else if kind === 'flag'}
  <label class="check">
    <input
      type="checkbox"
      checked={isObject(field.on) ? value !== undefined : value === (field.on ?? true)}
      onchange={(event) => onchange(event.currentTarget.checked ? (field.on ?? true) : undefined)}
    />
    {label}
  </label>
{:else}
  <Field {label} {hint} {wrong}>
    {#snippet children(attributes)}
      {#if kind === 'choice'}
        {const options = $derived(field.options ?? {})}
        <select {...attributes} value={text} onchange={(event) => setText(event.currentTarget.value)}>
          {#if !Object.hasOwn(options, text)}<option value={text}>{text}</option>{/if}
          {#each Object.entries(options) as [value, words] (value)}<option {value}>{words}</option>{/each}
        </select>
      {:else if kind === 'names'}
        <Template {...attributes} {label} value={names.form ?? ''} onchange={setNames} />
      {:else if kind === 'template' || kind === 'long'}
        <Template {...attributes} {label} value={text} onchange={setText} rows={kind === 'long' ? 4 : undefined} />
      {:else if kind === 'code' || kind === 'source'}
        <textarea
          {...attributes}
          class={['mono', { source: kind === 'source' }]}
          rows={kind === 'source' ? 14 : 5}
          spellcheck="false"
          value={text}
          oninput={(event) => setText(event.currentTarget.value)}></textarea>
      {:else}
        <input
          {...attributes}
          type={kind === 'number' ? 'number' : 'text'}
          value={text}
          oninput={({ currentTarget: { value: next } }) =>
            kind === 'number' && next !== '' ? onchange(Number(next)) : setText(next)}
        />
      {/if}
    {/snippet}
  </Field>
{/if}
{#if wrong && ['expression', 'mapped', 'json', 'pairs', 'flag'].includes(kind)}<p>{wrong}</p>{/if}

<style>
  .source {
    white-space: pre;
  }
  .check {
    margin-bottom: 8px;
  }
  p {
    margin: -8px 0 12px;
    color: var(--failed-ink);
    font-size: 12px;
  }
</style>
