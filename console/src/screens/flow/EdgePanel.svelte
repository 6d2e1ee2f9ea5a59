<script lang="ts">
  import { untrack } from 'svelte'
  import type { Message } from '../../api/generated/tidemill/v1/common_pb'
  import { changeEdge } from '../../lib/document/graph-edit'
  import { otherwise, readRules, writeRules } from '../../lib/expression/rules'
  import type { FlowEdge, FlowGraph, FlowNode } from '../../lib/graph/graph'
  import { Held } from '../../lib/held.svelte'
  import Icon from '../../ui/Icon.svelte'
  import Panel from '../../ui/Panel.svelte'
  import Segments from '../../ui/Segments.svelte'
  import type { Draft } from './draft.svelte'
  import Expression from './Expression.svelte'
  import Beside from './fields/Beside.svelte'
  import { evaluate } from './fields/evaluate'
  import { Inputs, setInputs } from './fields/inputs.svelte'
  import Rules from './fields/Rules.svelte'
  import type { Samples } from './fields/samples'

  interface Props {
    draft: Draft
    graph: FlowGraph
    edge: FlowEdge
    samples: Samples
    /** Missing if the person may not play. */
    onplay?: (node: FlowNode, message?: Message) => void
    /** Adds a node after the same source, behind this condition. */
    onbranch: (condition: string) => void
    onclose: () => void
    oninsert: () => void
    onremove: () => void
  }
  let { draft, graph, edge, samples, onplay, onbranch, onclose, oninsert, onremove }: Props = $props()

  const problems = $derived(
    draft.problems.filter(({ pointer }) => `${pointer}/`.startsWith(`/graph/edges/${edge.index}/`)),
  )
  setInputs(
    new Inputs(
      () => draft.undo(),
      () => draft.redo(),
    ),
  )

  const rules = new Held(() => edge.condition, readRules, writeRules)
  // The form must not appear by itself while somebody types an expression.
  let view = $state<'form' | 'expression'>(untrack(() => (rules.form ? 'form' : 'expression')))
  const form = $derived(view === 'form' ? rules.form : undefined)
  const result = evaluate(() => (form ? edge.condition : ''))

  /** The edges that take all other messages. They follow each change of this condition. */
  const opposites = $derived(
    graph.edges.filter(({ source, condition }) => source === edge.source && condition === otherwise(edge.condition)),
  )
  function setCondition(condition: string) {
    const opposite = { condition: otherwise(condition.trim() || 'true') }
    const text = opposites.reduce((before, other) => changeEdge(before, other, opposite), draft.text)
    draft.change(changeEdge(text, edge, { condition }), `${edge.key} condition`)
  }
</script>

<Beside {samples} way={samples.before(edge)} {onplay}>
  <Panel title="{edge.source} → {edge.target}" {onclose} width={400} readonly={!draft.canWrite}>
    {#each problems as { pointer, message } (pointer + message)}<p class="problem">{message}</p>{/each}
    <h3>Takes</h3>
    <Segments
      label="Which messages the edge takes"
      options={[
        { value: 'success', label: 'Results' },
        { value: 'error', label: 'Errors' },
      ]}
      value={edge.on}
      onchange={(on) => draft.change(changeEdge(draft.text, edge, { on }))}
    />
    <h3 class="condition">Condition</h3>
    {#if rules.form}
      <Segments
        label="How to edit it"
        options={[
          { value: 'form', label: 'Form' },
          { value: 'expression', label: 'Expression' },
        ]}
        bind:value={view}
      />
    {/if}
    <div class="fields">
      {#if form}
        <Rules label="Go on only if" rules={form} onchange={(next) => setCondition(rules.set(next))} isMain />
        <p role="status">
          {#if edge.condition === ''}All messages go on.
          {:else if result.data?.text}This message {result.data.text === 'true' ? 'goes on' : 'does not go on'}.
          {:else if result.data}{result.data.error || 'This message has no such field, so the step would fail.'}{/if}
        </p>
      {:else}
        <Expression
          label="Condition"
          hint="all messages without one"
          condition
          value={edge.condition}
          onchange={(condition) => {
            view = 'expression'
            setCondition(condition)
          }}
          isMain
        />
      {/if}
    </div>
    {#if edge.condition !== '' && opposites.length === 0}
      <button type="button" class="button" onclick={() => onbranch(otherwise(edge.condition))}>
        Add a node for all other messages
      </button>
    {/if}
    {#snippet footer()}
      <button type="button" class="button" onclick={oninsert}>Add a node here</button>
      <button type="button" class="button plain remove" data-removes onclick={onremove}>
        <Icon name="trash" size={14} /> Remove
      </button>
    {/snippet}
  </Panel>
</Beside>

<style>
  h3 {
    margin-bottom: 4px;
  }
  .condition,
  .fields {
    margin-top: 12px;
  }
  .fields {
    margin-bottom: 12px;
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
