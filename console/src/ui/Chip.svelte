<script lang="ts">
  import type { Snippet } from 'svelte'

  interface Props {
    children: Snippet
    /** Makes the chip a link. */
    href?: string
    /** Makes the chip a button. */
    onclick?: () => void
    /** For filters and choices: whether this one is chosen. */
    chosen?: boolean
    /** A rectangle, for numbers of steps. */
    square?: boolean
    /** A dashed border: something that is not there yet, such as an unpublished draft. */
    dashed?: boolean
    title?: string
  }
  let { children, href, onclick, chosen, square = false, dashed = false, title }: Props = $props()
</script>

{#if href !== undefined}
  <a {href} {title} class={['chip', { chosen, square, dashed }]} aria-current={chosen ? 'true' : undefined}>
    {@render children()}
  </a>
{:else if onclick}
  <button type="button" {onclick} {title} class={['chip', { chosen, square, dashed }]} aria-pressed={chosen}>
    {@render children()}
  </button>
{:else}
  <span {title} class={['chip', { square, dashed }]}>{@render children()}</span>
{/if}

<style>
  .chip {
    display: inline-flex;
    align-items: center;
    gap: 6px;
    height: 24px;
    padding: 0 10px;
    border: 1px solid var(--line-2);
    border-radius: 12px;
    background: var(--surface);
    color: var(--ink);
    font: 12px/19px var(--sans);
    text-decoration: none;
    white-space: nowrap;
  }
  a.chip,
  button.chip {
    cursor: pointer;
  }
  a.chip:hover,
  button.chip:hover {
    border-color: var(--ink-3);
  }
  .square {
    padding: 0 7px;
    border-radius: 5px;
  }
  .dashed {
    border-style: dashed;
  }
  .chosen {
    border-color: var(--tide);
    background: var(--tide-soft);
    box-shadow: inset 0 0 0 1px var(--tide);
    font-weight: 600;
  }
</style>
