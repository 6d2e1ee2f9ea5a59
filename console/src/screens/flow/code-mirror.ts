// The text editor. CodeMirror lives in a shadow root: there it uses style sheets that the page's policy allows.

import { closeBrackets } from '@codemirror/autocomplete'
import { defaultKeymap, indentWithTab } from '@codemirror/commands'
import { json } from '@codemirror/lang-json'
import { yaml } from '@codemirror/lang-yaml'
import { HighlightStyle, bracketMatching, foldGutter, indentUnit, syntaxHighlighting } from '@codemirror/language'
import { lintGutter, setDiagnostics } from '@codemirror/lint'
import { search, searchKeymap } from '@codemirror/search'
import { Annotation, EditorState, type Extension } from '@codemirror/state'
import { EditorView, drawSelection, highlightSpecialChars, keymap, lineNumbers } from '@codemirror/view'
import { tags } from '@lezer/highlight'
import { HIDDEN, visible } from '../../lib/document/difference'
import { differenceOf } from '../../lib/document/history'
import type { Mark } from './CodeEditor.svelte'
import { jsonata } from './jsonata-language'

interface Options {
  value: string
  language: 'yaml' | 'json' | 'jsonata'
  label: string
  readonly: boolean
  full: boolean
  change: (text: string) => void
  undo: () => void
  redo: () => void
}

export interface EditorHandle {
  /** Shows a text that has changed elsewhere. The cursor stays where it is. */
  show(text: string): void
  mark(marks: Mark[]): void
  go(from: number, to: number): void
  /** Replaces the selection with a text that may depend on the text before it. */
  insert(text: (before: string) => string): void
  destroy(): void
}

const outside = Annotation.define<boolean>()

/** The usual keys, without the one that plays the flow. */
const KEYS = defaultKeymap.filter(({ key }) => key !== 'Mod-Enter')

const colours = HighlightStyle.define([
  { tag: [tags.propertyName, tags.definition(tags.propertyName)], color: 'var(--tide)' },
  { tag: [tags.string, tags.special(tags.string)], color: 'var(--done-ink)' },
  { tag: [tags.number, tags.bool, tags.null, tags.atom], color: 'var(--running-ink)' },
  { tag: [tags.function(tags.variableName), tags.keyword], color: 'var(--tide)' },
  { tag: [tags.comment, tags.lineComment, tags.meta], color: 'var(--ink-3)' },
])

/**
 * Replaces the selected text when somebody types. A browser would keep the colour of the old text, with a `style`
 * attribute that the page's policy forbids.
 */
const replaceSelected = EditorView.domEventHandlers({
  beforeinput({ inputType, data, isComposing }, view) {
    const { state } = view
    const { from, to, empty } = state.selection.main
    if (inputType !== 'insertText' || !data || isComposing || empty || state.readOnly) return false
    const insert = () => {
      return state.update(state.replaceSelection(data), { userEvent: 'input.type', scrollIntoView: true })
    }
    // Such as the one that puts brackets around the selected text.
    const isDone = state.facet(EditorView.inputHandler).some((handle) => handle(view, from, to, data, insert))
    if (!isDone) view.dispatch(insert())
    return true
  },
})

/** Shows invisible characters as escapes, so that they cannot hide code from a reviewer. The text stays as it is. */
const escapes = highlightSpecialChars({
  specialChars: new RegExp(HIDDEN),
  render(code, title) {
    const textContent = visible(String.fromCodePoint(code))
    return Object.assign(document.createElement('span'), { className: 'cm-specialChar', textContent, title })
  },
})

function look(full: boolean): Extension {
  return EditorView.theme({
    '&': { height: full ? '100%' : 'auto', maxHeight: full ? 'none' : '320px', fontSize: '12px', color: 'var(--ink)' },
    '&.cm-focused': { outline: full ? 'none' : '2px solid var(--tide)', outlineOffset: '-2px' },
    '.cm-scroller': { fontFamily: 'var(--mono)', lineHeight: '19px', overflow: 'auto' },
    '.cm-content': { padding: '6px 0', caretColor: 'var(--ink)' },
    '.cm-gutters': { border: '0', background: 'transparent', color: 'var(--ink-3)' },
    '.cm-cursor': { borderLeftColor: 'var(--ink)' },
    '&.cm-focused > .cm-scroller > .cm-selectionLayer .cm-selectionBackground, .cm-selectionBackground': {
      background: 'var(--tide-soft)',
    },
    '.cm-matchingBracket': { background: 'none !important', outline: 'none' },
    '&.cm-focused .cm-matchingBracket': { background: 'var(--tide-soft) !important', outline: '1px solid var(--tide)' },
    '.cm-panels': { background: 'var(--paper)', color: 'var(--ink)' },
    '.cm-panels-bottom': { borderTop: '1px solid var(--line)' },
    '.cm-tooltip': { border: '1px solid var(--line-2)', background: 'var(--surface)', color: 'var(--ink)' },
    '.cm-specialChar': { color: 'var(--failed-ink)' },
    '.cm-searchMatch': { background: 'var(--running-soft)' },
    '.cm-diagnostic-error': { borderLeftColor: 'var(--failed)' },
    '.cm-diagnostic-warning': { borderLeftColor: 'var(--running)' },
    '.cm-lintRange-error': { backgroundImage: 'none', borderBottom: '2px solid var(--failed)' },
    '.cm-lintRange-warning': { backgroundImage: 'none', borderBottom: '2px solid var(--running)' },
    '.cm-foldPlaceholder': { border: '0', background: 'var(--idle-soft)', color: 'var(--ink-2)' },
  })
}

/** Creates an editor inside of an element. */
export function createEditor(host: HTMLElement, options: Options): EditorHandle {
  const root = host.shadowRoot ?? host.attachShadow({ mode: 'open' })
  const languages = { yaml, json, jsonata }
  const pageUndo = [
    { key: 'Mod-z', run: () => (options.undo(), true) },
    { key: 'Mod-Shift-z', run: () => (options.redo(), true) },
    { key: 'Mod-y', run: () => (options.redo(), true) },
  ]
  const view = new EditorView({
    root,
    parent: root,
    state: EditorState.create({
      doc: options.value,
      extensions: [
        options.full ? [lineNumbers(), foldGutter(), lintGutter(), search({ top: false })] : [],
        options.full ? keymap.of([indentWithTab]) : [],
        drawSelection(),
        bracketMatching(),
        closeBrackets(),
        replaceSelected,
        escapes,
        indentUnit.of('  '),
        EditorState.tabSize.of(2),
        EditorState.readOnly.of(options.readonly),
        languages[options.language](),
        syntaxHighlighting(colours),
        keymap.of([...pageUndo, ...searchKeymap, ...KEYS]),
        EditorView.lineWrapping,
        EditorView.contentAttributes.of({ 'aria-label': options.label, tabindex: '0' }),
        EditorView.updateListener.of(({ docChanged, transactions, state }) => {
          const isOwn = !transactions.some((transaction) => transaction.annotation(outside))
          if (docChanged && isOwn) options.change(state.doc.toString())
        }),
        look(options.full),
      ],
    }),
  })
  let hasCursor = false
  view.contentDOM.addEventListener('focus', () => (hasCursor = true))
  return {
    show(text) {
      const change = differenceOf(view.state.doc.toString(), text)
      if (!change) return
      const changes = { from: change.from, to: change.from + change.removed.length, insert: change.inserted }
      view.dispatch({ changes, annotations: outside.of(true) })
    },
    mark(marks) {
      const { length } = view.state.doc
      const shown = marks.map(({ from, to, ...mark }) => ({
        ...mark,
        from: Math.min(from, length),
        to: Math.min(to, length),
      }))
      view.dispatch(setDiagnostics(view.state, shown))
    },
    go(from, to) {
      const { length } = view.state.doc
      const selection = { anchor: Math.min(from, length), head: Math.min(to, length) }
      view.dispatch({ selection, effects: EditorView.scrollIntoView(selection.anchor, { y: 'center' }) })
      view.focus()
    },
    insert(text) {
      const { doc, selection, readOnly } = view.state
      if (readOnly) return
      const { from, to } = hasCursor ? selection.main : { from: doc.length, to: doc.length }
      const insert = text(doc.sliceString(0, from))
      view.dispatch({ changes: { from, to, insert }, selection: { anchor: from + insert.length } })
      view.focus()
    },
    destroy: () => view.destroy(),
  }
}
