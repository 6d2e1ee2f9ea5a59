<script lang="ts">
  import { untrack } from 'svelte'
  import type { Path } from '../../lib/document/flow-text'
  import { isObject } from '../../lib/graph/graph'
  import { writeJson } from '../../lib/json/write'
  import FormField from './fields/FormField.svelte'
  import { FORMS, type FormField as Described, REQUEST } from './fields/forms'
  import { getInputs } from './fields/inputs.svelte'
  import TransformFields from './fields/TransformFields.svelte'
  import JsonField from './JsonField.svelte'
  import { languageOf } from './language'

  interface Props {
    /** Such as `transform.jsonata`. */
    action: string
    /** The node's `fields`. */
    value: unknown
    /** Changes a member of the fields; an empty path changes all of them. */
    onchange: (path: Path, value: unknown) => void
    /** Returns the server's message about a field, or about a part of it. */
    problem: (path: string) => string | undefined
  }
  let { action, value, onchange, problem }: Props = $props()

  const inputs = getInputs()
  const form = $derived(FORMS[action])
  const fields = $derived(isObject(value) ? value : {})
  const isTransform = $derived(action === 'transform.jsonata')

  function valueAt(path: string): unknown {
    return path.split('/').reduce((parent: unknown, key) => (isObject(parent) ? parent[key] : undefined), fields)
  }
  /** The parts of an object are shown while its flag is ticked. */
  function isShown({ path }: Described): boolean {
    if (path === 'python') return languageOf(String(fields.file)) === 'Python'
    const [parent, part] = path.split('/')
    return !part || isObject(fields[parent]) || !form.some((each) => each.path === parent)
  }
  const shown = $derived(form?.filter(isShown) ?? [])
  /** Fields of the document that the form does not know. */
  const unknown = $derived.by(() => {
    const elsewhere = isTransform ? ['expression', 'items'] : action === 'http.request' ? REQUEST : []
    const known = [...elsewhere, ...(form ?? []).map(({ path }) => path.split('/')[0])]
    return Object.keys(fields).filter((name) => !known.includes(name))
  })
  /** Once shown, such a field stays while somebody empties it. */
  let others = $state.raw<string[]>([])
  $effect(() => {
    const added = unknown.filter((name) => !untrack(() => others).includes(name))
    if (added.length > 0) others = [...untrack(() => others), ...added]
  })
  const rare = $derived(shown.filter(({ isRare }) => isRare))
  let isOpen = $state(untrack(() => rare.some(({ path, kind }) => kind !== 'source' && valueAt(path) !== undefined)))
</script>

<!-- @component The form of a built-in function. The fields of all others are shown as JSON. -->
{#if form}
  {#if isTransform}<TransformFields {fields} onchange={(name, next) => onchange([name], next)} />{/if}
  {#each shown.filter(({ isRare }) => !isRare) as field (field.path)}{@render one(field)}{/each}
  {#each others as name (name)}
    <JsonField
      label={name}
      value={fields[name]}
      onchange={(next) => onchange([name], next)}
      onundo={inputs.undo}
      onredo={inputs.redo}
    />
  {/each}
  {#if rare.length > 0}
    <details bind:open={isOpen}>
      <summary>Options</summary>
      {#if isOpen}{#each rare as field (field.path)}{@render one(field)}{/each}{/if}
    </details>
  {/if}
{:else}
  <JsonField
    label="Fields"
    hint="passed to the component"
    object
    {value}
    onchange={(next) => onchange([], next)}
    onundo={inputs.undo}
    onredo={inputs.redo}
  />
{/if}

{#snippet one(field: Described)}
  <FormField
    {field}
    value={valueAt(field.path)}
    onchange={(next) => onchange(field.path.split('/'), next)}
    wrong={problem(field.path)}
    fields={writeJson(fields)}
    isLiteral={action === 'respond.reply'}
  />
{/snippet}

<style>
  summary {
    margin-bottom: 8px;
    color: var(--ink-2);
    cursor: pointer;
  }
</style>
