<script lang="ts" generics="Value extends string">
  interface Props {
    /** Read by screen readers. Not needed inside of a `<fieldset>` with a legend. */
    label?: string
    options: { value: Value; label: string }[]
    value: Value
    onchange?: (value: Value) => void
  }
  let { label, options, value = $bindable(), onchange }: Props = $props()

  const name = $props.id()
</script>

<div class="segments" role="radiogroup" aria-label={label}>
  {#each options as option (option.value)}
    <label class={{ chosen: option.value === value }}>
      <input type="radio" {name} value={option.value} bind:group={value} onchange={() => onchange?.(option.value)} />
      {option.label}
    </label>
  {/each}
</div>

<style>
  .segments {
    display: inline-flex;
    flex-wrap: wrap;
    align-self: flex-start;
    border: 1px solid var(--line-2);
    border-radius: var(--round);
    background: var(--surface);
  }
  label {
    position: relative;
    display: flex;
    align-items: center;
    height: calc(var(--control) - 2px);
    padding: 0 12px;
    border-left: 1px solid var(--line);
    white-space: nowrap;
    cursor: pointer;
  }
  label:first-child {
    border-left: 0;
    border-radius: 5px 0 0 5px;
  }
  label:last-child {
    border-radius: 0 5px 5px 0;
  }
  label:hover {
    background: var(--paper);
  }
  .chosen {
    background: var(--tide-soft);
    font-weight: 600;
  }
  label:has(:disabled) {
    color: var(--ink-3);
    pointer-events: none;
  }
  .chosen:has(:disabled) {
    background: var(--idle-soft);
  }
  label:has(:focus-visible) {
    z-index: 1;
    outline: 2px solid var(--tide);
    outline-offset: 0;
  }
  input {
    position: absolute;
    inset: 0;
    margin: 0;
    opacity: 0;
    cursor: pointer;
  }
</style>
