<script lang="ts">
  import { environments } from '../api/environments.svelte'
  import { DEFAULT } from '../lib/environment'
  import { route } from '../lib/route.svelte'

  interface Props {
    /** By default, the environment in the address. */
    value?: string
    /** By default, the address gets the environment, and loses the filters that name a flow of the last one. */
    onchange?: (environment: string) => void
  }
  let { value, onchange = choose }: Props = $props()

  const chosen = $derived(value ?? environments.chosen)
  const names = $derived([...new Set([...environments.names, chosen])])

  function choose(name: string) {
    route.set({ environment: name === environments.home ? undefined : name, flow: undefined, cause: undefined })
  }
</script>

<!-- @component Shows and changes the environment of a page. People with one environment do not see it. -->
{#if names.length > 1}
  <select
    aria-label="Environment"
    title="Environment"
    class={{ other: chosen !== DEFAULT }}
    value={chosen}
    onchange={(event) => onchange(event.currentTarget.value)}
  >
    {#each names as name (name)}<option value={name}>{name}</option>{/each}
  </select>
{/if}

<style>
  select {
    flex: none;
    max-width: 160px;
  }
  select.other {
    border-color: var(--tide);
    background: var(--tide-soft);
    font-weight: 600;
  }
</style>
