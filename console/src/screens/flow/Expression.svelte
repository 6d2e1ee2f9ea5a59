<script lang="ts">
  import type { Snippet } from 'svelte'
  import { flows } from '../../api/client'
  import { load } from '../../lib/data.svelte'
  import { readJson } from '../../lib/json/tree'
  import CodeEditor from './CodeEditor.svelte'
  import JsonValue from './JsonValue.svelte'
  import type { Sample } from './sample.svelte'

  interface Props {
    label: string
    hint?: string
    value: string
    onchange: (value: string) => void
    sample: Sample | undefined
    /** Chooses another message. Without it, the result names its message. */
    choice?: Snippet
    /** The node's fields as JSON: `$fields`. */
    fields?: string
    /** The result must be true or false. */
    condition?: boolean
    /** The step need not fail if the expression gives nothing. */
    mayBeEmpty?: boolean
    onundo: () => void
    onredo: () => void
  }
  let {
    label,
    hint = 'JSONata over the message',
    value,
    onchange,
    sample,
    choice,
    fields = '{}',
    condition = false,
    mayBeEmpty = false,
    onundo,
    onredo,
  }: Props = $props()

  const PAUSE = 250

  const result = load(async (signal) => {
    const [expression, message] = [value.trim(), sample?.message]
    if (expression === '' || message === undefined) return undefined
    const own = new TextEncoder().encode(fields)
    await new Promise((resolve) => setTimeout(resolve, PAUSE))
    if (signal.aborted) return undefined
    return flows.evaluateExpression({ expression, message, fields: own }, { signal })
  })
  const text = $derived(new TextDecoder().decode(result.data?.result))
  const json = $derived(readJson(text))
  const marks = $derived.by(() => {
    const { error, position } = result.data ?? {}
    if (!error || position === undefined) return []
    const from = Math.max(0, Math.min(position, value.length) - 1)
    return [{ from, to: from + 1, message: error, severity: 'error' as const }]
  })
  const wrong = $derived.by(() => {
    if (result.data?.error) return result.data.error
    if (condition && result.data && text !== 'true' && text !== 'false')
      return `A condition must give true or false. This gives ${text || 'nothing'}.`
    return ''
  })
</script>

<!-- @component An expression with its result for a real message, as the engine will compute it. -->
<section>
  <header>
    <h3>{label}</h3>
    <span class="quiet">{hint}</span>
  </header>
  <CodeEditor {label} {value} language="jsonata" {onchange} {marks} {onundo} {onredo} />
  {#if value.trim() !== '' && sample}
    <header class="result">
      <h3>Result</h3>
      {#if choice}<span class="quiet">with the input of</span> {@render choice()}{:else}<span class="quiet">
          with {sample.source}
        </span>{/if}
    </header>
    {#if wrong}
      <p class="wrong" role="status">{wrong}</p>
    {:else if json}
      <div class="value"><JsonValue {json} /></div>
    {:else if result.data}
      <p class="quiet">Nothing{condition || mayBeEmpty ? '' : ': the step would fail'}.</p>
    {/if}
  {/if}
</section>

<style>
  section {
    margin: 12px 0;
  }
  header {
    display: flex;
    align-items: baseline;
    gap: 8px;
    margin-bottom: 4px;
  }
  header span {
    font-size: 12px;
  }
  .result {
    margin-top: 12px;
  }
  .value {
    max-height: 260px;
    padding: 6px 21px;
    border: 1px solid var(--line);
    border-radius: var(--round);
    overflow: auto;
  }
  .wrong {
    padding: 7px 10px;
    border-radius: var(--round);
    background: var(--failed-soft);
    color: var(--failed-ink);
    overflow-wrap: anywhere;
  }
</style>
