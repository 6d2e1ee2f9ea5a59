<script lang="ts">
  import type { Json } from '../../lib/json/tree'
  import LongText from '../../ui/LongText.svelte'
  import JsonValue from './JsonValue.svelte'

  interface Props {
    json: Json
    depth?: number
  }
  let { json, depth = 0 }: Props = $props()

  /** Groups that somebody has opened or closed. Closed groups are not drawn: a message may have 100,000 values. */
  let opened = $state<Record<number, boolean>>({})
  const PART = 100
  let shown = $state(PART)

  const entries = $derived(
    json.kind === 'object'
      ? json.members
      : json.kind === 'list'
        ? json.items.map((item, index): [string, Json] => [String(index), item])
        : [],
  )

  function isOpen(value: Json, length: number): boolean {
    return depth === 0 && length <= 12 && size(value) <= 8
  }

  function size(value: Json): number {
    return value.kind === 'object' ? value.members.length : value.kind === 'list' ? value.items.length : 0
  }

  /** Says what a closed value has inside. */
  function summary(value: Json): string {
    if (value.kind === 'list') return value.items.length === 0 ? '[]' : `[ ${value.items.length} ]`
    if (value.kind !== 'object') return ''
    const names = value.members.slice(0, 4).map(([name]) => name)
    return value.members.length === 0 ? '{}' : `{ ${names.join(', ')}${value.members.length > 4 ? ' …' : ''} }`
  }
</script>

<!-- @component A value of a message: names on the left, values on the right, lists and objects to open. -->
{#if json.kind !== 'object' && json.kind !== 'list'}
  <span class={['value', { plain: json.kind === 'string', null: json.text === 'null' && json.kind === 'word' }]}>
    <LongText text={json.text} />
  </span>
{:else if entries.length === 0}
  <span class="value">{json.kind === 'list' ? '[]' : '{}'}</span>
{:else}
  <div class={['members', { inner: depth > 0 }]}>
    {#each entries.slice(0, shown) as [name, value], index (index)}
      {#if size(value) > 0}
        {const isShown = $derived(opened[index] ?? isOpen(value, entries.length))}
        <details class="group" open={isShown} ontoggle={(event) => (opened[index] = event.currentTarget.open)}>
          <summary>{name} <span class="closed">{summary(value)}</span></summary>
          {#if isShown}<JsonValue json={value} depth={depth + 1} />{/if}
        </details>
      {:else}
        <span class="name one-line" title={name}>{name}</span>
        <JsonValue json={value} depth={depth + 1} />
      {/if}
    {/each}
  </div>
  {#if entries.length > shown}
    <button type="button" class="button plain small" onclick={() => (shown += PART * 10)}>
      Show more of {entries.length.toLocaleString('en-US')}
    </button>
  {/if}
{/if}

<style>
  .members {
    display: grid;
    grid-template-columns: minmax(48px, max-content) 1fr;
    column-gap: 20px;
    min-width: 0;
    font: 12px/19px var(--mono);
  }
  .inner {
    padding-left: 16px;
  }
  .name {
    max-width: 140px;
    color: var(--ink-2);
  }
  .group {
    grid-column: 1 / -1;
    min-width: 0;
  }
  summary {
    margin-left: -14px;
    overflow: hidden;
    color: var(--ink-2);
    text-overflow: ellipsis;
    white-space: nowrap;
    cursor: pointer;
  }
  .closed {
    margin-left: 8px;
    color: var(--ink-3);
  }
  details[open] > summary .closed {
    display: none;
  }
  .value {
    min-width: 0;
    overflow-wrap: anywhere;
    color: var(--tide);
    white-space: pre-wrap;
  }
  .value.plain {
    color: var(--ink);
  }
  .value.null {
    color: var(--failed-ink);
    font-weight: 600;
  }
</style>
