<script lang="ts">
  import { type Place, pathOf } from '../../../lib/expression/path'
  import type { Json } from '../../../lib/json/tree'
  import Icon from '../../../ui/Icon.svelte'
  import { getInputs } from './inputs.svelte'
  import Tree from './Tree.svelte'

  let { json, place = [] }: { json: Json; place?: Place } = $props()

  const PART = 50
  const TEXT_MAX = 80
  const inputs = getInputs()
  let shown = $state(PART)
  /** Groups that somebody has opened or closed. Closed groups are not drawn: a message may have 100,000 values. */
  let opened = $state<Record<number, boolean>>({})

  const sizeOf = (one: Json) => (one.kind === 'object' ? one.members : one.kind === 'list' ? one.items : []).length
  const entries = $derived.by((): [string | number, Json][] => {
    if (json.kind === 'list') return json.items.slice(0, shown).map((item, index) => [index, item])
    return json.kind === 'object' ? json.members.slice(0, shown) : []
  })

  function summary(value: Json): string {
    if (value.kind === 'list') return `list of ${value.items.length.toLocaleString('en-US')}`
    if (value.kind === 'object') return value.members.length === 0 ? '{}' : ''
    return value.kind === 'string' ? `"${value.text.slice(0, TEXT_MAX)}"` : value.text
  }
</script>

<!-- @component The values of a message. A click or a drag puts one into a field. -->
<ul class={{ inner: place.length > 0 }}>
  {#each entries as [name, value], index (index)}
    {const picked = $derived({ place: [...place, name], json: value })}
    {const path = $derived(pathOf(picked.place))}
    {const isOpen = $derived(opened[index] ?? (place.length < 3 && index < (json.kind === 'list' ? 1 : 12)))}
    <li>
      <div>
        {#if sizeOf(value) > 0}
          <button
            type="button"
            class="fold"
            aria-label="Show the parts of {path}"
            aria-expanded={isOpen}
            onclick={() => (opened[index] = !isOpen)}
          >
            <Icon name={isOpen ? 'down' : 'right'} size={12} />
          </button>
        {/if}
        <button
          type="button"
          class="pick one-line"
          title={path}
          tabindex="0"
          data-pick
          draggable="true"
          onclick={() => inputs.target?.take(picked)}
          ondragstart={(event) => {
            inputs.dragged = picked
            event.dataTransfer?.setData('text/plain', path)
          }}
          ondragend={() => (inputs.dragged = undefined)}
        >
          <b>{typeof name === 'number' ? `item ${name + 1}` : name}</b>
          {summary(value)}
        </button>
      </div>
      {#if isOpen && sizeOf(value) > 0}<Tree json={value} place={picked.place} />{/if}
    </li>
  {/each}
</ul>
{#if sizeOf(json) > shown}
  <button type="button" class="button plain small" onclick={() => (shown += PART * 10)}>Show more</button>
{/if}

<style>
  .inner {
    padding-left: 12px;
  }
  div {
    display: flex;
    padding-left: 24px;
  }
  div button {
    height: 24px;
    padding: 0 4px;
    border: 0;
    border-radius: 4px;
    background: none;
    color: var(--ink-2);
    font: 12px/24px var(--mono);
    text-align: left;
    cursor: pointer;
  }
  div button:hover {
    background: var(--tide-soft);
  }
  .fold {
    flex: 0 0 24px;
    margin-left: -24px;
  }
  .pick {
    flex: 1;
  }
  b {
    color: var(--tide);
    font-weight: 400;
  }
</style>
