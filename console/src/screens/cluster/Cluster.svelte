<script lang="ts">
  import { cluster } from '../../api/client'
  import type { Member, PartitionStatus } from '../../api/generated/tidemill/v1/cluster_pb'
  import type { JournalRecord } from '../../api/generated/tidemill/v1/journal_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { counted } from '../../lib/run/time-words'
  import Data from '../../ui/Data.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Icon from '../../ui/Icon.svelte'
  import Menu from '../../ui/Menu.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Table, { type Column } from '../../ui/Table.svelte'
  import Time from '../../ui/Time.svelte'
  import { newestRecords } from '../changes/catalog'
  import { health, ledBy, line, nodesOf, onNode } from './cluster'

  const status = load((signal) => cluster.getStatus({}, { signal }), { every: 2000 })

  // The status has no backups. The journal knows when one began, but not whether it was completed.
  const backup = load(async (signal) => {
    if (!session.can('logs.read')) return undefined
    const isBackup = ({ kind, detail }: JournalRecord) =>
      kind === 'event.recorded' && /"name":\s*"backup\.started"/.test(detail)
    return newestRecords(isBackup, 1, { signal })
  })

  const transfer = action(async (_, to: bigint, partition?: number) => {
    await cluster.transferLeadership({ to, partition })
    status.refresh()
    return true
  })

  const NODES: Column[] = [
    { title: 'State', width: '34px', silent: true },
    { title: 'Node', width: '120px' },
    { title: 'Leads', width: '150px' },
    { title: 'Clients' },
    { title: 'Browsers and webhooks' },
    { title: 'Other nodes' },
    { title: 'Actions', width: '44px', silent: true },
  ]
  const PARTITIONS: Column[] = [
    { title: 'State', width: '34px', silent: true },
    { title: 'Partition', width: '120px' },
    { title: 'Nodes', width: '180px' },
    { title: 'Leader', width: '150px' },
    { title: 'Term', width: '90px', right: true },
    { title: 'Log', width: '130px', right: true },
    { title: 'On this node' },
  ]

  // A node can lead only the partitions of which it has a replica.
  const leadable = $derived(status.data?.replicas ? 'all its partitions' : 'all partitions')

  async function leadAll(to: bigint) {
    const title = `Let node ${to} lead ${leadable}?`
    const text = 'Requests wait for a moment while the leaders change. Nothing is lost.'
    if (await ask({ title, text, verb: 'Let it lead' })) await transfer.run(to)
  }
</script>

<PageHead title="Cluster">
  {#snippet facts()}
    {#if status.data}
      <span class="quiet">
        {status.data.cluster} · answered by node {status.data.nodeId} · Tidemill {status.data.version}
      </span>
    {/if}
  {/snippet}
</PageHead>

<Data from={status}>
  {#snippet children(found)}
    <div class="page">
      <p class="health">
        <b>{health(found)}</b>
        {#if backup.data?.records[0]}
          The last backup began <Time at={Number(backup.data.records[0].atUs / 1000n)} as="ago" />.
        {:else if backup.data}
          <span class="quiet">Your journal shows no {backup.data.before ? 'recent ' : ''}backup.</span>
        {/if}
      </p>
      {#each found.problems as problem (line(problem))}
        <p class={['problem', { urgent: problem.urgent }]} role="status">{line(problem)}</p>
      {/each}
      <ErrorNote action={transfer} />
      <Table label="Nodes" columns={NODES} rows={found.members} key={({ id }) => `${id}`}>
        {#snippet row(member: Member)}
          <td>
            <StateIcon
              state={member.reachable ? 'succeeded' : 'failed'}
              label={member.reachable ? 'Reachable' : 'Not reachable'}
            />
          </td>
          <td>
            <b>Node {member.id}</b>
            {#if !member.voter}<span class="quiet">learner</span>{/if}
          </td>
          <td>{counted(ledBy(member, found.partitions), 'partition')}</td>
          <td class="mono">{member.grpc}</td>
          <td class="mono">{member.http}</td>
          <td class="mono">{member.peer}</td>
          <td>
            {#if session.can('cluster.write') && member.reachable && member.voter}
              <Menu label="Node {member.id}" look="button plain small square">
                {#snippet button()}<Icon name="more" />{/snippet}
                <button type="button" onclick={() => leadAll(member.id)}>Let it lead {leadable}…</button>
              </Menu>
            {/if}
          </td>
        {/snippet}
      </Table>
      <h2>Partitions</h2>
      <Table label="Partitions" columns={PARTITIONS} rows={found.partitions} key={({ id }) => id} height={30}>
        {#snippet row(partition: PartitionStatus)}
          {const isGood = $derived(partition.leader !== 0n && !partition.fault)}
          {const nodes = $derived(found.replicas && partition.id !== 0 ? nodesOf(partition) : 'all')}
          <td><StateIcon state={isGood ? 'succeeded' : 'failed'} label={isGood ? 'Running' : 'Stopped'} /></td>
          <td>{partition.id === 0 ? 'Catalog' : partition.id}</td>
          <td title={nodes}>{nodes}</td>
          <td>{partition.leader ? `Node ${partition.leader}` : 'none'}</td>
          <td class="number">{partition.absent ? '' : partition.term}</td>
          <td class="number">{partition.absent ? '' : partition.lastLogIndex.toLocaleString('en-US')}</td>
          <td title={partition.fault}>{onNode(partition, found.nodeId)}</td>
        {/snippet}
      </Table>
    </div>
  {/snippet}
</Data>

<style>
  .page {
    padding: 0 16px 24px;
  }
  .health {
    margin-bottom: 12px;
  }
  h2 {
    margin: 24px 0 6px;
  }
  .problem {
    margin-bottom: 8px;
    padding: 8px 11px;
    border-radius: var(--round);
    background: var(--running-soft);
    color: var(--running-ink);
  }
  .urgent {
    background: var(--failed-soft);
    color: var(--failed-ink);
  }
</style>
