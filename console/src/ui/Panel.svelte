<script lang="ts">
  import { type Snippet, onMount } from 'svelte'
  import { commands } from '../lib/commands.svelte'
  import Icon from './Icon.svelte'

  interface Props {
    title: string
    /** Small text beside the title. */
    subtitle?: string
    /** Replaces the title. */
    head?: Snippet
    children: Snippet
    footer?: Snippet
    /** Shows the button that closes the panel. `Esc` does the same. */
    onclose?: () => void
    /** In px, or `all` the width that there is. */
    width?: number | 'all'
    /** The person may only look: the fields are disabled, and there are no buttons that change something. */
    readonly?: boolean
  }
  let { title, subtitle, head, children, footer, onclose, width = 370, readonly = false }: Props = $props()

  commands(() => (onclose ? [{ title: 'Close the panel', keys: 'escape', run: onclose, hidden: true }] : []))

  // In a narrow window, the panel hides what has opened it. So it takes the focus, and gives it back.
  let aside: HTMLElement
  onMount(() => {
    const opener = document.activeElement
    if (!(opener instanceof HTMLElement) || opener.checkVisibility()) return
    aside.focus()
    return () => void requestAnimationFrame(() => document.activeElement === document.body && opener.focus())
  })
</script>

<!-- Tab reaches the content, so that the arrow keys can scroll it. -->
<aside
  bind:this={aside}
  class={['panel', { all: width === 'all' }]}
  aria-label={title}
  tabindex="-1"
  style:width={width === 'all' ? undefined : `${width}px`}
>
  <h1 class="spoken">{title}</h1>
  <header>
    {#if head}{@render head()}{:else}
      <h2 class="one-line">{title}</h2>
      {#if subtitle}<span class="quiet one-line">{subtitle}</span>{/if}
    {/if}
    {#if onclose}
      <button type="button" class="button plain small square" onclick={onclose} aria-label="Close" title="Close (Esc)">
        <Icon name="close" />
      </button>
    {/if}
  </header>
  <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
  <div class="content" tabindex={readonly ? 0 : undefined}>
    {#if readonly}<fieldset disabled>{@render children()}</fieldset>{:else}{@render children()}{/if}
  </div>
  {#if footer && !readonly}<footer>{@render footer()}</footer>{/if}
</aside>

<style>
  aside {
    display: flex;
    flex-direction: column;
    flex: none;
    max-width: 100%;
    height: 100%;
    border-left: 1px solid var(--line);
    background: var(--surface);
    outline-offset: -2px;
  }
  .all {
    border: 0;
  }
  header {
    display: flex;
    align-items: center;
    gap: 8px;
    min-height: 44px;
    padding: 10px 14px 6px;
  }
  header button {
    margin-left: auto;
  }
  .content {
    position: relative;
    flex: 1;
    min-height: 0;
    padding: 4px 14px 14px;
    overflow: auto;
  }
  footer {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 8px;
    margin: 0 14px;
    padding: 10px 0;
    border-top: 1px solid var(--line);
  }
  /* The panel has the heading of the page only while it hides the list, which has it otherwise. */
  h1 {
    display: none;
  }
  /* There is no room for both, so the panel replaces its neighbours. */
  @media (max-width: 760px) {
    :global(:has(> aside.panel:not(.all)) > :not(aside, dialog)) {
      display: none !important;
    }
    :global(:has(> .list h1)) > aside > h1 {
      display: block;
    }
    aside {
      flex: 1;
      min-width: 0;
      border: 0;
    }
  }
</style>
