<script lang="ts">
  import type { Snippet } from 'svelte'
  import type { ApiError } from '../api/error'
  import { withLabels } from '../api/field-words'

  /** Attributes that connect an `<input>` with its label and its error. */
  interface FieldAttributes {
    id: string
    'aria-invalid': 'true' | undefined
    'aria-describedby': string | undefined
  }
  interface Props {
    label: string
    children: Snippet<[FieldAttributes]>
    /** The error of the last request, which may concern this field. */
    error?: ApiError
    /** The server's name for the field: a JSON pointer, or a name such as `flow`. */
    pointer?: string
    /** A mistake that the console has found without the server. */
    wrong?: string
    hint?: string
    /** The label stands beside the field. */
    beside?: boolean
  }
  let { label, children, error, pointer, wrong, hint, beside = false }: Props = $props()

  const id = $props.id()
  const mistake = $derived(wrong || (pointer !== undefined ? error?.at(pointer) : undefined))
  const described = $derived(mistake ? `${id}-wrong` : hint ? `${id}-hint` : undefined)
</script>

<div class={['field', { beside }]}>
  <label for={id}>{label}</label>
  <div class="control">
    {@render children({ id, 'aria-invalid': mistake ? 'true' : undefined, 'aria-describedby': described })}
    {#if mistake}
      <p class="wrong" id="{id}-wrong">{withLabels(mistake)}</p>
    {:else if hint}
      <p class="quiet" id="{id}-hint">{hint}</p>
    {/if}
  </div>
</div>

<style>
  .field {
    display: flex;
    flex-direction: column;
    gap: 4px;
    margin-bottom: 12px;
  }
  .beside {
    flex-direction: row;
  }
  .beside label {
    width: 84px;
    line-height: var(--control);
  }
  label {
    flex: none;
    color: var(--ink-2);
  }
  .control {
    display: flex;
    flex-direction: column;
    flex: 1;
    gap: 4px;
    min-width: 0;
  }
  p {
    font-size: 12px;
    line-height: 17px;
  }
  .wrong {
    color: var(--failed-ink);
  }
</style>
