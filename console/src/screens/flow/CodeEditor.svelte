<script lang="ts" module>
  export interface Mark {
    from: number
    to: number
    message: string
    severity: 'error' | 'warning'
  }
</script>

<script lang="ts">
  import type { EditorHandle } from './code-mirror'

  interface Props {
    value: string
    language: 'yaml' | 'json' | 'jsonata'
    label: string
    onchange: (value: string) => void
    marks?: Mark[]
    /** Undo of the page: the editor has no history of its own. */
    onundo?: () => void
    onredo?: () => void
    readonly?: boolean
    /** Fills its place, with line numbers. */
    full?: boolean
  }
  let { value, language, label, onchange, marks = [], onundo, onredo, readonly = false, full = false }: Props = $props()

  let host = $state<HTMLElement>()
  let editor = $state.raw<EditorHandle>()

  // The editor is large, so it is loaded when the first one appears. Until then, the text can be read.
  $effect(() => {
    if (!host) return
    const place = host
    let isGone = false
    let created: EditorHandle | undefined
    void import('./code-mirror').then(({ createEditor }) => {
      if (isGone) return
      created = createEditor(place, {
        value,
        language,
        label,
        // A disabled `fieldset` does not reach into the editor.
        readonly: readonly || place.closest('fieldset:disabled') !== null,
        full,
        change: (text) => onchange(text),
        undo: () => onundo?.(),
        redo: () => onredo?.(),
      })
      editor = created
    })
    return () => {
      isGone = true
      created?.destroy()
    }
  })
  $effect(() => editor?.show(value))
  $effect(() => editor?.mark(marks))

  /** Moves to a place of the text. */
  export function go(from: number, to: number) {
    editor?.go(from, to)
  }

  /** Inserts a text at the cursor. It may depend on the text before the cursor. */
  export function insert(text: (before: string) => string) {
    editor?.insert(text)
  }
</script>

<div class={['editor', { full }]}>
  <div class="host" bind:this={host}></div>
  {#if !editor}<pre>{value}</pre>{/if}
</div>

<style>
  .editor {
    position: relative;
    border: 1px solid var(--line-2);
    border-radius: var(--round);
    background: var(--paper);
    overflow: hidden;
  }
  .full {
    flex: 1;
    min-height: 0;
    border: 0;
    border-radius: 0;
    background: var(--surface);
  }
  .full .host {
    height: 100%;
  }
  pre {
    min-height: 32px;
    padding: 6px 10px;
    overflow: hidden;
  }
</style>
