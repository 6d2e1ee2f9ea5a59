<script lang="ts">
  import { EdgeLabel, type EdgeProps } from '@xyflow/svelte'
  import { edgeLabel } from '../../lib/graph/layout'
  import { getPicture } from './picture'

  let { id }: EdgeProps = $props()

  const picture = getPicture()
  const edge = $derived(picture.edge(id))
  const line = $derived(picture.line(id))
  const at = $derived(edge && !picture.editing ? picture.edgeAt(edge) : undefined)
  const label = $derived(edge ? edgeLabel(edge) : '')
  const count = $derived(at && at.messages > 1 ? at.messages.toLocaleString('en-US') : '')
  const problem = $derived(picture.problem(id))
  const isError = $derived(edge?.on === 'error')
  const spoken = $derived(edge ? `Edge from ${edge.source} to ${edge.target}${label && `: ${label}`}` : '')
</script>

{#if edge && line}
  {#if picture.editing}<path class="touch" d={line.path} />{/if}
  <path
    class={[
      'line',
      {
        error: isError,
        passed: at,
        live: at?.live,
        editing: picture.editing,
        selected: picture.isSelected(id),
        wrong: problem,
      },
    ]}
    d={line.path}
    marker-end={line.back ? 'url(#up)' : undefined}
  />
  {#if label || count || (picture.editing && !picture.readonly)}
    <EdgeLabel x={line.label.x} y={line.label.y} transparent>
      {#if picture.editing && label}
        <button
          type="button"
          tabindex="-1"
          class={['label', { 'on-error': isError, selected: picture.isSelected(id), wrong: problem }]}
          title={problem ?? edge.condition}
          aria-label={spoken}
          onclick={(event) => picture.select(id, event)}
        >
          {label}
        </button>
      {:else if picture.editing && !picture.readonly}
        <button
          type="button"
          tabindex="-1"
          class="label plus"
          aria-label="Add a node between {edge.source} and {edge.target}"
          title="Add a node here"
          onclick={() => picture.insert(edge)}
        >
          +
        </button>
      {:else}
        <span class={['label', { 'on-error': isError, mono: label && !isError }]} title={edge.condition || undefined}>
          {label}
          {#if count}<b>{count}</b>{/if}
        </span>
      {/if}
    </EdgeLabel>
  {/if}
{/if}

<style>
  path {
    fill: none;
  }
  .touch {
    stroke: transparent;
    stroke-width: 18;
    cursor: pointer;
  }
  .line {
    stroke: var(--line-2);
    stroke-width: 1.5;
    pointer-events: none;
  }
  .editing {
    stroke: var(--idle);
  }
  .passed {
    stroke: var(--ink-3);
    stroke-width: 1.8;
  }
  .error {
    stroke: var(--failed);
    stroke-dasharray: 3 3.5;
    stroke-width: 1.8;
  }
  .error:not(.passed, .editing) {
    opacity: 0.5;
  }
  .live {
    stroke: var(--running);
    stroke-width: 2;
    stroke-dasharray: 6 4;
    animation: move 0.6s linear infinite;
  }
  @keyframes move {
    to {
      stroke-dashoffset: -10;
    }
  }
  .line.selected {
    stroke: var(--tide);
    stroke-width: 2.5;
  }
  .label {
    display: inline-flex;
    align-items: center;
    gap: 5px;
    height: 20px;
    padding: 0 7px;
    border: 1px solid var(--line-2);
    border-radius: 10px;
    background: var(--surface);
    color: var(--ink-2);
    font: 11px/16px var(--mono);
    white-space: nowrap;
  }
  .label b {
    color: var(--ink);
    font: 600 11px/16px var(--sans);
  }
  button.label {
    cursor: pointer;
  }
  .on-error {
    border-color: var(--failed);
    color: var(--failed-ink);
    font-family: var(--sans);
  }
  .plus {
    justify-content: center;
    width: 18px;
    height: 18px;
    padding: 0;
    font: 13px/16px var(--sans);
  }
  .plus:hover {
    border-color: var(--tide);
    color: var(--tide);
  }
  .label.selected {
    outline: 2px solid var(--tide);
  }
  .label.wrong {
    border-color: var(--failed);
  }
</style>
