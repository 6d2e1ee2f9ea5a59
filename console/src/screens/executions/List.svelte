<script lang="ts">
  import { timestampFromMs } from '@bufbuild/protobuf/wkt'
  import { executions } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import type { Execution } from '../../api/generated/tidemill/v1/execution_pb'
  import { session } from '../../api/session.svelte'
  import { commands } from '../../lib/commands.svelte'
  import { load } from '../../lib/data.svelte'
  import { wholeId } from '../../lib/id'
  import { route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import { moment, ms } from '../../lib/time'
  import Chip from '../../ui/Chip.svelte'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import EnvironmentChoice from '../../ui/EnvironmentChoice.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Search from '../../ui/Search.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Causes from './Causes.svelte'
  import Rows from './Rows.svelte'
  import Tide from './Tide.svelte'
  import TimeMenu from './TimeMenu.svelte'
  import { filtersNow } from './filters'
  import { listExecutions } from './list.svelte'
  import { type Filters, STATES, queryOf } from './query'
  import { LENGTHS, type Range, addressTime, rangeOf } from './range'
  import { EVERYTHING, type Meaning, understand } from './search'
  import { barsOf, sumOf, troublesOf } from './tide'

  interface Props {
    /** Name of a flow, if the list is a part of its page. */
    flow?: string
    /** Id of the execution that is shown beside the list. */
    open?: string
    /** Returns the address of an execution. */
    address: (id: string) => string
  }
  let { flow = '', open = '', address }: Props = $props()

  const DAY = 86_400_000

  const chosen = $derived(filtersNow())
  // Many flows run once a day.
  const from = $derived(chosen.from || (flow ? '7d' : '1h'))
  // The numbers never mix environments. The name of a flow decides about its own.
  const environment = $derived(flow || chosen.flow ? environments.of(flow || chosen.flow) : environments.chosen)
  const key = $derived(JSON.stringify({ ...chosen, from, flow: flow || chosen.flow, environment }))
  // The address changes with the open execution, too. The filters stay the same object then, so nothing is fetched.
  const filters = $derived<Filters>(JSON.parse(key))
  const isFiltered = $derived(Object.values({ ...chosen, environment: '' }).some((value) => value !== ''))
  const rangeNow = (): Range => rangeOf(filters.from, filters.to, Date.now())

  // A whole id needs no search.
  $effect(() => {
    const id = wholeId(filters.q)
    if (id) route.go(`executions/${id}`, { replace: true })
  })

  const understood = load(
    (signal): Promise<Meaning> => {
      return filters.q === ''
        ? Promise.resolve(EVERYTHING)
        : understand(filters.q, environment, flow, flow === '' && session.can('flows.read'), signal)
    },
    { of: () => `${environment} ${filters.q}` },
  )

  const activity = load(
    async (signal) => {
      const range = rangeNow()
      const wanted = filters.flow || understood.data?.flow
      const [from, to] = [timestampFromMs(range.from), timestampFromMs(range.to)]
      const request = { flow: wanted, environment, from, to, intervalMinutes: range.minutes }
      const answer = await executions.getActivity(request, { signal })
      return { range, bars: barsOf(answer.intervals, range), causes: answer.causes, since: ms(answer.countedFrom) ?? 0 }
    },
    { every: 5000, of: () => environment },
  )
  const range = $derived(activity.data?.range ?? rangeNow())
  const bars = $derived(activity.data?.bars ?? barsOf([], range))
  const sum = $derived(sumOf(bars))
  const numbers = $derived<Record<string, number>>({
    ...sum,
    '': sum.running + sum.succeeded + sum.failed + sum.cancelled,
  })

  // People who look for an order seldom know its time. A cause keeps the time, because its buttons count within it.
  const hasTime = $derived(Boolean(chosen.from || chosen.to || chosen.cause))
  const meaning = $derived.by((): Meaning | undefined => {
    const found = understood.data
    return found?.labelContains && !hasTime
      ? { ...found, isAnyTime: true, words: `${found.words}, at any time` }
      : found
  })
  const query = () => meaning && queryOf(filters, rangeNow(), meaning)
  const list = listExecutions({ query, key: () => key, open: () => open })
  const shown = $derived(list.rows.shown)

  /** Returns an execution as the list has it. */
  export function rowOf(id: string): Execution | undefined {
    return shown.find((row) => row.id === id)
  }

  export function refresh(): void {
    list.newest.refresh()
    activity.refresh()
  }

  function join() {
    list.join()
    scroller?.scrollTo({ top: 0 })
  }

  function showAll() {
    route.set({ state: undefined, flow: undefined, cause: undefined, from: undefined, to: undefined, q: undefined })
  }

  // Older rows come by themselves when somebody has scrolled to the end.
  let scroller = $state<HTMLElement>()
  const ROWS_MAX = 5000
  function scroll() {
    if (!scroller || list.next === '' || list.older.running || shown.length >= ROWS_MAX) return
    if (scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight < 600) void list.older.run()
  }

  commands(() => [
    ...(list.rows.waiting.length > 0 ? [{ title: 'Show new executions', keys: 'n', run: join }] : []),
    ...(isFiltered ? [{ title: 'Show all executions', run: showAll }] : []),
  ])

  const empty = $derived.by(() => {
    const state = STATES.find(({ value }) => value !== '' && value === filters.state)
    const what = state ? `${state.label.toLowerCase()} execution` : 'execution'
    return filters.cause || filters.q ? `No ${what} matches in this time.` : `No ${what} in this time.`
  })
</script>

{#snippet search()}
  {#if !flow}<EnvironmentChoice value={environment} />{/if}
  <Search
    label="Search executions"
    placeholder={flow ? 'Label, id or error' : 'Label, flow, id or error'}
    width="all"
  />
{/snippet}
{#snippet time()}<TimeMenu {range} {from} troubles={troublesOf(bars, range)} />{/snippet}

<!-- @component The executions of all flows, or of one: the tide of a time, its numbers, why they failed, and the rows. -->
<div class="list">
  {#if flow}
    <div class="bar">{@render search()}{@render time()}</div>
  {:else}
    <PageHead title="Executions" facts={search} actions={time} />
  {/if}
  <Tide {bars} {range} onchoose={(from, to) => route.set({ from: addressTime(from), to: addressTime(to) })} />
  <div class="states">
    {#each STATES as { value, label } (value)}
      {#if value !== 'cancelled' || numbers.cancelled > 0 || filters.state === value}
        <Chip
          chosen={filters.state === value && !filters.cause}
          onclick={() => route.set({ state: value, cause: undefined })}
        >
          {#if value}<StateIcon state={value} size={12} label="" />{/if}
          {label} <span class="count">{numbers[value].toLocaleString('en-US')}</span>
        </Chip>
      {/if}
    {/each}
    {#if chosen.flow && !flow}
      <Chip chosen onclick={() => route.set({ flow: undefined })} title="Show all flows">{chosen.flow} ✕</Chip>
    {/if}
    {#if list.rows.waiting.length > 0}
      <button type="button" class="button small new" onclick={join} title="Show them (N)">
        {list.rows.waiting.length.toLocaleString('en-US')} new
      </button>
    {/if}
  </div>
  {#if activity.data && activity.data.since > range.from}
    <p class="note">The bars and numbers begin at {moment(activity.data.since)}: before, there is too much to count.</p>
  {/if}
  {#if shown.some(({ flowVersion }) => flowVersion === 0)}
    <p class="note">The bars and numbers leave out trials of a draft.</p>
  {/if}
  <Causes causes={activity.data?.causes ?? []} chosen={filters.cause} {environment} {query} onchange={refresh} />
  {#if meaning?.words}<p class="note">{meaning.words}</p>{/if}
  <ErrorNote error={understood.error} />

  <div
    class={['rows', { old: list.newest.data && list.newest.data.key !== key }]}
    bind:this={scroller}
    onscroll={scroll}
  >
    <Data from={list.newest} lines={14}>
      {#snippet children(newest)}
        {#if newest && shown.length > 0}
          <Rows
            rows={shown}
            {open}
            {address}
            hasDates={meaning?.isAnyTime || Date.now() - range.from > DAY}
            isOneFlow={flow !== ''}
          />
        {:else if newest?.key === key && list.next === ''}
          <Empty text={empty}>
            <span class="ways">
              {#each LENGTHS.filter(({ length }) => length > range.to - range.from) as { value, label } (value)}
                <button type="button" class="button" onclick={() => route.set({ from: value, to: undefined })}>
                  {label}
                </button>
              {/each}
              {#if isFiltered}<button type="button" class="button" onclick={showAll}>Show all</button>{/if}
            </span>
          </Empty>
        {/if}
        {#if newest && list.next !== ''}
          <div class="more">
            {#if list.examinedTo}<span>Looked back to {moment(list.examinedTo)}</span>{/if}
            {#if shown.length >= ROWS_MAX}
              <span>Choose a time or a filter to see others.</span>
            {:else}
              <button type="button" class="button small" onclick={list.older.run} disabled={list.older.running}>
                {list.older.running ? 'Looking…' : 'Look further back'}
              </button>
            {/if}
            <ErrorNote action={list.older} />
          </div>
        {:else if newest && shown.length > 20}
          <p class="more">{counted(shown.length, 'execution')}</p>
        {/if}
      {/snippet}
    </Data>
  </div>
</div>

<style>
  .list {
    display: flex;
    flex-direction: column;
    height: 100%;
  }
  .list > :global(header) {
    padding-bottom: 10px;
  }
  .bar {
    display: flex;
    gap: 8px;
    padding: 12px 16px 6px;
  }
  .states {
    display: flex;
    flex-wrap: wrap;
    gap: 6px;
    padding: 8px 16px;
  }
  .count {
    color: var(--ink-2);
    font: 12px/19px var(--mono);
  }
  .new {
    margin-left: auto;
    border-color: var(--tide);
    color: var(--tide);
  }
  .note {
    padding: 0 16px 8px;
    color: var(--ink-2);
  }
  .rows {
    flex: 1;
    min-height: 0;
    padding: 0 8px 0 16px;
    overflow: auto;
  }
  /* They belong to the filters of before. */
  .old {
    opacity: 0.5;
  }
  .ways,
  .more {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    justify-content: center;
    gap: 8px;
  }
  .more {
    padding: 12px;
    color: var(--ink-2);
  }
</style>
