<script lang="ts">
  import type { Snippet } from 'svelte'
  import { expressionOf, valueOf } from '../../lib/document/call-edit'
  import Expression from './Expression.svelte'
  import JsonField from './JsonField.svelte'
  import type { Sample } from './sample.svelte'

  interface Props {
    label: string
    hint: string
    /** Any value of the document; `undefined` if it is missing. */
    value: unknown
    onchange: (value: unknown) => void
    sample?: Sample
    /** Chooses another message. */
    choice?: Snippet
    onundo: () => void
    onredo: () => void
  }
  let { label, hint, value, onchange, sample, choice, onundo, onredo }: Props = $props()

  const expression = $derived(value === undefined ? '' : expressionOf(value))
</script>

<!-- @component A value with `{% … %}`. A single expression is edited without its braces, and anything else as JSON. -->
{#if expression === undefined}
  <JsonField {label} {hint} {value} {onchange} {onundo} {onredo} />
{:else}
  <Expression
    {label}
    {hint}
    value={expression}
    onchange={(next) => onchange(next === '' ? undefined : valueOf(next))}
    {sample}
    {choice}
    mayBeEmpty
    {onundo}
    {onredo}
  />
{/if}
