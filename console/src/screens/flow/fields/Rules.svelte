<script lang="ts">
  import { type Picked, type Place, pathOf } from '../../../lib/expression/path'
  import { BLANK, type Rule, type Rules, TESTS, hasValue, writeMismatches } from '../../../lib/expression/rules'
  import { typedText } from '../../../lib/expression/template'
  import Icon from '../../../ui/Icon.svelte'
  import { evaluate } from './evaluate'
  import { getInputs } from './inputs.svelte'

  interface Props {
    label: string
    rules: Rules
    /** `picked` is set if the change has put a field of the message in. */
    onchange: (rules: Rules, picked?: Picked) => void
    /** Returns the place that a rule names, for a place in the message. */
    inner?: (place: Place) => Place
    /** The list whose items the rules test. Empty for the message itself. */
    list?: string
    isMain?: boolean
  }
  let { label, rules, onchange, inner = (place) => place, list = '', isMain }: Props = $props()

  const { rows } = $derived(rules)
  const checked = evaluate(() => writeMismatches(list, rows))
  const mismatches = $derived(JSON.parse(checked.data?.text || '[]') as number[])
  /** The row that gets the next field. */
  let current = 0
  /** The value that was taken from the message. People who click it want to type another one. */
  let suggested: string | undefined

  function change(index: number, rule: Partial<Rule>, picked?: Picked) {
    onchange({ ...rules, rows: rows.toSpliced(index, 1, { ...(rows[index] ?? BLANK), ...rule }) }, picked)
  }

  function take(picked: Picked) {
    const { json } = picked
    const blank = rows.findIndex(({ field }) => field === '')
    const index = blank >= 0 ? blank : Math.min(current, rows.length)
    const path = pathOf(inner(picked.place))
    if (json.kind === 'list' || json.kind === 'object') return change(index, { field: path, test: 'exists' }, picked)
    // Many APIs send amounts as texts, and JSONata does not compare those with numbers.
    const isAmount = json.kind === 'string' && /^-?(0|[1-9]\d*)\.\d+$/.test(json.text)
    const value = rows[index]?.value || (json.kind === 'string' && !isAmount ? typedText(json.text) : json.text)
    if (!rows[index]?.value) suggested = value
    change(index, { field: isAmount ? `$number(${path})` : path, value }, picked)
  }
  const accepts = getInputs().accepts({
    label: () => label,
    take,
    get isMain() {
      return isMain
    },
  })
</script>

<!-- @component A condition as rows of field, test and value. -->
<fieldset {@attach accepts}>
  <legend>{label}</legend>
  {#each rows as { field, test, value }, index (index)}
    {const number = $derived(rows.length > 1 ? ` ${index + 1}` : '')}
    {#if index > 0}
      <select
        class="join"
        aria-label="How the conditions are joined"
        value={rules.join}
        onchange={(event) => onchange({ rows, join: event.currentTarget.value === 'or' ? 'or' : 'and' })}
      >
        <option>and</option>
        <option>or</option>
      </select>
    {/if}
    <div class="row" onfocusin={() => (current = index)}>
      <input
        class="mono"
        aria-label="Field{number}"
        placeholder="Field"
        value={field}
        oninput={(event) => change(index, { field: event.currentTarget.value })}
      />
      <select
        aria-label="Test{number}"
        value={test}
        onchange={(event) => change(index, { test: event.currentTarget.value })}
      >
        {#each TESTS.keys() as each (each)}<option>{each}</option>{/each}
      </select>
      <input
        class="mono"
        aria-label="Value{number}"
        placeholder="Value"
        disabled={!hasValue(test)}
        value={hasValue(test) ? value : ''}
        onclick={(event) => {
          if (value === suggested) event.currentTarget.select()
          suggested = undefined
        }}
        oninput={(event) => change(index, { value: event.currentTarget.value })}
      />
      <button
        type="button"
        class="button plain small square"
        data-removes
        aria-label="Remove the condition{number}"
        onclick={() => onchange({ ...rules, rows: rows.toSpliced(index, 1) })}
      >
        <Icon name="close" size={14} />
      </button>
    </div>
    {#if mismatches.includes(index)}
      <p role="alert">
        In this message, {field} is a text, so it never equals {value}. Type "{value}" with the quotes.
      </p>
    {/if}
  {/each}
  <button type="button" class="button small add" onclick={() => change(rows.length, {})}>
    <Icon name="plus" size={14} /> Add a condition
  </button>
</fieldset>

<style>
  fieldset {
    margin-bottom: 12px;
  }
  legend {
    padding: 0;
    color: var(--ink-2);
  }
  .row {
    display: grid;
    grid-template-columns: minmax(0, 4fr) auto minmax(0, 3fr) 24px;
    align-items: center;
    gap: 4px;
    margin-top: 4px;
  }
  p {
    color: var(--failed-ink);
    overflow-wrap: anywhere;
  }
  select {
    padding: 0 4px;
  }
  .join,
  .add {
    height: var(--control-small);
    margin-top: 6px;
  }
</style>
