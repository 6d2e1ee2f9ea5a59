<script lang="ts">
  import { flows } from '../../api/client'
  import { listEnvironments } from '../../api/environments.svelte'
  import { type Flow, FlowStatus } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { commands } from '../../lib/commands.svelte'
  import { load } from '../../lib/data.svelte'
  import { deploymentIn } from '../../lib/environment'
  import { href, route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Panel from '../../ui/Panel.svelte'
  import Search from '../../ui/Search.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Table from '../../ui/Table.svelte'
  import FlowPanel from './FlowPanel.svelte'
  import NewEnvironment from './NewEnvironment.svelte'
  import Views from './Views.svelte'
  import { inOrder, lookOf } from './deployments'

  /** Nobody reads more rows than this. The search finds all others. */
  const PAGE = 200
  /** Smallest widths of the columns, in px. A narrower window scrolls. */
  const [NAME_WIDTH, NEWEST_WIDTH, ENVIRONMENT_WIDTH] = [150, 70, 110]

  const search = $derived(route.get('q'))
  const chosen = $derived(route.get('flow'))
  let isNew = $state(false)

  const list = load(
    async (signal) => {
      const request = { nameContains: search, page: { size: PAGE } }
      const [all, found] = await Promise.all([listEnvironments(signal), flows.listFlows(request, { signal })])
      return { ...found, names: inOrder(all.map(({ name }) => name)) }
    },
    { every: 5000 },
  )
  // A link or a search may name a flow that is not among the rows.
  const listed = $derived(list.data?.flows.find(({ name }) => name === chosen))
  const isMissing = $derived(chosen !== '' && list.data !== undefined && !listed)
  const single = load(
    async (signal) => (isMissing ? (await flows.getFlow({ flow: chosen }, { signal })).flow : undefined),
    { every: 5000, of: () => chosen },
  )
  const flow = $derived(listed ?? (single.data?.environment === '' ? single.data : undefined))
  const hasTable = $derived((list.data?.names.length ?? 0) > 1 || Boolean(chosen || search || route.get('show')))

  const canCreate = $derived(session.can('access.write'))
  commands(() => (canCreate ? [{ title: 'New environment', keys: 'n', run: () => (isNew = true) }] : []))

  function refresh() {
    list.refresh()
    single.refresh()
  }
  const close = () => route.set({ flow: undefined })
</script>

<div class="with-panel alone-if-narrow">
  <div class="list">
    <PageHead title="Environments">
      {#snippet facts()}
        <Views />
        {#if hasTable}<Search label="Search flows" placeholder="Name of a flow" width={200} />{/if}
      {/snippet}
      {#snippet actions()}
        {#if canCreate && !chosen}
          <button type="button" class="button first" onclick={() => (isNew = true)}>New environment</button>
        {/if}
      {/snippet}
    </PageHead>
    <Data from={list}>
      {#snippet children({ flows, names, nextToken })}
        {#if !hasTable}
          <Empty
            text="An environment, such as staging, runs your flows with its own versions and connections. Try a change there, and then deploy exactly that version to default, where your flows run now."
          >
            {#if flows.length > 0}
              <a class="button" href={href('environments', { show: 'flows' })}>Show what runs in default</a>
            {/if}
          </Empty>
        {:else if flows.length === 0}
          <Empty text={search ? `No flow has “${search}” in its name.` : `No flow runs in ${names.join(' or ')} yet.`}>
            {#if search}
              <button type="button" class="button" onclick={() => route.set({ q: undefined })}>Show all</button>
            {:else}
              <a class="button" href={href('flows')}>Flows</a>
            {/if}
          </Empty>
        {:else}
          <div class="table" style:min-width="{NAME_WIDTH + NEWEST_WIDTH + ENVIRONMENT_WIDTH * names.length + 32}px">
            <Table
              label="Versions in each environment"
              columns={[
                { title: 'Flow' },
                { title: 'Newest', width: `${NEWEST_WIDTH}px`, stays: true },
                ...names.map((title) => ({ title, stays: true })),
              ]}
              rows={flows}
              key={({ name }) => name}
              current={chosen}
              main
              follow
            >
              {#snippet row(one: Flow)}
                <td>
                  <a href={href('environments', { q: search, show: route.get('show'), flow: one.name })}>{one.name}</a>
                </td>
                <td class="mono">{one.latestVersion || 'draft'}</td>
                {#each names as name (name)}
                  {const deployment = $derived(deploymentIn(one, name))}
                  {const { state, words } = $derived(lookOf(deployment))}
                  {const back = $derived(deployment?.takenBack.findLast(({ version }) => version > deployment.version))}
                  <td class={{ quiet: !deployment?.version }}>
                    <StateIcon {state} label={deployment?.status === FlowStatus.ACTIVE ? 'active' : ''} />
                    <span class="words">{words}</span>
                    {#if deployment?.statusReason}
                      <span class="reason" title={deployment.statusReason}>start failed</span>
                    {:else if back}
                      <span class="quiet" title={back.reason}>{back.version} taken back</span>
                    {/if}
                  </td>
                {/each}
              {/snippet}
            </Table>
          </div>
          {#if nextToken}
            <p class="more quiet">These are the first {counted(PAGE, 'flow')}. Search for the others.</p>
          {/if}
        {/if}
      {/snippet}
    </Data>
  </div>
  {#if flow && list.data}
    {#key flow.id}<FlowPanel {flow} environments={list.data.names} onchange={refresh} onclose={close} />{/key}
  {:else if single.error}
    <Panel title={chosen} onclose={close}><p>{single.error.message}</p></Panel>
  {/if}
</div>

{#if isNew}<NewEnvironment oncreate={list.refresh} onclose={() => (isNew = false)} />{/if}

<style>
  .words {
    margin: 0 6px 0 3px;
  }
  .reason {
    color: var(--failed-ink);
  }
  .more {
    padding: 0 16px 12px;
  }
</style>
