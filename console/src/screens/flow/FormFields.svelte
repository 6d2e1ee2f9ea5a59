<script lang="ts">
  import { type Filled, type FormField, textOf } from '../../lib/form'
  import { readJson } from '../../lib/json/tree'
  import Field from '../../ui/Field.svelte'
  import Segments from '../../ui/Segments.svelte'

  interface Props {
    fields: FormField[]
    filled: Filled
    /** Somebody has tried to send the form, so it says what is wrong. */
    isChecked: boolean
    onchange: (name: string, text: string) => void
  }
  let { fields, filled, isChecked, onchange }: Props = $props()

  const id = $props.id()
  const CHOICES = [
    { value: 'true', label: 'Yes' },
    { value: 'false', label: 'No' },
  ]
</script>

<!-- @component The fields of a form, for the person who fills it in. -->
{#each fields as { name, type, optional, defaultJson, description }, index (name)}
  {const label = $derived(optional ? `${name} (optional)` : name)}
  {const text = $derived(filled.texts.get(name) ?? '')}
  {const usual = $derived(textOf(readJson(defaultJson)))}
  {const wrong = $derived(isChecked ? filled.wrong.get(name) : undefined)}
  {#if type === 'boolean'}
    <!-- Not a checkbox: a person who has overlooked the question must not answer it with no. -->
    <fieldset aria-describedby={wrong || description ? `${id}-${index}` : undefined}>
      <legend>{label}</legend>
      <Segments
        options={optional && usual === '' ? [...CHOICES, { value: '', label: 'Neither' }] : CHOICES}
        value={text || usual}
        onchange={(next) => onchange(name, next)}
      />
      {#if wrong || description}<p id="{id}-{index}" class={wrong ? 'wrong' : 'quiet'}>{wrong ?? description}</p>{/if}
    </fieldset>
  {:else}
    <Field {label} hint={description} {wrong}>
      {#snippet children(field)}
        {#if type === 'object' || type === 'array'}
          <textarea
            {...field}
            class="mono"
            rows="3"
            placeholder={usual || (type === 'object' ? '{ … }' : '[ … ]')}
            value={text}
            oninput={(event) => onchange(name, event.currentTarget.value)}></textarea>
        {:else}
          <input
            {...field}
            class={{ mono: type !== 'string' }}
            autocomplete="off"
            placeholder={usual}
            value={text}
            oninput={(event) => onchange(name, event.currentTarget.value)}
          />
        {/if}
      {/snippet}
    </Field>
  {/if}
{/each}

<style>
  fieldset {
    margin-bottom: 12px;
  }
  legend {
    margin-bottom: 4px;
    padding: 0;
    color: var(--ink-2);
  }
  p {
    margin-top: 4px;
    font-size: 12px;
    line-height: 17px;
  }
  .wrong {
    color: var(--failed-ink);
  }
</style>
