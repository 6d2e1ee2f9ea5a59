<script lang="ts">
  import { href, route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import type { Hour } from './status'

  interface Props {
    hours: Hour[] | undefined
    flow: string
  }
  let { hours = [], flow }: Props = $props()

  const HEIGHT = 16
  const FAILED_HEIGHT = 6
  const STEP = 5

  const all = $derived(hours.reduce((sum, { succeeded, failed, others }) => sum + succeeded + failed + others, 0))
  const failed = $derived(hours.reduce((sum, hour) => sum + hour.failed, 0))
  const query = $derived({ flow, from: '24h', environment: route.get('environment') })
  const most = $derived(Math.max(1, ...hours.map(({ succeeded, others }) => succeeded + others)))
  const mostFailed = $derived(Math.max(1, ...hours.map((hour) => hour.failed)))

  /** Returns the height of a bar. Even a single execution can be seen. */
  function height(count: number, of: number, full: number): number {
    return count === 0 ? 0 : Math.max(1.5, (count / of) * full)
  }
</script>

<!-- @component A flow's last day: executions above the line, failed ones below. The numbers beside it say the same. -->
{#if all === 0}
  <span class="quiet">None</span>
{:else}
  <span class="day">
    <svg width={24 * STEP} height={HEIGHT + FAILED_HEIGHT + 1} aria-hidden="true">
      <rect class="line" y={HEIGHT} width={24 * STEP - 1} height="1" />
      {#each hours as hour, index (index)}
        {const above = $derived(height(hour.succeeded + hour.others, most, HEIGHT))}
        <rect class="good" x={index * STEP} y={HEIGHT - above} width={STEP - 1} height={above} />
        <rect
          class="bad"
          x={index * STEP}
          y={HEIGHT + 1}
          width={STEP - 1}
          height={height(hour.failed, mostFailed, FAILED_HEIGHT)}
        />
      {/each}
    </svg>
    <a href={href('executions', query)} class="mono" title={counted(all, 'execution')}>
      {all.toLocaleString('en-US')}
    </a>
    {#if failed > 0}<a class="failed mono" href={href('executions', { ...query, state: 'failed' })}>
        ({failed} failed)
      </a>{/if}
  </span>
{/if}

<style>
  .day {
    display: flex;
    align-items: center;
    gap: 8px;
  }
  .line {
    fill: var(--line-2);
  }
  .good {
    fill: var(--done);
    opacity: 0.55;
  }
  .bad {
    fill: var(--failed);
  }
  a {
    color: var(--ink-2);
    text-decoration: none;
  }
  a:hover {
    text-decoration: underline;
  }
  .failed {
    color: var(--failed-ink);
  }
</style>
