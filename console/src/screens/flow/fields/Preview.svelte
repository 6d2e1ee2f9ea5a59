<script lang="ts">
  import { canPreview, expressionFor } from '../../../lib/expression/template'
  import { readJson } from '../../../lib/json/tree'
  import JsonValue from '../JsonValue.svelte'
  import { evaluate } from './evaluate'

  let { value }: { value: unknown } = $props()

  const expression = $derived(canPreview(value) ? expressionFor(value) : '')
  const result = evaluate(() => expression)
  const json = $derived(readJson(result.data?.text ?? ''))
</script>

<!-- @component The result of a value with `{% … %}`, for the message beside the panel. -->
{#if result.data}
  <div class={{ wrong: !json }}>
    <span class="quiet">Result</span>
    <output aria-live="off">
      {#if json}<JsonValue {json} />{:else}{result.data.error || 'Nothing: this message has no such field.'}{/if}
    </output>
  </div>
{/if}

<style>
  div {
    display: flex;
    gap: 8px;
    font-size: 12px;
  }
  output {
    flex: 1;
    min-width: 0;
    overflow-wrap: anywhere;
  }
  output:has(:global(details)) {
    padding-left: 14px;
  }
  .wrong {
    color: var(--failed-ink);
  }
</style>
