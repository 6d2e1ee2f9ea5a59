<script lang="ts">
  import { type Snippet, onMount } from 'svelte'
  import { noteDialogClosed } from '../lib/double-click'

  let { label, children, onclose }: { label: string; children: Snippet; onclose: () => void } = $props()

  let dialog: HTMLDialogElement
  onMount(() => {
    const focused = document.activeElement
    dialog.showModal()
    dialog.querySelector('input')?.focus()
    return () => {
      noteDialogClosed()
      if (focused instanceof HTMLElement) focused.focus()
    }
  })
</script>

<!-- @component Shows the `Panel` of another page above this one. -->
<dialog
  bind:this={dialog}
  aria-label={label}
  oncancel={(event) => {
    event.preventDefault()
    onclose()
  }}
>
  <!-- *Enter* must not submit the form of a dialog around this one. -->
  <form
    novalidate
    onsubmit={(event) => {
      event.preventDefault()
      event.stopPropagation()
    }}
  >
    {@render children()}
  </form>
</dialog>

<style>
  dialog {
    max-width: 100vw;
    height: 100%;
    max-height: none;
    margin: 0 0 0 auto;
    padding: 0;
    border: 0;
    color: var(--ink);
    box-shadow: var(--shadow-dialog);
  }
  form {
    display: flex;
    height: 100%;
  }
  dialog::backdrop {
    background: var(--backdrop);
  }
</style>
