<script lang="ts">
  import { flows } from '../../api/client'
  import type { JournalRecord } from '../../api/generated/tidemill/v1/journal_pb'
  import { session } from '../../api/session.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { plainName, qualified } from '../../lib/environment'
  import { shortId } from '../../lib/id'
  import { href, route } from '../../lib/route.svelte'
  import { clock, utc } from '../../lib/time'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Search from '../../ui/Search.svelte'
  import { type Found, newestRecords } from './catalog'
  import { changesOf, dayOf, endOf, wordsOf } from './changes'

  /** Number of records that one search looks for. */
  const ENOUGH = 200
  const FLOW_PAGES_MAX = 10

  const until = $derived(route.get('until'))
  const isChangeBefore = (end: number) => (record: JournalRecord) =>
    Number(record.atUs / 1000n) < end && wordsOf(record) !== undefined
  const newest = load((signal) => newestRecords(isChangeBefore(endOf(until)), ENOUGH, { signal }), { of: () => until })
  let older = $state.raw<Found[]>([])
  $effect(() => {
    void newest.data
    older = []
  })
  const parts = $derived(newest.data ? [newest.data, ...older] : [])
  const before = $derived(parts.at(-1)?.before ?? 0n)
  const more = action(async () => {
    const first = newest.data
    const found = await newestRecords(isChangeBefore(endOf(until)), ENOUGH, { before })
    // Somebody may have chosen another day meanwhile.
    if (first === newest.data) older = [...older, found]
  })

  /** The names of the flows by their ids in all environments. */
  const names = load(async (signal) => {
    const found = new Map<string, string>()
    let token = ''
    for (let page = 0; page < FLOW_PAGES_MAX && session.can('flows.read'); page += 1) {
      const answer = await flows.listFlows({ page: { size: 1000, token } }, { signal })
      for (const flow of answer.flows) {
        found.set(flow.id, flow.name)
        for (const { id, environment } of flow.deployments) found.set(id, qualified(plainName(flow), environment))
      }
      token = answer.nextToken
      if (token === '') break
    }
    return found
  })

  const changes = $derived(changesOf(parts.flatMap(({ records }) => records)))
  const wanted = $derived(route.get('q').toLowerCase())
  const days = $derived.by(() => {
    const matching = changes.filter(({ person, flow, words }) => {
      return `${person} ${names.data?.get(flow) ?? flow} ${words}`.toLowerCase().includes(wanted)
    })
    return [...Map.groupBy(matching, ({ at }) => dayOf(at))]
  })
</script>

<PageHead title="Changes">
  {#snippet facts()}<Search label="Search changes" placeholder="Person, flow or connection" />
    <label class="check">
      Up to the day
      <input
        type="date"
        value={until}
        onchange={(event) => route.set({ until: event.currentTarget.value }, { replace: true })}
      />
    </label>
  {/snippet}
</PageHead>
<Data from={newest}>
  {#snippet children()}
    <div class="page">
      {#each days as [day, ofDay] (day)}
        <h2 class="label">{day}</h2>
        <ul>
          {#each ofDay as { seq, at, person, flow, words, version, times } (seq)}
            {const name = $derived(names.data?.get(flow))}
            {const address = $derived(`flows/${encodeURIComponent(name ?? '')}`)}
            <li>
              <time class="mono quiet" title={utc(at)}>{clock(at).slice(0, 5)}</time>
              <b>{person}</b>
              <span>
                {#if name}<a href={href(address)}>{name}</a>:{:else if flow}<code title={flow}>
                    {shortId(flow)}
                  </code>:{/if}
                {words}{times > 1 ? `, ${times} times` : ''}
                {#if name && version > 1}
                  · <a href={href(`${address}/versions`, { version })}>Show the difference</a>
                {/if}
              </span>
            </li>
          {/each}
        </ul>
      {:else}
        <Empty
          text="No change {wanted ? 'matches' : 'is recorded'}{until && ' up to this day'}{before
            ? ' in the newest records'
            : ''}."
        />
      {/each}
      <ErrorNote action={more} />
      {#if before}
        <button type="button" class="button" onclick={more.run} disabled={more.running}>Show older changes</button>
      {/if}
      <p class="quiet elsewhere">
        Pauses of schedules, and executions that were run again or cancelled, are in the <a href={href('journal')}>
          Journal
        </a>.
      </p>
    </div>
  {/snippet}
</Data>

<style>
  .elsewhere {
    margin-top: 16px;
  }
  .elsewhere a {
    text-decoration: underline;
  }
  .page {
    max-width: 900px;
    padding: 0 16px 24px;
  }
  h2 {
    margin-top: 8px;
    padding-bottom: 4px;
  }
  ul {
    margin-bottom: 20px;
  }
  li {
    display: flex;
    flex-wrap: wrap;
    gap: 0 12px;
    padding: 6px 0;
    border-top: 1px solid var(--line);
  }
  b {
    width: 130px;
    overflow-wrap: anywhere;
  }
  span {
    flex: 1 1 240px;
    overflow-wrap: anywhere;
  }
</style>
