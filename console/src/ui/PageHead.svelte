<script lang="ts">
  import type { Snippet } from 'svelte'

  interface Tab {
    label: string
    href: string
    current: boolean
  }
  interface Props {
    title: string
    /** The one line of facts beside the title. */
    facts?: Snippet
    /** Buttons on the right. */
    actions?: Snippet
    tabs?: Tab[]
  }
  let { title, facts, actions, tabs }: Props = $props()
</script>

<svelte:head><title>{title} · Tidemill</title></svelte:head>

<header class={{ tabbed: tabs }}>
  <div class="left">
    <div class="line">
      <h1 class="one-line">{title}</h1>
      {@render facts?.()}
    </div>
    {#if tabs}
      <nav aria-label={title}>
        {#each tabs as tab (tab.label)}
          <a href={tab.href} aria-current={tab.current ? 'page' : undefined}>{tab.label}</a>
        {/each}
      </nav>
    {/if}
  </div>
  <div class="actions">{@render actions?.()}</div>
</header>

<style>
  header {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 8px 16px;
    padding: 12px 16px;
  }
  .tabbed {
    padding: 10px 16px 0;
    border-bottom: 1px solid var(--line);
    background: var(--surface);
  }
  .left {
    flex: 1 1 auto;
    min-width: 0;
  }
  .line {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 8px;
    min-height: 30px;
  }
  h1 {
    margin-right: 4px;
  }
  nav {
    display: flex;
    flex-wrap: wrap;
    gap: 0 20px;
    margin-top: 4px;
  }
  nav a {
    padding: 5px 0 8px;
    border-bottom: 2px solid transparent;
    color: var(--ink-2);
    text-decoration: none;
  }
  nav a:hover {
    color: var(--ink);
  }
  nav a[aria-current] {
    border-color: var(--tide);
    color: var(--ink);
    font-weight: 600;
  }
  .actions {
    display: flex;
    justify-content: flex-end;
    margin-left: auto;
    flex-wrap: wrap;
    align-items: center;
    gap: 8px;
  }
  .tabbed .actions {
    margin-bottom: 8px;
  }
  @media (max-width: 600px) {
    nav {
      column-gap: 12px;
    }
  }
</style>
