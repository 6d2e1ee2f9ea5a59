<script lang="ts">
  import type { Snippet } from 'svelte'

  let { children }: { children: Snippet<[typeof import('./on-demand')]> } = $props()
</script>

<!-- @component Loads the parts in `on-demand.ts`, and passes them to its content. -->
{#await import('./on-demand') then parts}
  {@render children(parts)}
{:catch}
  <p role="alert">A part of the console could not be loaded. Load the page again.</p>
{/await}
