<script lang="ts">
  import { hiddenLines } from '../../lib/document/difference'

  let { value }: { value: unknown } = $props()

  const lines = $derived(hiddenLines(value))
</script>

<!-- @component Warns of invisible characters in a part of a document. The fields of a form cannot show them. -->
{#if lines.length > 0}
  <div role="note">
    <p>These lines contain invisible characters, so they may not do what they seem to do.</p>
    <pre>{lines.join('\n')}</pre>
  </div>
{/if}

<style>
  div {
    margin: 6px 0;
    padding: 6px 11px;
    border-radius: var(--round);
    background: var(--running-soft);
  }
  pre {
    white-space: pre-wrap;
    overflow-wrap: anywhere;
  }
</style>
