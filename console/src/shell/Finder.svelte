<script lang="ts">
  import { untrack } from 'svelte'
  import { flows } from '../api/client'
  import { environments } from '../api/environments.svelte'
  import { allCommands } from '../lib/commands.svelte'
  import { load } from '../lib/data.svelte'
  import { reference } from '../lib/environment'
  import { wholeId } from '../lib/id'
  import { route } from '../lib/route.svelte'
  import Dialog from '../ui/Dialog.svelte'
  import Icon from '../ui/Icon.svelte'
  import type { IconName } from '../ui/icons'
  import { session } from '../api/session.svelte'

  let { onclose }: { onclose: () => void } = $props()

  interface Found {
    id: string
    icon: IconName
    title: string
    note?: string
    run: () => void
  }

  const FLOWS_MAX = 8

  let text = $state('')
  let chosen = $state(0)
  const wanted = $derived(text.trim())
  const id = $props.id()

  const named = load(async (signal) => {
    const nameContains = wanted
    if (!session.can('flows.read')) return []
    const page = { size: FLOWS_MAX, token: '' }
    return (await flows.listFlows({ nameContains, page, environment: environments.chosen }, { signal })).flows
  })

  // The commands of the page behind this dialog.
  const actions = untrack(() => allCommands().filter(({ hidden }) => !hidden))

  const found = $derived<Found[]>([
    ...byId(wanted),
    ...(named.data ?? []).map((flow) => ({
      id: reference(flow),
      icon: 'flows' as const,
      title: flow.name,
      note: flow.description,
      run: () => route.go(`flows/${encodeURIComponent(flow.name)}`),
    })),
    ...actions
      .filter(({ title }) => title.toLowerCase().includes(wanted.toLowerCase()))
      .map(({ title, keys, run }) => ({ id: title, icon: 'right' as const, title, note: keys, run })),
    ...inExecutions(wanted),
  ])
  const current = $derived(Math.min(chosen, found.length - 1))

  /** Finds an execution by its whole id. */
  function byId(text: string): Found[] {
    if (!wholeId(text) || !session.canSomewhere('executions.read')) return []
    const run = () => route.go(`executions/${text}`)
    return [{ id: 'execution', icon: 'executions', title: 'Open this execution', run }]
  }

  /** The text may also be a part of a label or an id, the id of a request, or the code of an error. */
  function inExecutions(text: string): Found[] {
    if (text === '' || byId(text).length > 0 || !session.canSomewhere('executions.read')) return []
    const run = () => route.go('executions', { query: { q: text, environment: route.get('environment') } })
    return [{ id: 'search', icon: 'search', title: `Search executions for “${text}”`, run }]
  }

  function open(one: Found | undefined) {
    if (!one) return
    onclose()
    one.run()
  }

  function keydown(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (!step || found.length === 0) return
    event.preventDefault()
    chosen = (current + step + found.length) % found.length
  }
</script>

<Dialog title="Find" {onclose} onsubmit={() => open(found[current])} width={560}>
  <!-- svelte-ignore a11y_autofocus -->
  <input
    type="search"
    autofocus
    bind:value={text}
    oninput={() => (chosen = 0)}
    onkeydown={keydown}
    placeholder="A flow, a label, an id, an error’s code, or something to do"
    role="combobox"
    aria-label="Find"
    aria-expanded="true"
    aria-controls="{id}-found"
    aria-activedescendant={found.length > 0 ? `${id}-${current}` : undefined}
  />
  <ul id="{id}-found" role="listbox" aria-label="Found">
    {#each found as one, index (one.id)}
      <!-- svelte-ignore a11y_click_events_have_key_events -->
      <li id="{id}-{index}" role="option" aria-selected={index === current} onclick={() => open(one)}>
        <Icon name={one.icon} /><span>{one.title}</span><span class="quiet one-line">{one.note ?? ''}</span>
      </li>
    {/each}
  </ul>
</Dialog>

<style>
  input {
    width: 100%;
    height: 36px;
  }
  ul {
    height: 340px;
    margin-top: 8px;
    overflow: auto;
  }
  li {
    display: flex;
    align-items: center;
    gap: 9px;
    height: 30px;
    padding: 0 9px;
    border-radius: var(--round);
    white-space: nowrap;
    cursor: pointer;
  }
  li:hover {
    background: var(--paper);
  }
  li[aria-selected='true'] {
    background: var(--tide-soft);
  }
</style>
