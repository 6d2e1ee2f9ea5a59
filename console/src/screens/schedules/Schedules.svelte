<script lang="ts">
  import { schedules } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import type { ListedSchedule } from '../../api/generated/tidemill/v1/schedule_pb'
  import { load } from '../../lib/data.svelte'
  import { href, route } from '../../lib/route.svelte'
  import { scheduleWords } from '../../lib/schedule/words'
  import { ms } from '../../lib/time'
  import Chip from '../../ui/Chip.svelte'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import EnvironmentChoice from '../../ui/EnvironmentChoice.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Search from '../../ui/Search.svelte'
  import Table, { type Column } from '../../ui/Table.svelte'
  import Time from '../../ui/Time.svelte'
  import ScheduleDetail from './ScheduleDetail.svelte'
  import { soonestFirst } from './soonest'

  /** Nobody reads more rows than this. The search finds all others. */
  const PAGE = 1000
  const ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone

  const search = $derived(route.get('q'))
  const isPausedOnly = $derived(route.get('show') === 'paused')
  const environment = $derived(environments.chosen)
  const chosen = $derived(route.get('flow'))

  const list = load(
    (signal) =>
      schedules.listSchedules({ nameContains: search, page: { size: PAGE, token: '' }, environment }, { signal }),
    { every: 5000, of: () => environment },
  )

  const COLUMNS: Column[] = [
    { title: 'Flow' },
    { title: 'Runs', width: '260px' },
    { title: 'Next run', width: '150px' },
    { title: 'In', width: '110px' },
    { title: 'Started', width: '90px', right: true },
  ]
</script>

<div class="with-panel">
  <div class="list">
    <PageHead title="Schedules">
      {#snippet facts()}
        <EnvironmentChoice />
        <Search label="Search schedules" placeholder="Name of a flow" />
        <Chip chosen={isPausedOnly} onclick={() => route.set({ show: isPausedOnly ? undefined : 'paused' })}>
          Paused
        </Chip>
      {/snippet}
    </PageHead>
    <Data from={list}>
      {#snippet children({ schedules })}
        {const shown = $derived(soonestFirst(schedules).filter(({ pausedAt }) => !isPausedOnly || pausedAt))}
        {#if shown.length === 0}
          <Empty text={search || isPausedOnly ? 'No schedule matches.' : 'No active flow has a schedule.'}>
            {#if search || isPausedOnly}
              <button type="button" class="button" onclick={() => route.set({ q: undefined, show: undefined })}>
                Show all
              </button>
            {:else}
              <a class="button" href={href('flows', { environment: route.get('environment') })}>Flows</a>
            {/if}
          </Empty>
        {:else}
          <div class="table">
            <Table
              label="Schedules"
              columns={COLUMNS}
              rows={shown}
              key={({ flowId }) => flowId}
              current={chosen}
              main
              follow
            >
              {#snippet row(one: ListedSchedule)}
                <td>
                  <a
                    href={href('schedules', {
                      q: search,
                      show: route.get('show'),
                      flow: one.flowId,
                      environment: route.get('environment'),
                    })}
                  >
                    {one.flowName}
                  </a>
                </td>
                <td>{scheduleWords(JSON.parse(one.schedule), ZONE)}</td>
                {#if one.pausedAt}
                  <td colspan="2" class="paused">Paused{one.pausedReason ? `: ${one.pausedReason}` : ''}</td>
                {:else if one.nextAt}
                  <td><Time at={ms(one.nextAt)} /></td>
                  <td class="quiet"><Time at={ms(one.nextAt)} as="ago" /></td>
                {:else}
                  <td colspan="2" class="quiet">It has ended</td>
                {/if}
                <td class="number">{one.fired.toLocaleString('en-US')}</td>
              {/snippet}
            </Table>
          </div>
        {/if}
      {/snippet}
    </Data>
  </div>
  {#if chosen}
    {const one = $derived(list.data?.schedules.find(({ flowId }) => flowId === chosen))}
    {#key chosen}
      <ScheduleDetail
        flow={chosen}
        name={one?.flowName ?? 'Schedule'}
        {environment}
        isPaused={one?.pausedAt !== undefined}
        onchange={list.refresh}
        onclose={() => route.set({ flow: undefined })}
      />
    {/key}
  {/if}
</div>

<style>
  .paused {
    color: var(--running-ink);
  }
</style>
