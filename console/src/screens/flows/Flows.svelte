<script lang="ts">
  import { timestampFromMs } from '@bufbuild/protobuf/wkt'
  import { executions, flows, schedules } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { commands } from '../../lib/commands.svelte'
  import { load } from '../../lib/data.svelte'
  import { href, route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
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
  import Day from './Day.svelte'
  import FirstVisit from './FirstVisit.svelte'
  import NewFlow from './NewFlow.svelte'
  import { byName, matches } from './search'
  import { STATUS, lastDay } from './status'

  const REFRESH = 5000
  /** Nobody reads more rows than this. The search finds all others. */
  const PAGE = 200
  /** Number of flows whose descriptions, labels and failures are searched. */
  const SEARCHED_MAX = 1000
  const ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone

  const search = $derived(route.get('q'))
  const status = $derived(STATUS.find(({ name }) => name === route.get('status')))
  const environment = $derived(environments.chosen)
  const failing = $derived(route.get('failing') !== '' && session.can('executions.read', environment))
  let isNew = $state(false)

  const list = load(
    async (signal) => {
      const [text, filter] = [search, { status: status?.status, environment }]
      const ask = (size: number, nameContains = '') =>
        flows.listFlows({ ...filter, nameContains, page: { size } }, { signal })
      if (text === '') {
        const answer = await ask(failing ? SEARCHED_MAX : PAGE)
        return { flows: answer.flows, hasMore: answer.nextToken !== '', isPartial: false }
      }
      // The server searches only names.
      const first = await ask(SEARCHED_MAX)
      const named = first.nextToken === '' ? undefined : await ask(PAGE, text)
      const all = [...(named?.flows ?? []), ...first.flows.filter((flow) => matches(flow, text))]
      const unique = [...new Map(all.map((flow) => [flow.name, flow])).values()]
      return { flows: unique, hasMore: !!named?.nextToken, isPartial: !!named }
    },
    { every: REFRESH, of: () => environment },
  )

  const day = load(
    async (signal) => {
      if (!session.can('executions.read', environment)) return lastDay([], Date.now())
      const to = Date.now()
      const from = timestampFromMs(to - 24 * 3_600_000)
      const answer = await executions.getActivity(
        { from, intervalMinutes: 60, byFlow: true, withoutCauses: true, environment },
        { signal },
      )
      return lastDay(answer.flows, to)
    },
    { every: 30_000, of: () => environment },
  )

  const hasFailed = ({ id }: Flow) => day.data?.get(id)?.some(({ failed }) => failed > 0)
  const found = $derived(byName(list.data?.flows.filter((flow) => !failing || hasFailed(flow)) ?? []))
  const shown = $derived(found.slice(0, PAGE))

  // The schedules of the flows on the page. `ids` changes only when another flow appears or disappears.
  const ids = $derived(shown.map(({ id }) => id).join(' '))
  const due = load(
    async (signal) => {
      const flowIds = ids.split(' ').filter(Boolean)
      const found = flowIds.length > 0 ? (await schedules.listSchedules({ flowIds }, { signal })).schedules : []
      return new Map(found.map((one) => [one.flowId, one]))
    },
    { every: 15_000 },
  )

  const COLUMNS: Column[] = [
    { title: 'Status', width: '34px', silent: true },
    { title: 'Flow' },
    { title: 'Version', width: '110px' },
    { title: 'Starts', width: '210px' },
    { title: 'Next run', width: '130px' },
    { title: 'Last 24 hours', width: '280px' },
  ]

  commands(() => (session.can('flows.write') ? [{ title: 'New flow', keys: 'n', run: () => (isNew = true) }] : []))

  /** Returns the version that runs, and how it changes. An inactive flow shows its newest one. */
  function versionOf({ previousVersion, activeVersion, latestVersion }: Flow): string {
    if (previousVersion) return `${previousVersion} → ${activeVersion}`
    return `${activeVersion || latestVersion || 'draft'}`
  }
</script>

{#if list.data?.flows.length === 0 && !search && !status}
  <FirstVisit />
{:else}
  <PageHead title="Flows">
    {#snippet facts()}
      <EnvironmentChoice />
      <Search label="Search flows" placeholder="Name, description or label" />
      {#each STATUS.filter(({ isFilter }) => isFilter) as { name, label } (name)}
        <Chip
          chosen={route.get('status') === name}
          onclick={() => route.set({ status: route.get('status') === name ? undefined : name })}
        >
          {label}
        </Chip>
      {/each}
      {#if session.can('executions.read', environment)}
        <Chip
          chosen={failing}
          title="In the last 24 hours"
          onclick={() => route.set({ failing: failing ? undefined : 1 })}
        >
          With failures
        </Chip>
      {/if}
      {#if found.length > 0}<span class="quiet">
          {list.data?.hasMore ? 'At least ' : ''}{counted(found.length, 'flow')}
        </span>{/if}
    {/snippet}
    {#snippet actions()}
      {#if session.can('flows.write')}
        <button type="button" class="button first" onclick={() => (isNew = true)}>New flow</button>
      {/if}
    {/snippet}
  </PageHead>
  <Data from={list}>
    {#snippet children({ hasMore, isPartial })}
      {#if failing && !day.data}
        <Data from={day}>{#snippet children()}{/snippet}</Data>
      {:else if found.length === 0}
        <Empty
          text={failing
            ? 'None of these flows has failed in the last 24 hours.'
            : search
              ? `No flow matches “${search}”.`
              : `No flow is ${status?.label.toLowerCase()}.`}
        >
          <button
            type="button"
            class="button"
            onclick={() => route.set({ q: undefined, status: undefined, failing: undefined })}
          >
            Show all
          </button>
        </Empty>
      {:else}
        <div class="table">
          <Table label="Flows" columns={COLUMNS} rows={shown} key={({ name }) => name} main>
            {#snippet row(flow: Flow)}
              {const look = $derived(STATUS.find(({ status }) => status === flow.status))}
              {const schedule = $derived(due.data?.get(flow.id))}
              <td>
                <span class="dot {look?.name}" title={look?.label}><span class="spoken">{look?.label}</span></span>
              </td>
              <td>
                <a href={href(`flows/${encodeURIComponent(flow.name)}`)}>{flow.name}</a>
                {#if flow.statusReason}
                  <span class="reason" title={flow.statusReason}>{flow.statusReason}</span>
                {:else}
                  <span class="quiet">{flow.description}</span>
                {/if}
              </td>
              <td class="mono">{versionOf(flow)}</td>
              <td class={{ quiet: !schedule }}>
                {#if schedule}{scheduleWords(JSON.parse(schedule.schedule), ZONE)}
                {:else if flow.activeVersion}on request{/if}
              </td>
              <td>
                {#if schedule?.pausedAt}<span class="quiet">paused</span>
                {:else}<Time at={ms(schedule?.nextAt)} />{/if}
              </td>
              <td>
                {#if day.data && session.can('executions.read', environment)}<Day
                    hours={day.data.get(flow.id)}
                    flow={flow.name}
                  />{/if}
              </td>
            {/snippet}
          </Table>
        </div>
      {/if}
      {#if hasMore || found.length > PAGE}
        <p class="more quiet">There are too many flows for this list. Search for the others.</p>
      {/if}
      {#if isPartial}
        <p class="more quiet">
          Descriptions and labels were searched only in the first {counted(SEARCHED_MAX, 'flow')}.
        </p>
      {/if}
    {/snippet}
  </Data>
{/if}

{#if isNew}<NewFlow onclose={() => (isNew = false)} />{/if}

<style>
  .table {
    padding: 0 16px;
  }
  .dot {
    display: inline-block;
    width: 8px;
    height: 8px;
    border: 1.5px solid var(--idle);
    border-radius: 50%;
  }
  .active {
    border-color: var(--done);
    background: var(--done);
  }
  .starting,
  .stopping {
    border-color: var(--running);
    background: var(--running);
  }
  .quiet,
  .reason {
    margin-left: 6px;
  }
  .reason {
    color: var(--failed-ink);
  }
  .more {
    padding: 12px 16px;
  }
</style>
