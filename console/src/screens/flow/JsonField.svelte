<script lang="ts">
  import { untrack } from 'svelte'
  import { readText } from '../../lib/document/flow-text'
  import { pathOf } from '../../lib/expression/path'
  import { jsonInsertion } from '../../lib/expression/template'
  import { writeJson } from '../../lib/json/write'
  import { readJson, writeTree } from '../../lib/json/tree'
  import { route } from '../../lib/route.svelte'
  import CodeEditor from './CodeEditor.svelte'
  import { getDraft } from './draft-context'
  import { getInputs } from './fields/inputs.svelte'
  import Preview from './fields/Preview.svelte'

  interface Props {
    label: string
    hint?: string
    /** Any value of the document; `undefined` if it is missing. */
    value: unknown
    onchange: (value: unknown) => void
    onundo: () => void
    onredo: () => void
    /** Only an object is allowed. */
    object?: boolean
    /** Its texts may contain `{% … %}`. */
    templates?: boolean
  }
  let { label, hint = '', value, onchange, onundo, onredo, object = false, templates = false }: Props = $props()

  const outside = $derived.by(() => {
    const json = value === undefined ? undefined : readJson(writeJson(value))
    return json === undefined ? '' : writeTree(json)
  })
  const draft = getDraft()
  const node = $derived(route.get('node'))
  /** A text with a mistake. The draft keeps it, so that it is still there when somebody returns to the field. */
  const held = $derived(draft()?.unfinished.find((each) => each.node === node && each.label === label)?.text)
  /** Valid JSON, in the form in which somebody is typing it. */
  let typed = $state<string>()
  const text = $derived(held ?? typed ?? outside)

  // A change from elsewhere, such as an undo, replaces what was typed.
  $effect(() => {
    const now = outside
    untrack(() => {
      const json = typed === undefined ? undefined : readJson(typed)
      if ((json === undefined ? '' : writeTree(json)) !== now) typed = undefined
    })
  })

  function mistakeIn(text: string): string {
    if (text.trim() === '') return ''
    const json = readJson(text)
    if (json === undefined) return 'This is not JSON yet. Names and texts need double quotes.'
    return object && json.kind !== 'object' ? 'An object is needed: { … }' : ''
  }

  function change(next: string) {
    if (mistakeIn(next) !== '') return draft()?.hold(node, label, next)
    typed = next
    discard()
    onchange(next.trim() === '' ? undefined : readText(next).value)
  }

  function discard() {
    draft()?.hold(node, label, undefined)
  }

  let editor = $state<CodeEditor>()
  const accepts = getInputs().accepts({
    label: () => label,
    take: ({ place }) => editor?.insert((before) => jsonInsertion(before, pathOf(place))),
  })
</script>

<section onfocusout={() => (typed = undefined)} {@attach templates && accepts}>
  <header>{label} <span class="quiet">{hint}</span></header>
  <CodeEditor
    bind:this={editor}
    {label}
    value={text}
    language="json"
    onchange={change}
    onundo={() => (held === undefined ? onundo() : discard())}
    {onredo}
  />
  {#if held !== undefined}
    <p class="wrong">
      <span role="status">{mistakeIn(held)} Until then, the draft is not saved.</span>
      <button type="button" class="button plain small" data-removes onclick={discard}>Discard</button>
    </p>
  {:else if templates}
    <Preview {value} />
  {/if}
</section>

<style>
  section {
    margin-bottom: 12px;
  }
  header {
    margin-bottom: 4px;
    color: var(--ink-2);
  }
  header span {
    margin-left: 4px;
    font-size: 12px;
  }
  .wrong {
    margin-top: 4px;
    color: var(--failed-ink);
    font-size: 12px;
  }
</style>
