<script lang="ts">
  import type { Snippet } from 'svelte'
  import type { Message } from '../../../api/generated/tidemill/v1/common_pb'
  import { session } from '../../../api/session.svelte'
  import { load } from '../../../lib/data.svelte'
  import type { FlowNode } from '../../../lib/graph/graph'
  import { readJson } from '../../../lib/json/tree'
  import ErrorNote from '../../../ui/ErrorNote.svelte'
  import Field from '../../../ui/Field.svelte'
  import JsonValue from '../JsonValue.svelte'
  import { getInputs } from './inputs.svelte'
  import Output from './Output.svelte'
  import { type Origin, type Samples, type Stage, type Way, messagesOf } from './samples'
  import Tree from './Tree.svelte'

  interface Props {
    samples: Samples
    way: Way
    /** The node of the panel. Missing for an edge. */
    node?: FlowNode
    /** Missing if the person may not play. */
    onplay?: (node: FlowNode, message?: Message) => void
    /** The panel. */
    children: Snippet
  }
  let { samples, way, node, onplay, children }: Props = $props()

  const inputs = getInputs()
  let label = $state('')
  const origin = $derived(way.origins.find((each) => each.label === label) ?? way.origins.at(0))
  // The way is found again for each letter and each round of a live run. This text changes only with its messages.
  const wanted = $derived(origin ? JSON.stringify([origin, way.stages]) : '')
  const found = load(
    async (signal) => (wanted ? messagesOf(...(JSON.parse(wanted) as [Origin, Stage[]]), signal) : undefined),
    { of: () => wanted },
  )
  const messages = $derived(found.data?.messages ?? [])
  let number = $state(0)
  const message = $derived(messages.at(number) ?? messages.at(0))
  $effect(() => {
    inputs.message = message
  })
  const json = $derived(message && readJson(new TextDecoder().decode(message.data)))
  const hasParts = $derived(
    json?.kind === 'list' ? json.items.length > 0 : json?.kind === 'object' && json.members.length > 0,
  )

  const isFirst = $derived(node !== undefined && !samples.draft.graph.edges.some(({ target }) => target === node.key))
  const trial = $derived(node && samples.trialOf(node.id))

  async function playBefore(before: FlowNode) {
    const { origins, stages } = samples.into(before)
    onplay?.(before, origins.length === 0 ? undefined : (await messagesOf(origins[0], stages)).messages[0])
  }
</script>

<!-- @component A panel with the message that arrives at it, and with the result of the node's last trial. -->
<div class="pair">
  <div class="messages">
    <section aria-label="Input">
      <header>
        <h2>Input</h2>
        {#if way.origins.length > 1}
          <select aria-label="Step" value={origin?.label} onchange={(event) => (label = event.currentTarget.value)}>
            {#each way.origins as each (each.label)}<option>{each.label}</option>{/each}
          </select>
        {:else if origin}<span class="quiet one-line">
            {way.stages.length > 0 ? 'computed ' : ''}from {origin.label}
          </span>{/if}
        {#if messages.length > 1}
          <select aria-label="Message" bind:value={number}>
            {#each messages as _, index (index)}<option value={index}>message {index + 1}</option>{/each}
          </select>
        {/if}
      </header>
      {#if json && hasParts}
        <p class="quiet" hidden={!samples.draft.canWrite}>
          {#if inputs.target}Click a field to put it into <b>{inputs.target.label()}</b>, or drag it.
          {:else}Drag a field to where you need it, or click there first and then on the field.{/if}
        </p>
        <div class="tree"><Tree {json} /></div>
      {:else if json}
        <JsonValue {json} />
      {:else if found.error}
        <ErrorNote error={found.error} />
      {:else if found.data}
        <p class="quiet">{message ? 'The message has no data.' : `No message arrives here. ${found.data.error}`}</p>
      {:else if origin}
        <p class="quiet">Loading …</p>
      {:else if !session.can('executions.data', samples.draft.flow?.environment)}
        <p class="quiet">Your roles do not let you see messages.</p>
      {:else if way.toPlay && onplay}
        {const before = $derived(way.toPlay)}
        <p class="quiet">No data yet. Play an earlier node to see its fields here.</p>
        <button type="button" class="button" onclick={() => playBefore(before)}>Play {before.id}</button>
      {:else}
        <p class="quiet">
          {isFirst
            ? 'The flow begins here, with the data of its webhook, or with none.'
            : 'No data yet. Play the flow.'}
        </p>
      {/if}
      {#if isFirst}
        <details>
          <summary>Write an example</summary>
          <Field
            label="Example as JSON"
            wrong={samples.example && !readJson(samples.example) ? 'This is not JSON yet.' : ''}
          >
            {#snippet children(field)}
              <textarea
                {...field}
                class="mono"
                rows="5"
                value={samples.example}
                oninput={(event) => (samples.example = event.currentTarget.value)}></textarea>
            {/snippet}
          </Field>
        </details>
      {/if}
    </section>
    {#if node && trial}{#key trial}<Output execution={trial} name={node.id} />{/key}{/if}
  </div>
  {@render children()}
</div>

<style>
  .pair {
    display: flex;
    flex: none;
    max-width: 100%;
  }
  .messages {
    flex: none;
    width: 280px;
    padding: 10px 14px 14px;
    border-left: 1px solid var(--line);
    background: var(--paper);
    overflow: auto;
  }
  header {
    display: flex;
    align-items: center;
    gap: 6px;
    min-height: 28px;
    margin-bottom: 4px;
  }
  select {
    min-width: 0;
    height: 24px;
    padding: 0 4px;
    font-size: 12px;
  }
  p {
    margin-bottom: 8px;
    font-size: 12px;
    overflow-wrap: anywhere;
  }
  .tree {
    margin-left: -10px;
  }
  summary {
    padding: 4px 0;
    color: var(--ink-2);
    cursor: pointer;
  }
  /* There is no room for a third column, so the messages stand above the panel. */
  @media (max-width: 1099px) {
    .pair {
      flex-direction: column;
      width: 400px;
    }
    .messages {
      width: auto;
      max-height: 34%;
      border-bottom: 1px solid var(--line);
    }
    .pair > :global(aside) {
      position: static;
      flex: 1;
      width: auto !important;
      height: auto;
      min-height: 0;
    }
  }
  /* A phone has room only for the panel and its messages. */
  @media (max-width: 760px) {
    :global(:has(> .pair) > :not(.pair, dialog)) {
      display: none !important;
    }
    .pair {
      flex: 1;
    }
    .pair > .messages {
      display: block !important;
      border-left: 0;
    }
  }
  /* A low window has no room for two parts that scroll, so only the page does. */
  @media (max-width: 760px) and (max-height: 560px) {
    :global(main > .flow:has(.pair)) {
      height: auto;
    }
    .pair > .messages,
    .pair > :global(aside),
    .pair > :global(aside > .content) {
      flex: none;
      max-height: none;
    }
  }
</style>
