<script lang="ts">
  import { listResources } from '../../api/resources'
  import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
  import { session } from '../../api/session.svelte'
  import { load } from '../../lib/data.svelte'
  import { isUnsaved } from '../../lib/resource-form.svelte'
  import { href, route } from '../../lib/route.svelte'
  import { ms, now } from '../../lib/time'
  import type { ScreenProps } from '../../screens'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Panel from '../../ui/Panel.svelte'
  import Search from '../../ui/Search.svelte'
  import Table, { type Column } from '../../ui/Table.svelte'
  import Time from '../../ui/Time.svelte'
  import AccountPanel from './AccountPanel.svelte'
  import NewToken from './NewToken.svelte'
  import RolePanel from './RolePanel.svelte'
  import TokenPanel from './TokenPanel.svelte'
  import { LISTS, type ListName, accountOf, grantWords, grantsOf, ownerOf, roleOf, tokenOf } from './accounts'

  let { params }: ScreenProps = $props()

  const DAY = 86_400_000
  const list = $derived(LISTS.find(({ path }) => path === params.kind) ?? LISTS[0])
  const chosen = $derived(params.name ?? '')
  const isNew = $derived(chosen === '' && route.get('new') !== '')
  const search = $derived(route.get('q').toLowerCase())
  const canWrite = $derived(session.can('access.write'))

  const found = load((signal) => listResources(list.kind, signal), { every: 10_000, of: () => list.kind })
  const roles = load((signal) => listResources('role', signal), { every: 30_000 })
  const resource = $derived(found.data?.find(({ name }) => name === chosen))

  const tabs = $derived(
    LISTS.map(({ path, label }) => ({ label, href: href(`access/${path}`), current: path === list.path })),
  )

  const COLUMNS: Record<ListName, Column[]> = {
    users: [{ title: 'Name', width: '26%' }, { title: 'Person', width: '26%' }, { title: 'Roles' }],
    programs: [{ title: 'Name', width: '26%' }, { title: 'Description', width: '34%' }, { title: 'Roles' }],
    roles: [{ title: 'Name', width: '22%' }, { title: 'Description', width: '34%' }, { title: 'Permissions' }],
    tokens: [
      { title: 'Name', width: '26%' },
      { title: 'Of' },
      { title: 'Ends in', width: '70px' },
      { title: 'Expires', width: '130px' },
      { title: 'Last used', width: '110px' },
    ],
  }

  function address(name: string): string {
    return href(`access/${list.path}/${encodeURIComponent(name)}`, { q: route.get('q') })
  }

  function close() {
    route.go(`access/${list.path}`, { query: { q: route.get('q') } })
  }

  function created(name: string) {
    found.refresh()
    route.go(`access/${list.path}/${encodeURIComponent(name)}`, { replace: true })
  }
</script>

<div class="with-panel">
  <div class="list">
    <PageHead title="Access" {tabs}>
      {#snippet actions()}
        <Search label="Search {list.label.toLowerCase()}" placeholder="Name" width={200} />
        {#if canWrite}
          <a class="button first" href={href(`access/${list.path}`, { new: 1 })}>New {list.one}</a>
        {/if}
      {/snippet}
    </PageHead>
    <Data from={found}>
      {#snippet children(all)}
        {const shown = $derived(all.filter(({ name }) => name.toLowerCase().includes(search)))}
        {#if shown.length === 0}
          <Empty text={search ? `No ${list.one} has this name.` : `There is no ${list.one} yet.`}>
            {#if search}
              <button type="button" class="button" onclick={() => route.set({ q: undefined })}>Show all</button>
            {/if}
          </Empty>
        {:else}
          <div class="table">
            <Table
              label={list.label}
              columns={COLUMNS[list.path]}
              rows={shown}
              key={({ name }) => name}
              current={chosen}
              main
              follow
            >
              {#snippet row(one: Resource)}
                <td>
                  <a href={address(one.name)}>{one.name}</a>
                  {#if isUnsaved(list.kind, one.name)}<span class="quiet">not saved</span>{/if}
                </td>
                {#if list.path === 'tokens'}
                  {const token = $derived(tokenOf(one))}
                  {const expires = $derived(ms(token?.expiresAt))}
                  <td>{token ? ownerOf(token) : ''}</td>
                  <td class="mono">…{token?.lastFour}</td>
                  <td class={{ soon: expires !== undefined && expires - now() < 14 * DAY }}>
                    {#if expires}<Time at={expires} as="ago" />{:else}never{/if}
                  </td>
                  <td class="quiet"><Time at={ms(token?.lastUsedAt)} as="ago" /></td>
                {:else if list.path === 'roles'}
                  {const role = $derived(roleOf(one))}
                  <td>{role.description}</td>
                  <td class="quiet" title={role.permissions.join('\n')}>{role.permissions.join(', ')}</td>
                {:else}
                  {const account = $derived(accountOf(one))}
                  <td>{account.text}</td>
                  <td>
                    {grantWords(grantsOf(account))}
                    {#if account.disabled}<span class="quiet">locked out</span>{/if}
                  </td>
                {/if}
              {/snippet}
            </Table>
          </div>
        {/if}
      {/snippet}
    </Data>
  </div>
  {#if list.path === 'tokens'}
    {#if isNew}
      <NewToken onclose={close} onchange={found.refresh} />
    {:else if resource}
      {#key chosen}<TokenPanel {resource} onclose={close} onchange={found.refresh} />{/key}
    {/if}
  {:else if isNew || resource}
    {#key `${list.path} ${chosen}`}
      {#if list.path === 'roles'}
        <RolePanel {resource} all={roles.data ?? []} onclose={close} onchange={found.refresh} oncreate={created} />
      {:else}
        <AccountPanel
          kind={list.kind === 'user' ? 'user' : 'service_account'}
          {resource}
          roles={roles.data ?? []}
          onclose={close}
          onchange={found.refresh}
          oncreate={created}
        />
      {/if}
    {/key}
  {:else if chosen && found.data && !found.loading}
    <Panel title={chosen} onclose={close}><p>There is no {list.one} with this name.</p></Panel>
  {/if}
</div>

<style>
  .soon {
    color: var(--running-ink);
  }
</style>
