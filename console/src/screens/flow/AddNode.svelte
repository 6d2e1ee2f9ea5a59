<script lang="ts">
  import type { ServedFunction } from '../../api/generated/tidemill/v1/worker_pb'
  import Dialog from '../../ui/Dialog.svelte'
  import { type Choice, findChoices, nodeOf } from './choices'
  import { signOf, signOfNode } from './component-sign'

  interface Props {
    /** The functions of workers. Missing until the server has answered. */
    functions: ServedFunction[] | undefined
    /** The node's place in words, such as `after price`. */
    place: string
    /** An edge will lead to the node, and it can still get a condition. */
    hasEdge: boolean
    onadd: (result: Choice['result']) => void
    onclose: () => void
  }
  let { functions, place, hasEdge, onadd, onclose }: Props = $props()

  let wanted = $state('')
  let current = $state(0)
  let list = $state<HTMLElement>()

  const found = $derived(findChoices(wanted, functions ?? []).filter(({ result }) => hasEdge || result !== 'condition'))
  /** A function that nobody serves yet may be written, too. */
  const own = $derived(
    /^[^\s.]+\.[^\s.]+$/.test(wanted.trim()) && !found.some(({ name, title }) => (name ?? title) === wanted.trim()),
  )

  function add(result: Choice['result']) {
    onadd(result)
    // After *If*, the dialog stays for the node behind the condition.
    ;[wanted, current] = ['', 0]
    input?.focus()
  }
  let input = $state<HTMLElement>()

  function choose() {
    if (found[current]) add(found[current].result)
    else if (own) add(nodeOf(wanted.trim()))
  }

  function keydown(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (!step) return
    event.preventDefault()
    current = Math.max(0, Math.min(found.length - 1, current + step))
    list?.children[current]?.scrollIntoView({ block: 'nearest' })
  }

  function sign({ result }: Choice): string {
    if (typeof result === 'string') return signOf({ condition: 'branch', schedule: 'timer', settings: 'web' }[result])
    return signOfNode(result.componentId, result.fields?.each !== undefined, result.waitFor !== undefined)
  }
</script>

<Dialog title="Add a node" subtitle={place} width={460} {onclose} onsubmit={choose}>
  <!-- svelte-ignore a11y_autofocus -->
  <input
    type="search"
    autofocus
    placeholder="What should it do?"
    aria-label="Find a function"
    role="combobox"
    aria-expanded="true"
    aria-controls="functions"
    aria-activedescendant={found[current] && `function-${current}`}
    bind:this={input}
    bind:value={wanted}
    oninput={() => (current = 0)}
    onkeydown={keydown}
  />
  <ul id="functions" role="listbox" aria-label="Functions" bind:this={list}>
    {#each found as each, index (each.title)}
      <!-- svelte-ignore a11y_click_events_have_key_events -->
      <li
        id="function-{index}"
        role="option"
        aria-selected={index === current}
        class={{ current: index === current }}
        onclick={() => add(each.result)}
      >
        <svg width="16" height="16" viewBox="0 0 24 24" aria-hidden="true"><path d={sign(each)} /></svg>
        <span class="words">
          <b class="one-line">{each.title}</b>
          <span class="quiet one-line">{each.does}</span>
        </span>
        {#if each.name}<code class="quiet">{each.name}</code>{/if}
        {#if each.hasNoWorker}<span class="missing">no worker</span>{/if}
      </li>
    {/each}
  </ul>
  {#if own}
    <p>
      <button type="button" class="button small" onclick={() => add(nodeOf(wanted.trim()))}>Use {wanted.trim()}</button>
      No worker serves it yet.
    </p>
  {:else if !functions}
    <p class="quiet">Loading the functions of workers …</p>
  {:else if found.length === 0}
    <p class="quiet">
      Nothing found. For another product, use an
      <button type="button" class="button small" onclick={() => add(nodeOf('http.request'))}>HTTP request</button>
      Write COMPONENT.FUNCTION for a function that no worker serves yet.
    </p>
  {/if}
</Dialog>

<style>
  input {
    width: 100%;
  }
  ul {
    height: min(440px, 55vh);
    margin: 8px 0;
    overflow: auto;
  }
  li {
    display: flex;
    align-items: center;
    gap: 9px;
    padding: 4px 8px;
    border-radius: 4px;
    cursor: pointer;
  }
  li:hover {
    background: var(--paper);
  }
  .current {
    background: var(--tide-soft);
  }
  svg {
    fill: none;
    stroke: var(--ink-2);
    stroke-width: 1.9;
    stroke-linecap: round;
    stroke-linejoin: round;
  }
  .words {
    display: grid;
    flex: 1;
    min-width: 0;
  }
  .words .quiet,
  code {
    font-size: 12px;
  }
  .missing {
    color: var(--running-ink);
    font-size: 12px;
  }
</style>
