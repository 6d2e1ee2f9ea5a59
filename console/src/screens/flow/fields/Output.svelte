<script lang="ts">
  import { StepState } from '../../../api/generated/tidemill/v1/execution_pb'
  import { load } from '../../../lib/data.svelte'
  import { href } from '../../../lib/route.svelte'
  import { counted } from '../../../lib/run/time-words'
  import ErrorNote from '../../../ui/ErrorNote.svelte'
  import Messages from '../Messages.svelte'
  import Request from '../Request.svelte'
  import { settledStep } from './samples'

  let { execution, name }: { execution: string; name: string } = $props()

  const step = load((signal) => settledStep(execution, 0, signal))
  let section = $state<HTMLElement>()
  // A long input may push it out of sight.
  $effect(() => {
    if (step.data) section?.scrollIntoView({ block: 'nearest' })
  })
</script>

<!-- @component The result of a node that somebody has played alone. -->
<section aria-label="Output" bind:this={section}>
  <h2>Output</h2>
  <p role="status" class={{ wrong: step.data?.error }}>
    {#if !step.data}Running …
    {:else if step.data.state === StepState.SUCCEEDED}Succeeded, with {counted(step.data.outputs, 'message')}.
    {:else if step.data.error}{step.data.error.message}
    {:else}The step has not ended.{/if}
  </p>
  <ErrorNote error={step.error} />
  {#if step.data?.output.length}<Messages title="Data" messages={step.data.output} none="" file="{name}.json" />{/if}
  {#if step.data?.request}<Request message={step.data.request} {name} />{/if}
  <p><a href={href(`executions/${execution}`)}>Open the execution</a></p>
</section>

<style>
  section {
    margin-top: 12px;
    padding-top: 12px;
    border-top: 1px solid var(--line);
  }
  p {
    margin-top: 4px;
    overflow-wrap: anywhere;
  }
  .wrong {
    color: var(--failed-ink);
  }
</style>
