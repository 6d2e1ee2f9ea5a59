<script lang="ts">
  import { changeValue, removeValue } from '../../lib/document/edit'
  import { isObject } from '../../lib/graph/graph'
  import Field from '../../ui/Field.svelte'
  import type { Draft } from './draft.svelte'

  interface Props {
    draft: Draft
    /** The flow's `concurrency`. */
    value: unknown
    problem: (pointer: string) => string | undefined
  }
  let { draft, value, problem }: Props = $props()

  // `concurrency: 5` is short for `{max: 5}`.
  const limit = $derived(isObject(value) ? value : { max: value })

  function turn(isOn: boolean) {
    draft.change(isOn ? changeValue(draft.text, ['concurrency'], { max: 1 }) : removeValue(draft.text, ['concurrency']))
  }
  function change(key: string, member: unknown) {
    const members = Object.entries({ ...limit, [key]: member }).filter(([, each]) => each !== undefined)
    draft.change(changeValue(draft.text, ['concurrency'], Object.fromEntries(members)), `concurrency ${key}`)
  }
</script>

<!-- @component `concurrency` of a flow. -->
<label class="check">
  <input type="checkbox" checked={value !== undefined} onchange={(event) => turn(event.currentTarget.checked)} />
  Limit how many executions run at once
</label>
{#if value !== undefined}
  <div class="two">
    <Field label="Key" hint={'Such as {% customer.id %}'} wrong={problem('/concurrency/key')}>
      {#snippet children(field)}
        <input
          {...field}
          class="mono"
          placeholder="the same for all"
          value={limit.key ?? ''}
          oninput={(event) => change('key', event.currentTarget.value || undefined)}
        />
      {/snippet}
    </Field>
    <Field
      label="Executions at once"
      hint="For each key"
      wrong={problem('/concurrency/max') ?? problem('/concurrency')}
    >
      {#snippet children(field)}
        <input
          {...field}
          type="number"
          min="1"
          placeholder="1"
          value={limit.max ?? ''}
          oninput={({ currentTarget: { value: next } }) => change('max', next === '' ? undefined : Number(next))}
        />
      {/snippet}
    </Field>
  </div>
  <Field label="If a new one cannot run at once" wrong={problem('/concurrency/overlap')}>
    {#snippet children(field)}
      <select
        {...field}
        value={limit.overlap ?? 'queue'}
        onchange={({ currentTarget: { value: next } }) => change('overlap', next === 'queue' ? undefined : next)}
      >
        <option value="queue">It waits behind all others</option>
        <option value="queueOne">It waits, and cancels the others that wait</option>
        <option value="cancelPrevious">It also cancels the oldest one that runs</option>
      </select>
    {/snippet}
  </Field>
{/if}

<style>
  .two {
    display: grid;
    grid-template-columns: minmax(0, 1fr) minmax(0, 1fr);
    column-gap: 16px;
    margin-top: 12px;
  }
</style>
