<script lang="ts">
  import { workers } from '../../api/client'
  import type { Message } from '../../api/generated/tidemill/v1/common_pb'
  import { Severity } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { announce } from '../../lib/announce.svelte'
  import { commands, isTyping } from '../../lib/commands.svelte'
  import { load } from '../../lib/data.svelte'
  import type { Difference } from '../../lib/document/difference'
  import {
    type Where,
    addEdge,
    addNode,
    changeEdge,
    copyNodes,
    pasteNodes,
    removeEdges,
    removeNodes,
  } from '../../lib/document/graph-edit'
  import { UNFINISHED } from '../../lib/expression/rules'
  import { targetOf } from '../../lib/graph/target'
  import { type FlowEdge, type FlowGraph, type FlowNode, isSameShape, listOf } from '../../lib/graph/graph'
  import type { Layout } from '../../lib/graph/layout'
  import { placeGraph } from '../../lib/graph/place'
  import { writeJson } from '../../lib/json/write'
  import { route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import { type Snippet, tick, untrack } from 'svelte'
  import { isServed } from '../workers/served'
  import AddNode from './AddNode.svelte'
  import Canvas from './Canvas.svelte'
  import type { Choice } from './choices'
  import { type Draft, unfinishedWords } from './draft.svelte'
  import EdgePanel from './EdgePanel.svelte'
  import { Samples } from './fields/samples'
  import NodePanel from './NodePanel.svelte'
  import type { WatchedRun } from './watched-run.svelte'

  interface Props {
    draft: Draft
    watched: WatchedRun
    /** Differences from the last version. The canvas marks them. */
    changes: Difference[]
    /** Plays one node of the draft on a message. Returns the id of the execution, if there is one. */
    onplay: (node: string, message: Message | undefined) => Promise<string | undefined>
    /** Opens another part of the flow's page. */
    onopen: (part: 'schedule' | 'settings') => void
    /** Buttons above the canvas. */
    children: Snippet
  }
  let { draft, watched, changes, onplay, onopen, children }: Props = $props()

  const graph = $derived(draft.graph)
  const isBroken = $derived(draft.source.problems.length > 0)
  const canEdit = $derived(draft.canWrite && !isBroken)

  // A new layout is needed only if nodes or edges have changed, not for each letter in a panel.
  let layout = $state.raw<Layout>()
  let drawn = $state.raw<FlowGraph>()
  $effect(() => {
    const next = graph
    const [last, before] = untrack(() => [drawn, layout])
    if (last && before && isSameShape(last, next)) {
      drawn = next
      return
    }
    return placeGraph(next, (placed) => ([layout, drawn] = [placed, next]), before)
  })

  const environment = $derived(draft.flow?.environment ?? '')
  const served = load((signal) => workers.listComponents({ environment }, { signal }), { every: 30_000 })
  const functions = $derived(served.data?.functions ?? [])
  const actions = $derived(functions.map((each) => `${each.component}.${each.function}`))

  const samples = $derived(new Samples(draft, watched))
  const playNode = $derived(
    session.can('executions.start', environment) && session.can('flows.control', environment)
      ? async ({ id }: FlowNode, message?: Message) => {
          const execution = await onplay(id, message)
          if (execution) samples.played(id, execution)
        }
      : undefined,
  )

  let canvas = $state<Canvas>()
  let more = $state.raw<string[]>([])
  const first = $derived(route.get('node') || route.get('edge'))
  const selected = $derived(new Set(first === '' ? [] : [first, ...more]))
  const node = $derived(graph.nodes.find(({ key }) => key === first))
  const edge = $derived(graph.edges.find(({ key }) => key === first))

  function select(key: string | undefined, adds = false) {
    if (adds && key !== undefined && first !== '') {
      if (key !== first) more = more.includes(key) ? more.filter((each) => each !== key) : [...more, key]
      return
    }
    more = []
    const isEdge = graph.edges.some((each) => each.key === key)
    route.set({ node: isEdge ? undefined : key, edge: isEdge ? key : undefined, step: undefined }, { replace: true })
  }

  const problems = $derived.by(() => {
    const found = new Map(draft.unfinished.map((each) => [each.node, unfinishedWords(each)]))
    for (const { pointer, message, severity } of draft.problems) {
      const target = targetOf(graph, pointer)
      if (severity === Severity.ERROR && target.kind !== 'flow' && !found.has(target.key))
        found.set(target.key, message)
    }
    return found
  })

  const marks = $derived(new Map(changes.flatMap(({ part, kind, name }) => (part === 'node' ? [[name, kind]] : []))))

  function note(each: FlowNode) {
    const mark = { added: 'new', changed: 'changed', removed: '' }[marks.get(each.id) ?? 'removed']
    const change = mark ? { text: mark, wrong: false } : undefined
    if (!served.data || each.component === '' || isServed(each, functions)) return change
    return { text: 'no worker', wrong: true }
  }

  // The place of the next node. `undefined` while nobody adds one.
  let adding = $state.raw<{ where: Where; words: string }>()
  function addInto(into: FlowEdge) {
    if (canEdit) adding = { where: { edge: into }, words: `between ${into.source} and ${into.target}` }
  }
  /** The server stores no flow without a node, so an empty flow has one that does nothing. */
  const isBlank = $derived(
    graph.nodes.length === 1 &&
      writeJson(listOf(draft.source.value, 'nodes')) ===
        '[{"id":"first","componentId":"transform","function":"jsonata","fields":{"expression":"$"}}]',
  )
  function addAfter(after: string | undefined, on: 'success' | 'error' = 'success', condition?: string) {
    if (!canEdit) return
    // Without a selection, a chain continues at its end.
    const ends = graph.nodes.filter(({ key }) => !graph.edges.some(({ source }) => source === key))
    const last = after ?? (ends.length === 1 ? ends[0].key : undefined)
    const words = isBlank
      ? 'in place of the empty first node'
      : last === undefined
        ? ''
        : on === 'error'
          ? `for errors of ${last}`
          : `after ${last}`
    adding = { where: last === undefined ? undefined : { after: last, on, condition }, words }
  }
  function add(added: Choice['result']) {
    let where = adding?.where
    if (where && 'edge' in where) {
      // Somebody else may have moved or removed the edge while the dialog was open.
      const { key } = where.edge
      const present = graph.edges.find((each) => each.key === key)
      if (!present) {
        adding = undefined
        return announce('Nothing was added: somebody else has changed this edge', { always: true })
      }
      where = { edge: present }
    }
    if (added === 'condition' && where && 'after' in where) {
      adding = { where: { ...where, condition: UNFINISHED }, words: 'that runs if the condition holds' }
      return
    }
    if (typeof added === 'string') {
      adding = undefined
      if (added !== 'condition') return onopen(added)
      if (!where || !('edge' in where)) return
      draft.change(changeEdge(draft.text, where.edge, { condition: where.edge.condition || UNFINISHED }))
      return select(where.edge.key)
    }
    const condition = where && 'after' in where ? where.condition : undefined
    const replaces = isBlank && !condition && where && 'after' in where && where.on !== 'error'
    const result = replaces
      ? addNode(removeNodes(draft.text, graph, new Set(['first'])), { nodes: [], edges: [] }, added)
      : addNode(draft.text, graph, added, where)
    draft.change(result.text)
    adding = undefined
    select(condition === UNFINISHED ? graph.edges.at(-1)?.key : result.id)
    announce(`Added ${result.id}`)
    // The closing dialog gives the focus back to where it was.
    void tick().then(() => canvas?.focus(result.id))
  }
  function connect(source: string, target: string) {
    if (canEdit) draft.change(addEdge(draft.text, graph, source, target))
  }
  /** The last removal. It can be undone here as long as nothing else has changed the draft. */
  let removed = $state.raw<{ words: string; before: string; after: string }>()
  function remove() {
    if (!canEdit || first === '') return
    const keys = new Set(selected)
    const next = node && graph.edges.find((each) => each.target === node.key)?.source
    const before = draft.text
    const words = `Removed ${keys.size > 1 ? counted(keys.size, 'part') : (node?.id ?? 'the edge')}.`
    let text = removeEdges(draft.text, graph, keys)
    // The edges have new places now, so the graph is read again from the text.
    draft.change(text, 'remove')
    text = removeNodes(draft.text, draft.graph, keys)
    draft.change(text, 'remove')
    removed = { words, before, after: text }
    announce(words)
    select(next && !keys.has(next) ? next : undefined)
  }

  /** Closes the panel too: otherwise the *Remove* of the next node would appear under the pointer. */
  function removeAndClose() {
    remove()
    select(undefined)
  }

  // The clipboard works by its events: pages at a plain `http://ADDRESS` have no other access to it.
  function copy(event: ClipboardEvent) {
    const keys = new Set([...selected].filter((key) => graph.nodes.some((each) => each.key === key)))
    if (keys.size === 0 || isTyping(event) || !getSelection()?.isCollapsed) return
    event.preventDefault()
    event.clipboardData?.setData('text/plain', copyNodes(draft.text, graph, keys))
    announce(`Copied ${counted(keys.size, 'node')}`)
  }
  function paste(event: ClipboardEvent) {
    if (isTyping(event) || !canEdit) return
    const pasted = pasteNodes(draft.text, graph, event.clipboardData?.getData('text/plain') ?? '')
    if (!pasted) return
    event.preventDefault()
    draft.change(pasted.text)
    select(pasted.ids[0])
    more = pasted.ids.slice(1)
  }

  commands(() =>
    canEdit
      ? [
          { title: 'Add a node', keys: 'a', run: () => addAfter(node?.key) },
          { title: 'Remove what is selected', keys: 'delete', run: remove },
          { title: 'Remove what is selected', keys: 'backspace', run: remove, hidden: true },
        ]
      : [],
  )
</script>

<svelte:document oncopy={copy} onpaste={paste} />

<div class="edit">
  {#if layout && drawn}
    <Canvas
      bind:this={canvas}
      label="Graph of the draft"
      graph={drawn}
      {layout}
      {selected}
      onselect={select}
      editing
      readonly={!canEdit}
      {problems}
      {note}
      oninsert={addInto}
      onconnect={connect}
      ondrawn={(source) => addAfter(source)}
    >
      {@render children()}
      {#if canEdit}
        <button type="button" class={['button', { first: isBlank }]} onclick={() => addAfter(node?.key)}>
          Add node <kbd>A</kbd>
        </button>
      {/if}
    </Canvas>
  {/if}
  {#if isBroken}
    <p class="broken" role="status">
      The text has a mistake, so the picture cannot be changed. Mend it under <b>Document</b>.
    </p>
  {:else if graph.nodes.length === 0}
    <div class="empty">
      <p>This flow has no nodes yet.</p>
      {#if canEdit}
        <button type="button" class="button first" onclick={() => addAfter(undefined)}>Add the first node</button>
      {/if}
    </div>
  {/if}
  {#if node && !isBroken}
    <NodePanel
      {draft}
      {graph}
      {node}
      {samples}
      {actions}
      onclose={() => select(undefined)}
      onselect={select}
      onconnect={(target) => connect(node.key, target)}
      onerrorpath={() => addAfter(node.key, 'error')}
      onplay={playNode}
      onremove={removeAndClose}
    />
  {:else if edge && !isBroken}
    {#key edge.key}
      <EdgePanel
        {draft}
        {graph}
        {edge}
        {samples}
        onplay={playNode}
        onbranch={(condition) => addAfter(edge.source, edge.on, condition)}
        onclose={() => select(undefined)}
        oninsert={() => addInto(edge)}
        onremove={removeAndClose}
      />
    {/key}
  {/if}
</div>

{#if removed?.after === draft.text}
  {const { words, before } = $derived(removed)}
  <p class="removed">
    {words} <button type="button" class="button small" onclick={() => draft.change(before)}>Undo</button>
  </p>
{/if}

{#if adding}
  <AddNode
    functions={served.data || served.error ? functions : undefined}
    place={adding.words}
    hasEdge={adding.where !== undefined && !('condition' in adding.where && adding.where.condition)}
    onadd={add}
    onclose={() => (adding = undefined)}
  />
{/if}

<style>
  .edit {
    position: relative;
    display: flex;
    flex: 1;
    min-height: 0;
  }
  .removed {
    position: absolute;
    bottom: 64px;
    left: 14px;
    z-index: 6;
    display: flex;
    align-items: center;
    gap: 10px;
    padding: 6px 8px 6px 12px;
    border: 1px solid var(--line-2);
    border-radius: var(--round);
    background: var(--surface);
    box-shadow: var(--shadow-dialog);
  }
  .broken {
    position: absolute;
    inset: 60px 0 auto;
    z-index: 6;
    width: fit-content;
    margin: auto;
    padding: 8px 14px;
    border: 1px solid var(--failed);
    border-radius: var(--round);
    background: var(--surface);
  }
  .empty {
    position: absolute;
    inset: 0;
    z-index: 6;
    display: grid;
    place-content: center;
    gap: 12px;
    text-align: center;
    pointer-events: none;
  }
  .empty button {
    pointer-events: auto;
  }
</style>
