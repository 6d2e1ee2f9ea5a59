<script lang="ts">
  import { TYPES, changeField, readForm } from '../../lib/form'
  import { isObject } from '../../lib/graph/graph'
  import Icon from '../../ui/Icon.svelte'

  interface Props {
    /** The form as it is written in the document. */
    value: unknown
    /** After a rename, the whole form must be written again, so that the field keeps its place. */
    onchange: (form: Record<string, unknown>, isRenamed: boolean) => void
  }
  let { value, onchange }: Props = $props()

  const fields = $derived(readForm(value))
  const entries = $derived(Object.entries(isObject(value) ? value : {}))
  const has = (name: string) => fields.some((field) => field.name === name)
  let taken = $state('')

  function write(next: [string, unknown][], isRenamed = false) {
    taken = ''
    onchange(Object.fromEntries(next), isRenamed)
  }
  function change(index: number, changes: Parameters<typeof changeField>[1]) {
    const [name, written] = entries[index]
    write(entries.with(index, [name, changeField(written, changes)]))
  }
  function rename(index: number, input: HTMLInputElement) {
    const [name, [before, written]] = [input.value.trim(), entries[index]]
    if (name !== '' && !has(name)) return write(entries.with(index, [name, written]), true)
    taken = name === before ? '' : name
    input.value = before
  }
  function add() {
    let number = fields.length + 1
    while (has(`field${number}`)) number += 1
    write([...entries, [`field${number}`, 'string']])
  }
</script>

<!-- @component The fields of a form, for the author of a flow. -->
<ul>
  <!-- Not by name: a renamed field keeps the focus. -->
  {#each fields as { name, type, optional, description }, index (index)}
    <li>
      <input
        class="mono"
        aria-label="Name of field {index + 1}"
        value={name}
        onchange={(event) => rename(index, event.currentTarget)}
      />
      <select
        aria-label="Type of {name}"
        value={type}
        onchange={(event) => change(index, { type: event.currentTarget.value })}
      >
        {#each TYPES as [value, { label }] (value)}<option {value}>{label}</option>{/each}
      </select>
      <button
        type="button"
        class="button plain small square"
        data-removes
        aria-label="Remove {name}"
        onclick={() => write(entries.toSpliced(index, 1))}
      >
        <Icon name="close" size={14} />
      </button>
      <input
        aria-label="Description of {name}"
        placeholder="Description"
        value={description}
        oninput={(event) => change(index, { description: event.currentTarget.value })}
      />
      <label class="check">
        <input
          type="checkbox"
          aria-label="{name} is optional"
          checked={optional}
          onchange={(event) => change(index, { optional: event.currentTarget.checked })}
        />
        optional
      </label>
    </li>
  {/each}
</ul>
{#if taken}<p role="status">Another field has the name <code>{taken}</code>.</p>{/if}
<button type="button" class="button small" onclick={add}><Icon name="plus" size={14} /> Add a field</button>

<style>
  li {
    display: grid;
    grid-template-columns: minmax(0, 1fr) 138px 24px;
    align-items: center;
    gap: 4px 6px;
    margin-bottom: 10px;
  }
  p {
    margin-bottom: 8px;
    color: var(--failed-ink);
  }
</style>
