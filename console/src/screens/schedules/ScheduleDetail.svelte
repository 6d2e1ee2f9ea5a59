<script lang="ts">
  import { timestampFromMs } from '@bufbuild/protobuf/wkt'
  import { schedules } from '../../api/client'
  import { type Backfill, BackfillState, OccurrenceOutcome } from '../../api/generated/tidemill/v1/schedule_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { href } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import { shellWord } from '../../lib/shell'
  import { ms } from '../../lib/time'
  import Copy from '../../ui/Copy.svelte'
  import Data from '../../ui/Data.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Panel from '../../ui/Panel.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import type { State } from '../../ui/state'
  import Time from '../../ui/Time.svelte'

  interface Props {
    /** Id of the flow. */
    flow: string
    name: string
    environment: string
    isPaused: boolean
    onchange: () => void
    onclose: () => void
  }
  let { flow, name, environment, isPaused, onchange, onclose }: Props = $props()

  const DAY = 86_400_000
  /** The server lists at most this many occurrences at once. */
  const ROWS = 1000
  const SHOWN = 100

  const ledger = load(
    async (signal) => {
      const from = timestampFromMs(Date.now() - DAY)
      const all = []
      let pageToken = ''
      do {
        const page = await schedules.listOccurrences(
          { flow, from, pageSize: ROWS, pageToken, newestFirst: true },
          { signal },
        )
        all.push(...page.occurrences)
        pageToken = page.nextToken
      } while (pageToken && all.length < 10 * ROWS)
      return all
    },
    { every: 15_000 },
  )
  const state = load((signal) => schedules.getSchedule({ flow }, { signal }), { every: 5000 })

  const pause = action((requestId) => schedules.pauseSchedule({ flow, requestId }))
  const resume = action((requestId) => schedules.resumeSchedule({ flow, requestId }))
  // The time is an input, because a repetition must send the same request.
  const backfill = action((requestId, flow: string, missed: number, now: number) => {
    const [from, to] = [timestampFromMs(now - DAY), timestampFromMs(now)]
    return schedules.backfillSchedule({ flow, from, to, onlyMissed: missed > 0, requestId })
  })

  const missed = $derived(ledger.data?.filter(({ outcome }) => outcome === OccurrenceOutcome.SKIPPED).length ?? 0)

  const LOOKS: Record<OccurrenceOutcome, { state: State; word: string }> = {
    [OccurrenceOutcome.UNSPECIFIED]: { state: 'none', word: '' },
    [OccurrenceOutcome.FIRED]: { state: 'succeeded', word: 'Started' },
    [OccurrenceOutcome.LATE]: { state: 'succeeded', word: 'Started late' },
    [OccurrenceOutcome.SKIPPED]: { state: 'skipped', word: 'Skipped' },
    [OccurrenceOutcome.QUEUED]: { state: 'pending', word: 'Waits' },
  }

  async function change(what: typeof pause | typeof resume) {
    if (await what.run()) onchange()
  }

  async function runMissed() {
    // A count that fell to 0 during the question would also run the occurrences that were not missed.
    const [id, count] = [flow, missed]
    const title = `Run ${counted(count, 'skipped occurrence')}?`
    const text = 'One execution starts for each occurrence of the last 24 hours that started none.'
    if (!(await ask({ title, text, verb: 'Run them' }))) return
    if (await backfill.run(id, count, Date.now())) state.refresh()
  }

  function progress({ decided, total, state }: Backfill): string {
    if (state === BackfillState.DONE) return `${counted(Number(total), 'occurrence')} done`
    return state === BackfillState.STOPPED ? 'stopped with the flow' : `${decided} of ${total}`
  }
</script>

<Panel title={name} {onclose}>
  <p><a href={href(`flows/${encodeURIComponent(flow)}`)}>Open the flow</a></p>
  <ErrorNote action={pause} />
  <ErrorNote action={resume} />
  <ErrorNote action={backfill} />
  {#if state.data && state.data.backfills.length > 0}
    <h3>Backfills</h3>
    <ul>
      {#each state.data.backfills as one (one.requestId)}
        <li><Time at={ms(one.from)} /> to <Time at={ms(one.to)} /><span class="quiet">{progress(one)}</span></li>
      {/each}
    </ul>
  {/if}
  <h3>Last 24 hours</h3>
  <Data from={ledger}>
    {#snippet children(occurrences)}
      {#if occurrences.length === 0}<p class="quiet">Nothing was due.</p>{/if}
      <ul>
        {#each occurrences.slice(0, SHOWN) as one, index (index)}
          <li>
            <StateIcon state={LOOKS[one.outcome].state} label="" />
            <Time at={ms(one.at)} />
            {#if one.executionId}
              <a href={href(`executions/${one.executionId}`)}>{LOOKS[one.outcome].word}</a>
            {:else}
              <span>{LOOKS[one.outcome].word}</span>
            {/if}
            <span class="quiet one-line" title={one.reason}>{one.reason}</span>
          </li>
        {/each}
      </ul>
      {#if occurrences.length > SHOWN}
        <p class="quiet">and {counted(occurrences.length - SHOWN, 'earlier one')}</p>
      {/if}
    {/snippet}
  </Data>
  {#snippet footer()}
    {#if session.can('flows.control', environment)}
      {#if isPaused}
        <button type="button" class="button" onclick={() => change(resume)} disabled={resume.running}>Resume</button>
      {:else}
        <button type="button" class="button" onclick={() => change(pause)} disabled={pause.running}>Pause</button>
      {/if}
      {#if missed > 0}
        <button type="button" class="button" onclick={runMissed} disabled={backfill.running}>Run skipped ones…</button>
      {/if}
    {/if}
    <Copy text="tidemill schedule ledger {shellWord(name)}" label="Copy as command" />
  {/snippet}
</Panel>

<style>
  h3 {
    margin: 14px 0 4px;
  }
  li {
    display: flex;
    align-items: center;
    gap: 8px;
    min-height: 26px;
    border-bottom: 1px solid var(--line);
  }
</style>
