<script lang="ts">
  import { agents } from '../../api/client'
  import type { AgentState } from '../../api/generated/tidemill/v1/agent_pb'
  import { session } from '../../api/session.svelte'
  import { load } from '../../lib/data.svelte'
  import { href, route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import type { ScreenProps } from '../../screens'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Panel from '../../ui/Panel.svelte'
  import Search from '../../ui/Search.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Table, { type Column } from '../../ui/Table.svelte'
  import AgentPanel from './AgentPanel.svelte'
  import Views from './Views.svelte'
  import { agentLook } from './agents'
  import InviteDialog from './InviteDialog.svelte'

  let { params }: ScreenProps = $props()

  const PAGE = 1000

  const search = $derived(route.get('q').toLowerCase())
  const chosen = $derived(params.agent ?? '')

  const list = load(
    async (signal) => {
      const all: AgentState[] = []
      const missing = new Set<number>()
      let token = ''
      do {
        const answer = await agents.listAgents({ page: { size: PAGE, token } }, { signal })
        all.push(...answer.agents)
        for (const partition of answer.missingPartitions) missing.add(partition)
        token = answer.nextToken
      } while (token !== '')
      return { all, missing: missing.size }
    },
    { every: 3000 },
  )
  const agent = $derived(list.data?.all.find(({ name }) => name === chosen))
  const canInvite = $derived(session.can('access.write') && session.can('tasks.work'))

  const COLUMNS: Column[] = [
    { title: 'Agent' },
    { title: 'State', width: '220px' },
    { title: 'Connections' },
    { title: 'Steps that wait', width: '110px', right: true },
  ]

  let isNew = $state(false)
  const close = () => route.go('environments/agents', { query: { q: route.get('q') } })
</script>

<div class="with-panel alone-if-narrow">
  <div class="list">
    <PageHead title="Environments">
      {#snippet facts()}
        <Views />
        {#if list.data?.all.length}<Search label="Search agents" placeholder="Name of an agent" width={200} />{/if}
      {/snippet}
      {#snippet actions()}
        {#if canInvite}<button type="button" class="button first" onclick={() => (isNew = true)}>New agent</button>{/if}
      {/snippet}
    </PageHead>
    {#if isNew}<InviteDialog onclose={() => (isNew = false)} />{/if}
    <Data from={list}>
      {#snippet children({ all, missing })}
        {const shown = $derived(all.filter(({ name }) => name.toLowerCase().includes(search)))}
        {#if missing > 0}
          <p class="note">{counted(missing, 'partition')} without a leader: the numbers of steps may be too low.</p>
        {/if}
        {#if all.length === 0}
          <Empty
            text="An agent sends the requests of a connection from a machine behind a firewall. The machine connects to Tidemill, so nobody has to open a port."
          />
        {:else if shown.length === 0}
          <Empty text="No agent matches.">
            <button type="button" class="button" onclick={() => route.set({ q: undefined })}>Show all</button>
          </Empty>
        {:else}
          <div class="table">
            <Table label="Agents" columns={COLUMNS} rows={shown} key={({ name }) => name} current={chosen} main follow>
              {#snippet row(one: AgentState)}
                {const { state, words } = $derived(agentLook(one))}
                <td>
                  <a href={href(`environments/agents/${encodeURIComponent(one.name)}`, { q: route.get('q') })}>
                    {one.name}
                  </a>
                  <span class="quiet beside">{one.description}</span>
                </td>
                <td><StateIcon {state} label="" /> <span class="beside">{words}</span></td>
                <td title={one.connections.join('\n')}>{one.connections.join(', ')}</td>
                <td class="number">{one.waitingSteps.toLocaleString('en-US')}</td>
              {/snippet}
            </Table>
          </div>
        {/if}
      {/snippet}
    </Data>
  </div>
  {#if agent}
    {#key chosen}<AgentPanel {agent} {canInvite} onclose={close} />{/key}
  {:else if chosen && list.data}
    <Panel title={chosen} onclose={close}><p>There is no agent with this name.</p></Panel>
  {/if}
</div>

<style>
  .table {
    min-width: 580px;
  }
  .beside {
    margin-left: 3px;
  }
  .note {
    margin: 0 16px 8px;
    padding: 8px 11px;
    border-radius: var(--round);
    background: var(--running-soft);
    color: var(--running-ink);
  }
</style>
