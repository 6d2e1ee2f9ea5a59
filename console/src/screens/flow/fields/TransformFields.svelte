<script lang="ts">
  import { untrack } from 'svelte'
  import { readMapping, writeMapping } from '../../../lib/expression/mapping'
  import { type Picked, inList, pathOf } from '../../../lib/expression/path'
  import {
    type Rules as Condition,
    readFilter,
    readRules,
    writeFilter,
    writeRules,
  } from '../../../lib/expression/rules'
  import { Held } from '../../../lib/held.svelte'
  import { writeJson } from '../../../lib/json/write'
  import { counted } from '../../../lib/run/time-words'
  import Field from '../../../ui/Field.svelte'
  import Segments from '../../../ui/Segments.svelte'
  import Expression from '../Expression.svelte'
  import NameValues from '../NameValues.svelte'
  import { evaluate } from './evaluate'
  import { getInputs } from './inputs.svelte'
  import Rules from './Rules.svelte'

  interface Props {
    fields: Record<string, unknown>
    onchange: (name: string, value: unknown) => void
  }
  let { fields, onchange }: Props = $props()

  const expression = $derived(String(fields.expression ?? ''))
  const items = $derived(fields.items === true)

  const filter = new Held<{ list: string; rules: Condition }>(
    () => expression,
    (text) => {
      const read = readFilter(text)
      const rules = read && readRules(read.condition)
      return rules && { list: read.list === '$' ? '' : read.list, rules }
    },
    ({ list, rules }) => writeFilter(list, writeRules(rules)),
  )
  const mapping = new Held(() => expression, readMapping, writeMapping)
  const hasForm = $derived((items ? filter.form : mapping.form) !== undefined)
  // The form must not appear by itself while somebody types an expression.
  let view = $state<'form' | 'expression'>(untrack(() => (hasForm ? 'form' : 'expression')))
  const isForm = $derived(hasForm && view === 'form')

  /** A field of an item also names its list. */
  function change(changes: { list?: string; rules?: Condition }, picked?: Picked) {
    const list = picked && inList(picked.place)?.list
    if (filter.form)
      onchange('expression', filter.set({ ...filter.form, ...changes, ...(list && { list: pathOf(list) }) }))
  }
  const accepts = getInputs().accepts({
    label: () => 'List',
    take: (picked) => change({ list: pathOf(picked.place) }, picked),
    isMain: untrack(() => filter.form?.rules.rows.length === 0),
  })

  const counts = evaluate(() => {
    if (!isForm || !items) return ''
    const list = filter.form?.list.trim() || '$'
    return `[$count(${list}), $count(${expression}), $type(${list}) = 'array' ? 1 : 0]`
  })
  const words = $derived.by(() => {
    if (!counts.data?.text) return counts.data?.error ?? ''
    const [all, kept, isList] = JSON.parse(counts.data.text) as number[]
    const hasRules = Boolean(filter.form?.rules.rows.length)
    if (all === 0) return 'This message has no items there.'
    if (!isList && !hasRules) return 'This is no list. Click one in the input.'
    if (!isList) return kept ? 'This message is kept.' : 'This message is dropped.'
    return `${hasRules ? `Keeps ${kept} of ` : ''}${counted(all, 'item')}. The next node runs once for each.`
  })
</script>

<!-- @component The fields of a `transform` node. It splits, filters and maps, all with one expression. -->
{#if hasForm}
  <div class="view">
    <Segments
      label="How to edit it"
      options={[
        { value: 'form', label: 'Form' },
        { value: 'expression', label: 'Expression' },
      ]}
      bind:value={view}
    />
  </div>
{/if}
{#if isForm && items && filter.form}
  {const { list, rules } = $derived(filter.form)}
  <Field label="List">
    {#snippet children(field)}
      <input
        {...field}
        {@attach accepts}
        class="mono"
        placeholder="The message itself"
        value={list}
        oninput={(event) => change({ list: event.currentTarget.value })}
      />
    {/snippet}
  </Field>
  <Rules
    label="Keep only if"
    {rules}
    {list}
    onchange={(next, picked) => change({ rules: next }, picked)}
    inner={(place) => inList(place)?.inner ?? place}
    isMain
  />
  <p role="status" class={{ wrong: counts.data?.error }}>{words}</p>
{:else if isForm}
  <NameValues
    label="Fields of the new message"
    value={mapping.form}
    onchange={(members) => onchange('expression', mapping.set(members ?? {}))}
    typed
    isMain
  />
{:else}
  <Expression
    label="Expression"
    value={expression}
    onchange={(next) => {
      view = 'expression'
      onchange('expression', next || undefined)
    }}
    fields={writeJson(fields)}
    mayBeEmpty={items}
    isMain
  />
  <label class="check">
    <input
      type="checkbox"
      checked={items}
      onchange={(event) => onchange('items', event.currentTarget.checked || undefined)}
    />
    Send a message for each item of the result
  </label>
{/if}

<style>
  .view {
    margin-bottom: 12px;
  }
  p {
    min-height: 19px;
    overflow-wrap: anywhere;
  }
  .wrong {
    color: var(--failed-ink);
  }
</style>
