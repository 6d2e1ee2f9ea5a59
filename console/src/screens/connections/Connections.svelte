<script lang="ts">
  import { listResources } from '../../api/resources'
  import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
  import { session } from '../../api/session.svelte'
  import { load } from '../../lib/data.svelte'
  import { isUnsaved } from '../../lib/resource-form.svelte'
  import { href, route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import { ms } from '../../lib/time'
  import type { ScreenProps } from '../../screens'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Panel from '../../ui/Panel.svelte'
  import Search from '../../ui/Search.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Table, { type Column } from '../../ui/Table.svelte'
  import Time from '../../ui/Time.svelte'
  import ConnectionPanel from './ConnectionPanel.svelte'
  import { TYPES } from './auth'
  import { connectionOf } from './form'
  import { usage } from './usage'

  let { params }: ScreenProps = $props()

  const search = $derived(route.get('q').toLowerCase())
  const chosen = $derived(params.connection ?? '')
  const isNew = $derived(chosen === '' && route.get('new') !== '')

  const list = load((signal) => listResources('connection', signal), { every: 10_000 })
  const used = load(async (signal) => (session.can('flows.read') ? usage(signal) : undefined))
  const pauses = load(
    async (signal) => {
      const all = session.can('flows.read') ? await listResources('pause', signal) : []
      return all.flatMap(({ name, spec }) =>
        spec.case === 'pause' && (ms(spec.value.until) ?? 0) > Date.now() ? [{ ...spec.value, name }] : [],
      )
    },
    { every: 10_000 },
  )
  const pauseOf = ({ name }: Resource) => pauses.data?.find((pause) => pause.name === name)

  const COLUMNS: Column[] = [
    { title: 'State', width: '34px', silent: true },
    { title: 'Name', width: '24%' },
    { title: 'Authentication', width: '20%' },
    { title: 'Base address' },
    { title: 'Used by', width: '86px' },
    { title: 'Changed', width: '110px' },
  ]

  /** Returns the host with its path, without `https://`. */
  function domain(url: string): string {
    return url.replace(/^https:\/\//, '').replace(/\/$/, '')
  }

  /** Returns the sign of a connection, and why it does not work. */
  function look(resource: Resource): { state: 'succeeded' | 'dead' | 'skipped'; problem: string } {
    const connection = connectionOf(resource)
    // Revoking disables a connection and deletes its secrets.
    const isRevoked = resource.sealed.length === 0 && (connection?.auth?.type || 'none') !== 'none'
    if (connection?.disabled) return { state: 'skipped', problem: isRevoked ? 'revoked' : 'disabled' }
    const needs = connection?.status?.state === 'needsAuthorization'
    if (needs) return { state: 'dead', problem: 'needs authorization' }
    return pauseOf(resource) ? { state: 'skipped', problem: 'paused' } : { state: 'succeeded', problem: '' }
  }

  function close() {
    route.go('connections', { query: { q: route.get('q') } })
  }
</script>

<div class="with-panel">
  <div class="list">
    <PageHead title="Connections">
      {#snippet facts()}<Search label="Search connections" placeholder="Name or domain" />{/snippet}
      {#snippet actions()}
        {#if session.canSomewhere('connections.write')}
          <a class="button first" href={href('connections', { new: 1 })}>New connection</a>
        {/if}
      {/snippet}
    </PageHead>
    <Data from={list}>
      {#snippet children(connections)}
        {const shown = $derived(
          connections.filter((one) => {
            return `${one.name} ${connectionOf(one)?.baseUrl ?? ''}`.toLowerCase().includes(search)
          }),
        )}
        {#if connections.length === 0}
          <Empty
            text="A connection is an API, a database, a folder or a mail server that flows use: its address, and the secrets that it wants."
          />
        {:else if shown.length === 0}
          <Empty text="No connection matches.">
            <button type="button" class="button" onclick={() => route.set({ q: undefined })}>Show all</button>
          </Empty>
        {:else}
          <div class="table">
            <Table
              label="Connections"
              columns={COLUMNS}
              rows={shown}
              key={({ name }) => name}
              current={chosen}
              main
              follow
            >
              {#snippet row(one: Resource)}
                {const connection = $derived(connectionOf(one))}
                {const { state, problem } = $derived(look(one))}
                {const type = $derived(connection?.auth?.type || 'none')}
                {const flows = $derived(used.data?.(one.name)?.length ?? 0)}
                <td><StateIcon {state} label={problem || 'ready'} /></td>
                <td>
                  <a href={href(`connections/${encodeURIComponent(one.name)}`, { q: route.get('q') })}>{one.name}</a>
                  {#if isUnsaved('connection', one.name)}<span class="quiet">not saved</span>{/if}
                </td>
                <td>
                  {TYPES.find(({ value }) => value === type)?.label ?? type}{#if problem},
                    <span class={state}>{problem}</span>{/if}
                </td>
                <td class="mono">{domain(connection?.baseUrl ?? '')}</td>
                <td>{flows > 0 ? counted(flows, 'flow') : ''}</td>
                <td class="quiet"><Time at={ms(one.updatedAt)} as="ago" /></td>
              {/snippet}
            </Table>
          </div>
        {/if}
      {/snippet}
    </Data>
  </div>
  {#if isNew || list.data}
    {const resource = $derived(list.data?.find(({ name }) => name === chosen))}
    {#if isNew || resource}
      {#key chosen}
        <ConnectionPanel
          {resource}
          pause={resource && pauseOf(resource)}
          usedBy={used.data?.(chosen)}
          onchange={list.refresh}
          onclose={close}
        />
      {/key}
    {:else if chosen && !list.loading}
      <Panel title={chosen} onclose={close}><p>There is no connection with this name.</p></Panel>
    {/if}
  {/if}
</div>

<style>
  .dead {
    color: var(--failed-ink);
  }
  .skipped {
    color: var(--ink-3);
  }
</style>
