<script lang="ts">
  import { untrack } from 'svelte'
  import { fieldWords, withLabels } from '../../api/field-words'
  import type { Message } from '../../api/generated/tidemill/v1/common_pb'
  import { changeNode, renameNode } from '../../lib/document/graph-edit'
  import type { Path } from '../../lib/document/flow-text'
  import { type FlowEdge, type FlowGraph, type FlowNode, isObject, listOf } from '../../lib/graph/graph'
  import { edgeLabel } from '../../lib/graph/layout'
  import Field from '../../ui/Field.svelte'
  import Icon from '../../ui/Icon.svelte'
  import Panel from '../../ui/Panel.svelte'
  import ConnectionChoice from '../connections/ConnectionChoice.svelte'
  import CallFields from './CallFields.svelte'
  import type { Draft } from './draft.svelte'
  import Beside from './fields/Beside.svelte'
  import { BODIES, FORMS } from './fields/forms'
  import HttpFields from './fields/HttpFields.svelte'
  import { Inputs, setInputs } from './fields/inputs.svelte'
  import type { Samples } from './fields/samples'
  import HiddenNote from './HiddenNote.svelte'
  import { languageOf } from './language'
  import NodeFields from './NodeFields.svelte'
  import RetryFields from './RetryFields.svelte'
  import WaitFields from './WaitFields.svelte'

  interface Props {
    draft: Draft
    graph: FlowGraph
    node: FlowNode
    samples: Samples
    /** Functions for the list of suggestions, such as `crm.upsert`. */
    actions: string[]
    onclose: () => void
    /** Shows the node or edge with this key. */
    onselect: (key: string) => void
    onconnect: (target: string) => void
    onerrorpath: () => void
    /** Missing if the person may not play. */
    onplay?: (node: FlowNode, message?: Message) => void
    onremove: () => void
  }
  let { draft, graph, node, samples, actions, onclose, onselect, onconnect, onerrorpath, onplay, onremove }: Props =
    $props()

  const list = $props.id()
  const inputs = setInputs(
    new Inputs(
      () => draft.undo(),
      () => draft.redo(),
    ),
  )

  /** The node as it is written in the document. */
  const own = $derived.by((): Record<string, unknown> => {
    const written = listOf(draft.source.value, 'nodes')[node.index]
    return isObject(written) ? written : {}
  })
  const out = $derived(graph.edges.filter((edge) => edge.source === node.key))
  const free = $derived(graph.nodes.filter(({ key }) => key !== node.key && !out.some((edge) => edge.target === key)))

  const problems = $derived(
    draft.problems.flatMap(({ pointer, message }) => {
      const start = `/graph/nodes/${node.index}`
      return pointer === start || pointer.startsWith(`${start}/`)
        ? [{ path: pointer.slice(start.length + 1), message }]
        : []
    }),
  )
  /** Problems that no field of the panel shows. */
  const SHOWN = ['id', 'timeout', 'retry/maxAttempts', 'retry/initialDelay', 'retry/multiplier', 'retry/maxDelay']
  /** These components reach no other system, so they have no connection. */
  const runsOnLeader = $derived(['transform', 'wait', 'respond', 'log', 'subflow', 'signal'].includes(node.component))
  const isCall = $derived(node.component === 'subflow')
  const shown = $derived([
    ...SHOWN,
    ...(isCall ? ['fields/flow'] : []),
    ...(node.isLoop ? ['fields/batch', 'fields/maxFailures', 'concurrency'] : []),
    ...(node.waits ? ['waitFor/within', 'waitFor/signal', 'waitFor/key'] : []),
    ...(node.waits && !node.signal ? ['waitFor/from'] : []),
    ...(runsOnLeader || 'credentials_id' in own ? [] : ['connection']),
  ])
  const action = $derived(`${node.component}.${node.function}`)
  const isHttp = $derived(action === 'http.request')
  /** These fields also show the problems of their parts. */
  const inForm = $derived(
    [...(FORMS[action] ?? []).map(({ path }) => path), ...(isHttp ? ['method', 'url', 'path', ...BODIES] : [])].map(
      (path) => `fields/${path}`,
    ),
  )
  const isIn = (path: string, parent: string) => `${path}/`.startsWith(`${parent}/`)
  const others = $derived(
    problems.filter(({ path }) => {
      if (isHttp && /^fields\/(query|headers)\//.test(path)) return false
      // The options may be folded away.
      const isRare = FORMS[action]?.some((field) => field.isRare && isIn(path, `fields/${field.path}`))
      return isRare || !(shown.includes(path) || inForm.some((parent) => isIn(path, parent)))
    }),
  )
  /** Returns the message for a field. A part that has a field of its own shows its problems there. */
  function problem(path: string): string | undefined {
    const isOwn = (other: string) =>
      other === path ||
      (isIn(other, path) && !inForm.some((one) => one !== path && isIn(one, path) && isIn(other, one)))
    return problems.find((each) => isOwn(each.path))?.message
  }

  function change(path: Path, value: unknown) {
    draft.change(changeNode(draft.text, node, path, value), `${node.key} ${path.join(' ')}`)
  }

  function changeAll(changes: [Path, unknown][]) {
    const text = changes.reduce((before, [path, value]) => changeNode(before, node, path, value), draft.text)
    draft.change(text, `${node.key} ${changes.map(([path]) => path).join(' ')}`)
  }

  const taken = $derived(graph.nodes.some((each) => each.id === wished && each.key !== node.key))
  let wished = $state(untrack(() => node.id))
  $effect(() => {
    wished = node.id
  })
  function rename() {
    const id = wished.trim()
    if (id === '' || id === node.id || taken) return
    draft.renamed(node.id, id)
    draft.change(renameNode(draft.text, graph, node, id))
    onselect(id)
  }

  function setAction(text: string) {
    const dot = text.lastIndexOf('.')
    if (dot <= 0) return
    let next = changeNode(draft.text, node, ['componentId'], text.slice(0, dot))
    next = changeNode(next, node, ['function'], text.slice(dot + 1))
    draft.change(next, `${node.key} action`)
  }

  // Documents of the Open Integration Hub call it `credentials_id`.
  const connectionKey = $derived('credentials_id' in own ? 'credentials_id' : 'connection')
  const component = $derived(node.component)
  const connection = $derived(String(own[connectionKey] ?? ''))
  const environment = $derived(draft.flow?.environment ?? '')
  const isConnector = $derived(['sql', 'file', 'table', 'mail'].includes(component))
  const canWait = $derived(runsOnLeader ? component === 'wait' && node.function === 'message' : !isConnector)
</script>

<Beside {samples} way={samples.into(node)} {node} {onplay}>
  <Panel
    title={node.id || 'Node'}
    subtitle={action === 'python.workflow' ? languageOf(node.summary) : action}
    {onclose}
    width={400}
    readonly={!draft.canWrite}
  >
    <HiddenNote value={own} />
    {#each others as { path, message } (path + message)}
      <p class="problem">
        <b title={path}>{fieldWords(path)}</b>
        {withLabels(message)}
      </p>
    {/each}

    <Field label="Id" beside wrong={problem('id') ?? (taken ? 'Another node has this id.' : undefined)}>
      {#snippet children(field)}
        <input {...field} bind:value={wished} maxlength="64" onchange={rename} />
      {/snippet}
    </Field>

    {#key `${node.index} ${action}`}
      {#if isHttp}
        <HttpFields
          fields={isObject(own.fields) ? own.fields : {}}
          {connection}
          {connectionKey}
          {environment}
          onchange={changeAll}
          {problem}
        />
      {:else if !runsOnLeader}
        <ConnectionChoice
          {component}
          {environment}
          value={connection}
          onchange={(next) => change([connectionKey], next?.name)}
          wrong={problem(connectionKey)}
        />
      {/if}
      {#if isCall}
        <CallFields {draft} {node} {own} onchange={change} {problem} />
      {:else}
        <NodeFields
          {action}
          value={own.fields}
          onchange={(path, value) => change(['fields', ...path], value)}
          problem={(path) => problem(`fields/${path}`)}
        />
      {/if}
      {#if canWait || node.waits}<WaitFields {draft} {node} value={own.waitFor} onchange={change} {problem} />{/if}
    {/key}

    <h3>Next</h3>
    <ul>
      {#each out as edge (edge.key)}
        <li>
          <button type="button" class="button plain small" onclick={() => onselect(edge.key)}>
            {edge.target} <span class="quiet one-line">{edgeLabel(edge) || 'always'}</span>
          </button>
        </li>
      {/each}
      <li>
        <select
          aria-label="Lead to another node"
          value=""
          onchange={(event) => {
            if (event.currentTarget.value !== '') onconnect(event.currentTarget.value)
            event.currentTarget.value = ''
          }}
        >
          <option value="">Lead to …</option>
          {#each free as { key } (key)}<option value={key}>{key}</option>{/each}
        </select>
      </li>
    </ul>

    <RetryFields
      retry={own.retry}
      timeout={own.timeout}
      hasErrorEdge={out.some((edge: FlowEdge) => edge.on === 'error')}
      onchange={change}
      {problem}
      {onerrorpath}
    />
    {#if isCall}<p class="quiet">A call is tried again only while the called flow is not active.</p>{/if}

    <details>
      <summary>More</summary>
      <Field label="Function">
        {#snippet children(field)}
          <input
            {...field}
            class="mono"
            {list}
            value={action}
            onchange={(event) => setAction(event.currentTarget.value.trim())}
          />
          <datalist id={list}>
            {#each actions as each (each)}<option value={each}></option>{/each}
          </datalist>
        {/snippet}
      </Field>
      <Field label="If several messages arrive">
        {#snippet children(field)}
          <select
            {...field}
            value={own.join ?? 'each'}
            onchange={(event) => change(['join'], event.currentTarget.value === 'all' ? 'all' : undefined)}
          >
            <option value="each">Run once for each</option>
            <option value="all">Wait, then run once for all</option>
          </select>
        {/snippet}
      </Field>
      <div class="grid">
        {#if !isCall}
          <Field label="Steps at once" wrong={problem('concurrency')}>
            {#snippet children(field)}
              <input
                {...field}
                type="number"
                min="1"
                placeholder="no limit"
                value={own.concurrency ?? ''}
                oninput={(event) =>
                  change(
                    ['concurrency'],
                    event.currentTarget.value === '' ? undefined : Number(event.currentTarget.value),
                  )}
              />
            {/snippet}
          </Field>
        {/if}
        <Field label="Runs in a loop" wrong={problem('loop/maxIterations')}>
          {#snippet children(field)}
            <input
              {...field}
              type="number"
              min="1"
              placeholder="no loop"
              value={isObject(own.loop) ? (own.loop.maxIterations ?? '') : ''}
              oninput={(event) => {
                change(
                  ['loop', 'maxIterations'],
                  event.currentTarget.value === '' ? undefined : Number(event.currentTarget.value),
                )
              }}
            />
          {/snippet}
        </Field>
      </div>
      <Field label="Description">
        {#snippet children(field)}
          <textarea
            {...field}
            rows="2"
            value={String(own.description ?? '')}
            oninput={(event) => change(['description'], event.currentTarget.value || undefined)}></textarea>
        {/snippet}
      </Field>
    </details>

    {#snippet footer()}
      {#if onplay}<button type="button" class="button" onclick={() => onplay(node, inputs.message)}>
          Play only this node
        </button>{/if}
      <button type="button" class="button plain remove" data-removes onclick={onremove}>
        <Icon name="trash" size={14} /> Remove
      </button>
    {/snippet}
  </Panel>
</Beside>

<style>
  .grid {
    display: grid;
    grid-template-columns: 1fr 1fr;
    column-gap: 10px;
  }
  .grid input,
  details select,
  textarea {
    width: 100%;
    min-width: 0;
  }
  h3 {
    margin: 16px 0 4px;
  }
  li {
    display: flex;
  }
  li button {
    max-width: 100%;
    margin-left: -8px;
  }
  li select {
    height: 24px;
    color: var(--ink-2);
    font-size: 12px;
  }
  details {
    margin-top: 14px;
  }
  summary {
    margin-bottom: 8px;
    color: var(--ink-2);
    cursor: pointer;
  }
  .problem {
    margin-bottom: 8px;
    padding: 7px 10px;
    border-radius: var(--round);
    background: var(--failed-soft);
    color: var(--failed-ink);
  }
  .remove {
    margin-left: auto;
  }
</style>
