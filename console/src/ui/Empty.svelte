<script lang="ts">
  import type { Snippet } from 'svelte'

  interface Props {
    /** Says why the list is empty, such as `No failed execution in the last hour.` */
    text: string
    /** A button or a link for the next thing to do. */
    children?: Snippet
  }
  let { text, children }: Props = $props()
</script>

<div class="empty">
  <p>{text}</p>
  {@render children?.()}
</div>

<style>
  .empty {
    display: flex;
    flex-direction: column;
    align-items: center;
    gap: 12px;
    padding: 48px 16px;
    color: var(--ink-2);
    text-align: center;
  }
  p {
    max-width: 620px;
  }
</style>
