<script lang="ts">
  import { Handle, type NodeProps, Position } from '@xyflow/svelte'
  import { LOOKS } from '../../ui/state'
  import StateIcon from '../../ui/StateIcon.svelte'
  import { signOfNode } from './component-sign'
  import { getPicture } from './picture'

  let { id }: NodeProps = $props()

  const picture = getPicture()
  const node = $derived(picture.node(id))
  const view = $derived(node && !picture.editing ? picture.nodeView(node) : undefined)
  const problem = $derived(picture.problem(id))
  const note = $derived(node && picture.editing ? picture.note(node) : undefined)
  const colour = $derived(view && view.state !== 'none' ? LOOKS[view.state].colour : 'none')
  const isIdle = $derived(!view || view.state === 'none')
  const fact = $derived(
    view?.fact ||
      (!isIdle
        ? ''
        : node?.joinsAll
          ? 'joins all'
          : node?.signal
            ? 'needs signal'
            : node?.waits
              ? 'needs answer'
              : node?.isLoop
                ? 'for each'
                : ''),
  )
  const does = $derived.by(() => {
    if (node?.calls) return `calls ${node.calls}${node.isLoop ? ' for each item' : ''}`
    if (node?.waits && isIdle) return node.signal ? `needs the signal ${node.signal}` : 'needs an answer'
    return node?.summary ?? ''
  })
  const title = $derived(node?.id || 'no id')
  const spoken = $derived(
    [title, does, view?.words, problem && `problem: ${problem}`, note?.text].filter(Boolean).join(', '),
  )
</script>

{#if node}
  <div class={['node', colour, { selected: picture.isSelected(id), wrong: problem, loop: node.isLoop }]}>
    <svg class="sign" width="16" height="16" viewBox="0 0 24 24" aria-hidden="true">
      <path d={signOfNode(node.component, node.isLoop, node.waits)} />
    </svg>
    <span class="head">
      <!-- Only the name is in the button, because people say the text of a button to a voice control. -->
      <button
        type="button"
        class="name one-line"
        data-node={id}
        tabindex={picture.isStop(id) ? 0 : -1}
        aria-label={spoken}
        aria-current={picture.isSelected(id) ? 'true' : undefined}
        title={problem ?? (node.name || does || undefined)}
        onclick={(event) => picture.select(id, event)}
      >
        {title}
      </button>
      {#if view?.progress}<span class="fact">{view.progress}</span>{/if}
      {#if view}<StateIcon state={view.state} label="" />{/if}
    </span>
    <span class="function one-line">
      {#if node.calls}{node.calls}{:else if node.summary && ['http', 'transform', 'python'].includes(node.component)}{node.summary}{:else}{node.component}{node.function &&
          `.${node.function}`}
        {node.summary}{/if}
    </span>
    {#if note}<span class={['fact', { failure: note.wrong }]}>{note.text}</span>
    {:else if fact}<span class={['fact', { failure: view?.isFailure }]}>{fact}</span>{/if}
    {#if view}
      <span class="bar">
        {#each view.parts as part, index (index)}
          <span
            class={['part', part.colour, part.style, { split: part.isSplit }]}
            style:flex-grow={part.steps}
            style:--width="{100 / part.steps}%"
          ></span>
        {/each}
      </span>
    {/if}
  </div>
  {#if picture.editing && !picture.readonly}
    <Handle type="target" position={Position.Top} />
    <Handle type="source" position={Position.Bottom} />
  {/if}
{/if}

<style>
  .node {
    position: relative;
    display: grid;
    grid-template: 17px 15px / 27px 1fr auto;
    align-content: center;
    width: 218px;
    height: 50px;
    padding: 1px 9px 3px 8px;
    border: 1px solid var(--line-2);
    border-radius: var(--round-node);
    background: var(--surface);
    color: var(--ink);
    box-shadow: var(--shadow);
    text-align: left;
    overflow: hidden;
    /* A change inside never moves anything outside, which saves a third of the time for each frame of a replay. */
    contain: strict;
  }
  .sign {
    grid-row: 1 / 3;
    align-self: center;
    margin-left: 3px;
    fill: none;
    stroke: var(--ink-2);
    stroke-width: 1.9;
    stroke-linecap: round;
    stroke-linejoin: round;
  }
  /* A pile of cards: one for each item. */
  .loop {
    box-shadow:
      4px 4px 0 -1px var(--surface),
      4px 4px 0 0 var(--line-2),
      8px 8px 0 -1px var(--surface),
      8px 8px 0 0 var(--line-2);
  }
  .head {
    display: flex;
    grid-column: 2 / 4;
    align-items: center;
    gap: 5px;
    min-width: 0;
  }
  .name {
    flex: 1;
    padding: 0;
    border: 0;
    outline: 0;
    background: none;
    color: inherit;
    font: 600 13px/17px var(--sans);
    text-align: inherit;
    cursor: pointer;
  }
  /* The whole card takes the clicks of its button. */
  .name::after {
    content: '';
    position: absolute;
    inset: 0;
    z-index: 1;
  }
  .function {
    grid-column: 2;
    color: var(--ink-2);
    font: 11px/15px var(--mono);
  }
  .fact {
    grid-column: 3;
    grid-row: 2;
    padding-left: 5px;
    color: var(--ink-2);
    font: 11px/15px var(--mono);
    white-space: nowrap;
  }
  .failure {
    color: var(--failed-ink);
  }
  .bar {
    position: absolute;
    inset: auto 0 0;
    display: flex;
    height: 4px;
  }
  .part {
    flex: 1 1 0;
    background: var(--colour);
  }
  /* A line behind each step. */
  .split::after {
    content: '';
    display: block;
    height: 100%;
    background: linear-gradient(to left, var(--surface) 1px, transparent 1px) 0 0 / var(--width) 100%;
  }
  .part.running {
    --colour: var(--running);
  }
  .part.done {
    --colour: var(--done);
  }
  .part.failed {
    --colour: var(--failed);
  }
  .part.idle {
    --colour: var(--idle);
  }
  .hatched {
    background: repeating-linear-gradient(120deg, var(--colour) 0 2px, transparent 2px 5px);
  }
  .breathing {
    animation: breathe 1.4s ease-in-out infinite alternate;
  }
  @keyframes breathe {
    to {
      opacity: 0.45;
    }
  }

  .node.running {
    border-color: color-mix(in srgb, var(--running) 70%, var(--surface));
    background: var(--running-soft);
  }
  .node.done {
    border-color: color-mix(in srgb, var(--done) 70%, var(--surface));
    background: var(--done-soft);
  }
  .node.failed {
    border-color: color-mix(in srgb, var(--failed) 70%, var(--surface));
    background: var(--failed-soft);
  }
  .node.idle {
    background: var(--idle-soft);
  }
  .node.running .sign {
    stroke: var(--running-ink);
  }
  .node.done .sign {
    stroke: var(--done-ink);
  }
  .node.failed .sign {
    stroke: var(--failed-ink);
  }

  /* A problem of the document: a red corner. */
  .wrong::after {
    content: '';
    position: absolute;
    inset: 0 0 auto auto;
    border: 7px solid;
    border-color: var(--failed) var(--failed) transparent transparent;
  }
  .selected,
  .node:has(:focus-visible) {
    outline: 2px solid var(--tide);
    outline-offset: 1px;
  }
</style>
