<script lang="ts">
  import type { Snippet } from 'svelte'
  import { onMount } from 'svelte'
  import { noteDialogClosed } from '../lib/double-click'

  interface Props {
    title: string
    subtitle?: string
    children: Snippet
    /** The buttons. The last one does what the title says. */
    footer?: Snippet
    onclose: () => void
    /** Makes the content a form: *Enter* in a field does the same as its `type="submit"` button. */
    onsubmit?: () => void
    width?: number
  }
  let { title, subtitle, children, footer, onclose, onsubmit, width = 480 }: Props = $props()

  let dialog: HTMLDialogElement
  const id = $props.id()

  onMount(() => {
    const focused = document.activeElement
    dialog.showModal()
    return () => {
      noteDialogClosed()
      if (focused instanceof HTMLElement) focused.focus()
    }
  })

  function submit(event: SubmitEvent) {
    event.preventDefault()
    onsubmit?.()
  }

  /** Ctrl Enter plays, and confirms the question that follows. A key that is still held confirms nothing. */
  function keydown(event: KeyboardEvent) {
    if (event.key !== 'Enter' || !(event.ctrlKey || event.metaKey) || event.defaultPrevented) return
    event.preventDefault()
    if (!event.repeat) dialog.querySelector<HTMLElement>('footer [type="submit"]')?.click()
  }

  /** Closes the dialog when somebody presses the button outside of it. */
  function press(event: MouseEvent) {
    // The second press of a double click would close the dialog that the first one has opened.
    if (event.target === dialog && event.detail < 2) onclose()
  }
</script>

<!--
@component
A dialog that is open as long as it exists: `{#if open}<Dialog onclose={() => (open = false)}>…</Dialog>{/if}`. The browser
keeps the focus inside, and `Esc` closes it.
-->
<dialog
  bind:this={dialog}
  aria-labelledby={id}
  style:width="{width}px"
  onmousedown={press}
  onkeydown={keydown}
  oncancel={(event) => {
    event.preventDefault()
    onclose()
  }}
>
  <form method="dialog" onsubmit={submit} novalidate>
    <header>
      <h2 {id}>{title}</h2>
      {#if subtitle}<span class="quiet one-line">{subtitle}</span>{/if}
    </header>
    <div class="content">{@render children()}</div>
    {#if footer}<footer>{@render footer()}</footer>{/if}
  </form>
</dialog>

<style>
  dialog {
    max-width: calc(100vw - 32px);
    max-height: calc(100vh - 32px);
    padding: 0;
    border: 1px solid var(--line);
    border-radius: var(--round-dialog);
    background: var(--surface);
    color: var(--ink);
    box-shadow: var(--shadow-dialog);
    overflow: hidden;
  }
  dialog::backdrop {
    background: var(--backdrop);
  }
  form {
    display: flex;
    flex-direction: column;
    max-height: calc(100vh - 34px);
  }
  header {
    display: flex;
    align-items: baseline;
    gap: 10px;
    padding: 18px 20px 8px;
  }
  .content {
    position: relative;
    flex: 1;
    min-height: 0;
    padding: 8px 20px 18px;
    overflow: auto;
  }
  footer {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    justify-content: flex-end;
    gap: 8px;
    padding: 11px 20px;
    border-top: 1px solid var(--line);
  }
</style>
