<script lang="ts">
  import type { ConnectionCheck } from '../../api/generated/tidemill/v1/connection_pb'
  import StateIcon from '../../ui/StateIcon.svelte'
  import { resultsOf } from './results'

  let { checks }: { checks: readonly ConnectionCheck[] } = $props()
</script>

<!-- @component How far the test of a connection came, from each machine that has sent it. -->
{#each resultsOf(checks) as { machine, ok, text } (machine)}
  <p role="status" class={{ wrong: !ok }}>
    <StateIcon state={ok ? 'succeeded' : 'dead'} label="" />
    <span>
      {#if machine}<b>{machine}:</b>{' '}{/if}{text}
    </span>
  </p>
{/each}

<style>
  p {
    display: flex;
    align-items: flex-start;
    gap: 7px;
    margin-top: 8px;
    color: var(--done-ink);
  }
  p :global(svg) {
    margin-top: 2px;
  }
  .wrong {
    color: var(--failed-ink);
  }
</style>
