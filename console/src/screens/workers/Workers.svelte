<script lang="ts">
  import { workers } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import type { ConnectedWorker, ServedFunction } from '../../api/generated/tidemill/v1/worker_pb'
  import { load } from '../../lib/data.svelte'
  import { DEFAULT } from '../../lib/environment'
  import { href, route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import Chip from '../../ui/Chip.svelte'
  import Copy from '../../ui/Copy.svelte'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import EnvironmentChoice from '../../ui/EnvironmentChoice.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Search from '../../ui/Search.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Table, { type Column } from '../../ui/Table.svelte'
  import { isMissing, nameOf, servedBy, sorted } from './served'

  const environment = $derived(environments.chosen)
  const components = load((signal) => workers.listComponents({ environment }, { signal }), {
    every: 3000,
    of: () => environment,
  })

  const search = $derived(route.get('q').toLowerCase())
  const showWorkers = $derived(route.get('show') === 'workers')

  const FUNCTIONS: Column[] = [
    { title: 'State', width: '34px', silent: true },
    { title: 'Function', width: '34%' },
    { title: 'Served by' },
    { title: 'Steps that wait', width: '130px', right: true },
  ]
  const WORKERS: Column[] = [
    { title: 'Worker', width: '26%' },
    { title: 'Serves' },
    { title: 'Tasks', width: '100px', right: true },
  ]
  const example = $derived(`tidemill worker example${environment === DEFAULT ? '' : ` --environment ${environment}`}`)
</script>

<PageHead title="Workers">
  {#snippet facts()}
    <EnvironmentChoice />
    <Search label="Search functions and workers" placeholder="Function or worker" />
    <Chip href={href('workers', { environment: route.get('environment') })} chosen={!showWorkers}>Functions</Chip>
    <Chip href={href('workers', { show: 'workers', environment: route.get('environment') })} chosen={showWorkers}>
      Workers {components.data?.workers.length ?? ''}
    </Chip>
  {/snippet}
</PageHead>

<Data from={components}>
  {#snippet children({ functions, workers, missingPartitions })}
    {const missing = $derived(functions.filter(isMissing))}
    {#if missingPartitions.length > 0}
      <p class="note">
        {counted(missingPartitions.length, 'partition')} without a leader: what only they know is missing here.
      </p>
    {/if}
    {#if missing.length > 0}
      <p class="missing" role="status">
        No worker serves {missing.map(nameOf).join(', ')}, and steps wait for it. Start the worker that has this
        component.
      </p>
    {/if}
    {#if workers.length === 0}
      <Empty text="No worker is connected. This one serves the sample components:">
        <span><code>{example}</code> <Copy text={example} what="the command" /></span>
      </Empty>
    {/if}
    <div class="table">
      {#if showWorkers}
        <Table
          label="Workers"
          columns={WORKERS}
          rows={workers.filter(({ name }) => name.toLowerCase().includes(search))}
          key={({ instance }) => `${instance}`}
        >
          {#snippet row(worker: ConnectedWorker)}
            <td><b>{worker.name}</b></td>
            <td class="mono" title={worker.serves.map(nameOf).join('\n')}>{worker.serves.map(nameOf).join(', ')}</td>
            <td class="number">{worker.tasks}</td>
          {/snippet}
        </Table>
      {:else}
        <Table
          label="Functions"
          columns={FUNCTIONS}
          rows={sorted(functions).filter((each) => nameOf(each).toLowerCase().includes(search))}
          key={(each) => `${each.component} ${each.function} ${each.builtIn}`}
        >
          {#snippet row(each: ServedFunction)}
            <td>
              <StateIcon
                state={isMissing(each) ? 'dead' : each.workers > 0 || each.builtIn ? 'succeeded' : 'none'}
                label={isMissing(each)
                  ? 'No worker serves it'
                  : each.workers > 0 || each.builtIn
                    ? 'Served'
                    : 'Not served'}
              />
            </td>
            <td class="mono">{nameOf(each)}</td>
            <td class={{ quiet: each.builtIn }}>{each.builtIn ? 'Built in' : servedBy(each, workers)}</td>
            <td class="number">{each.builtIn ? '' : each.pending.toLocaleString('en-US')}</td>
          {/snippet}
        </Table>
      {/if}
    </div>
  {/snippet}
</Data>

<style>
  .missing,
  .note {
    margin: 0 16px 8px;
    padding: 8px 11px;
    border-radius: var(--round);
    background: var(--failed-soft);
  }
  .note {
    background: var(--running-soft);
    color: var(--running-ink);
  }
</style>
