<script lang="ts">
  import { journal } from '../../api/rare-clients'
  import { commands } from '../../lib/commands.svelte'
  import { load } from '../../lib/data.svelte'
  import { idText, partitionOf, shortId } from '../../lib/id'
  import { href, route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import { clock } from '../../lib/time'
  import Empty from '../../ui/Empty.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Panel from '../../ui/Panel.svelte'
  import Table, { type Column } from '../../ui/Table.svelte'
  import { type Line, firstBreak } from './chain'
  import RecordDetail from './RecordDetail.svelte'
  import { LINES_MAX, Tail } from './tail.svelte'

  const execution = $derived(route.get('execution'))
  const flow = $derived(route.get('flow'))
  // The id of an execution contains its partition.
  const partition = $derived(partitionOf(execution) ?? Number(route.get('partition') || 0))
  let paused = $state(false)
  let checked = $state('')

  const heads = load((signal) => journal.getHeads({}, { signal }))
  const tail = new Tail(() => ({ partition, execution, flow, paused }))
  const cut = $derived(heads.data?.heads.find((head) => head.partition === partition)?.cut)
  const chosen = $derived(tail.lines.find(({ record }) => `${record?.seq}` === route.get('record')))

  const COLUMNS: Column[] = [
    { title: 'Number', width: '90px', right: true },
    { title: 'Time', width: '90px' },
    { title: 'What happened', width: '190px', stays: true },
    { title: 'By', width: '150px' },
    { title: 'Concerns', width: '230px' },
    { title: 'Detail' },
  ]

  commands(() => [{ title: paused ? 'Follow the journal' : 'Hold the journal', keys: 'space', run: hold }])

  function hold() {
    paused = !paused
  }

  function choose(text: string) {
    const id = text.trim()
    checked = ''
    const isExecution = id.startsWith('exe_')
    route.set({ execution: isExecution ? id : '', flow: isExecution ? '' : id, record: '' })
  }

  function verify() {
    const lines = tail.inOrder()
    const index = firstBreak(lines)
    const from = lines[0]?.record?.seq
    checked =
      index === undefined
        ? `These ${counted(lines.length, 'record')}${from ? `, from ${from} on,` : ''} are whole: nobody has changed, ` +
          'removed or added one between them. `tidemill journal verify` checks everything, on all nodes.'
        : `The chain is broken at record ${lines[index].record?.seq ?? 'of another tenant'}. Save the journals of all nodes now.`
  }

  /** Returns what the address says about the list, for links to a record. */
  function filters() {
    return { partition: route.get('partition'), execution, flow }
  }

  function keyOf({ entry }: Line): string {
    return entry.hash.join()
  }
</script>

<div class="journal">
  <PageHead title="Journal">
    {#snippet facts()}
      <select
        aria-label="Partition"
        value={partition}
        onchange={(event) => route.set({ partition: event.currentTarget.value, execution: '', record: '' })}
      >
        {#each heads.data?.heads ?? [{ partition: 0 }] as head (head.partition)}
          <option value={head.partition}>{head.partition === 0 ? 'Catalog' : `Partition ${head.partition}`}</option>
        {/each}
      </select>
      <input
        type="search"
        class="mono"
        aria-label="Id of an execution or a flow"
        placeholder="exe_… or flw_…"
        value={execution || flow}
        onchange={(event) => choose(event.currentTarget.value)}
      />
    {/snippet}
    {#snippet actions()}
      {#if !execution && !flow}
        <button type="button" class="button" onclick={verify} disabled={tail.lines.length === 0}>Verify</button>
      {/if}
      <button type="button" class="button" onclick={hold} aria-pressed={paused}>{paused ? 'Follow' : 'Hold'}</button>
    {/snippet}
  </PageHead>

  <div class="page">
    <div class="list">
      <ErrorNote error={tail.error} />
      {#if checked}<p class="checked" role="status">{checked}</p>{/if}
      {#if cut?.removedSeq && (execution || flow)}
        <p class="checked">
          The nodes no longer have the records 1 to {cut.removedSeq}.
          {cut.archivedSeq
            ? `Look for them in the archive${cut.archive && ` at ${cut.archive}`}.`
            : 'No archive has them.'}
        </p>
      {/if}
      {#if tail.lines.length === 0}
        <Empty
          text={(execution || flow) && !tail.error
            ? 'No record yet. The whole journal is being searched.'
            : 'No record has arrived yet.'}
        />
      {:else}
        <Table
          label="Records"
          columns={COLUMNS}
          rows={tail.lines}
          key={keyOf}
          current={chosen && keyOf(chosen)}
          height={28}
          main
          follow
        >
          {#snippet row({ record }: Line)}
            {#if record}
              {const id = $derived(idText('exe', record.executionId))}
              <td class="number">
                <a href={href('journal', { ...filters(), record: `${record.seq}` })}>{record.seq}</a>
              </td>
              <td class="mono">{clock(Number(record.atUs / 1000n))}</td>
              <td>{record.kind}</td>
              <td class="quiet">{record.actor}</td>
              <td class="mono">
                {id ? shortId(id) : record.flowId.length ? shortId(idText('flw', record.flowId)) : ''}
                {record.node}
              </td>
              <td class="quiet" title={record.detail}>{record.detail}</td>
            {:else}
              <td></td><td></td>
              <td colspan="4" class="quiet">A record of another tenant</td>
            {/if}
          {/snippet}
        </Table>
        {#if tail.lines.length === LINES_MAX}
          <p class="quiet">The last {LINES_MAX} records. <code>tidemill journal export</code> saves all of them.</p>
        {/if}
      {/if}
    </div>
    {#if chosen?.record}
      <Panel title={chosen.record.kind} subtitle="record {chosen.record.seq}" onclose={() => route.set({ record: '' })}>
        <RecordDetail record={chosen.record} hash={chosen.entry.hash} />
      </Panel>
    {/if}
  </div>
</div>

<style>
  .journal {
    display: flex;
    flex-direction: column;
    height: 100%;
  }
  .page {
    display: flex;
    flex: 1;
    min-height: 0;
  }
  .list {
    flex: 1;
    min-width: 0;
    padding: 0 16px 16px;
    overflow: auto;
  }
  input {
    width: 260px;
    max-width: 100%;
  }
  .checked {
    margin-bottom: 8px;
    padding: 8px 11px;
    border-radius: var(--round);
    background: var(--water);
  }
</style>
