<script lang="ts">
  import { type Picked, pathOf } from '../../lib/expression/path'
  import { scalarOf, typedText } from '../../lib/expression/template'
  import { isObject } from '../../lib/graph/graph'
  import { Held } from '../../lib/held.svelte'
  import { writeJson } from '../../lib/json/write'
  import Icon from '../../ui/Icon.svelte'
  import { getInputs } from './fields/inputs.svelte'
  import Template from './fields/Template.svelte'

  interface Props {
    label: string
    /** An object. */
    value: unknown
    /** The values are texts, unless the object had others, or `typed` or `repeats` is set. */
    onchange: (value: Record<string, string> | undefined) => void
    /** Numbers, `true`, `false` and `null` are no texts, unless they are in quotes. */
    typed?: boolean
    /** A name may be repeated, and then has a list of values. */
    repeats?: boolean
    isMain?: boolean
    /** `{% … %}` is plain text here, so the rows take no fields of the message. */
    isLiteral?: boolean
    /** Returns the server's message about a name. */
    problem?: (name: string) => string | undefined
  }
  let { label, value, onchange, typed = false, repeats = false, isMain, isLiteral = false, problem }: Props = $props()

  /** `value` stays as the document has it, until somebody types. */
  type Row = { name: string; text: string; value: unknown }
  const EMPTY: Row = { name: '', text: '', value: '' }

  function rowsOf(object: unknown): Row[] {
    return Object.entries(isObject(object) ? object : {}).flatMap(([name, member]) =>
      (repeats && Array.isArray(member) ? member : [member]).map((value: unknown) => {
        return { name, value, text: !typed && typeof value === 'string' ? value : typedText(value) }
      }),
    )
  }
  function objectOf(rows: Row[]): Record<string, string> {
    const named = [...Map.groupBy(rows, ({ name }) => name.trim())].filter(([name]) => name !== '')
    const valueOf = (same: Row[]) => (repeats && same.length > 1 ? same.map(({ value }) => value) : same[0].value)
    return Object.fromEntries(named.map(([name, same]) => [name, valueOf(same) as string]))
  }
  /** A renamed member moves in the document, so the order does not count. */
  const sorted = (object: unknown) =>
    writeJson(Object.entries(isObject(object) ? object : {}).sort(([one], [other]) => (one < other ? -1 : 1)))

  const held = new Held(
    () => sorted(value),
    () => rowsOf(value),
    (rows) => sorted(objectOf(rows)),
  )
  const rows = $derived(held.form ?? [])

  function write(next: Row[]) {
    const object = objectOf(next)
    held.set(next)
    onchange(Object.keys(object).length === 0 ? undefined : object)
  }
  function change(index: number, row: Partial<Row>) {
    write(rows.toSpliced(index, 1, { ...(rows[index] ?? EMPTY), ...row }))
  }
  function type(index: number, text: string, picked?: Picked) {
    const name = rows[index]?.name || (picked?.place.findLast((part) => typeof part === 'string') ?? '')
    change(index, { name, text, value: typed ? scalarOf(text) : text })
  }
  function wrong({ name, text }: Row, index: number): string | undefined {
    if (name.trim() === '') return text === '' ? undefined : 'This row needs a name.'
    const isRepeated = !repeats && rows.findIndex((row) => row.name.trim() === name.trim()) < index
    return isRepeated ? 'Another row has this name, so this one does not count.' : problem?.(name.trim())
  }

  const accepts = getInputs().accepts({
    label: () => label,
    take: (picked) => type(rows.length, `{% ${pathOf(picked.place)} %}`, picked),
    get isMain() {
      return isMain
    },
  })
</script>

<!-- @component Names with values, such as labels or headers. The last row is always empty, and takes the next one. -->
<fieldset {@attach !isLiteral && accepts}>
  <legend>{label}</legend>
  {#each [...rows, EMPTY] as row, index (index)}
    {const isNew = $derived(index === rows.length)}
    {const mistake = $derived(wrong(row, index))}
    <div class="row">
      <input
        class="mono"
        aria-label={isNew ? 'New name' : `Name ${index + 1}`}
        placeholder="name"
        value={row.name}
        oninput={(event) => change(index, { name: event.currentTarget.value })}
      />
      <Template
        class="mono"
        label={row.name || label}
        aria-label={isNew ? 'New value' : `Value of ${row.name}`}
        placeholder="value"
        {isLiteral}
        value={row.text}
        onchange={(text, picked) => type(index, text, picked)}
      />
      {#if !isNew}
        <button
          type="button"
          class="button plain small square"
          data-removes
          aria-label="Remove {row.name || 'the row'}"
          onclick={() => write(rows.toSpliced(index, 1))}
        >
          <Icon name="close" size={14} />
        </button>
      {/if}
    </div>
    {#if mistake}<p>{mistake}</p>{/if}
  {/each}
</fieldset>

<style>
  fieldset {
    margin-bottom: 12px;
  }
  legend {
    padding: 0;
    color: var(--ink-2);
  }
  .row {
    display: grid;
    grid-template-columns: minmax(0, 2fr) minmax(0, 3fr) 24px;
    align-items: start;
    gap: 6px;
    margin-top: 4px;
  }
  button {
    margin-top: 3px;
  }
  p {
    color: var(--failed-ink);
    font-size: 12px;
  }
</style>
