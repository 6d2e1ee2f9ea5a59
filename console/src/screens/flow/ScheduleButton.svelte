<script lang="ts">
  import type { ListedSchedule } from '../../api/generated/tidemill/v1/schedule_pb'
  import { type ScheduleSpec, firesIn } from '../../lib/schedule/spec'
  import { scheduleWords } from '../../lib/schedule/words'
  import { moment, ms } from '../../lib/time'

  interface Props {
    /** The schedule that runs on the server: `null` if none does, `undefined` until the server has said it. */
    running: ListedSchedule | null | undefined
    /** The schedule of the draft. */
    planned: ScheduleSpec | undefined
    environment: string
    onclick: () => void
  }
  let { running, planned, environment, onclick }: Props = $props()

  const ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone
  const now = $derived(running ? scheduleWords(JSON.parse(running.schedule), ZONE) : '')
  const then = $derived(planned && firesIn(planned, environment) ? scheduleWords(planned, ZONE) : '')
</script>

<!-- @component When the flow really runs. A different schedule of the draft follows it, and is named as such. -->
<button type="button" class="button" {onclick}>
  {#if running}
    {now}
    {#if running.pausedAt}<span>paused</span>
    {:else if running.nextAt}<span>next {moment(ms(running.nextAt))}{now.endsWith(')') ? ', your time' : ''}</span>{/if}
    {#if then !== now}<span class="draft">Draft: {then || 'no schedule'}</span>{/if}
  {:else if then}
    {#if running === null}Not scheduled yet <span class="draft">Draft: {then}</span>{:else}Schedule{/if}
  {:else}
    No schedule{planned ? ` in ${environment}` : ''}
  {/if}
</button>

<style>
  button {
    flex-wrap: wrap;
    gap: 0 6px;
    height: auto;
    min-height: var(--control);
    white-space: normal;
  }
  span {
    color: var(--ink-2);
    font-weight: 400;
  }
  .draft {
    padding-left: 7px;
    border-left: 1px dashed var(--line-2);
  }
</style>
