<script lang="ts">
  import { untrack } from 'svelte'
  import { access } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action } from '../../lib/data.svelte'
  import { ResourceForm } from '../../lib/resource-form.svelte'
  import { href } from '../../lib/route.svelte'
  import Copy from '../../ui/Copy.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import Panel from '../../ui/Panel.svelte'
  import SaveBar from '../../ui/SaveBar.svelte'
  import { accountOf, grantWords, grantsOf, permissionsOf, roleOf } from './accounts'

  interface Props {
    kind: 'user' | 'service_account'
    /** Unset for a new account. */
    resource: Resource | undefined
    roles: Resource[]
    onchange: () => void
    oncreate: (name: string) => void
    onclose: () => void
  }
  let { kind, resource, roles, onchange, oncreate, onclose }: Props = $props()

  const name = untrack(() => resource?.name ?? '')
  const isUser = $derived(kind === 'user')
  // The panel never shows the stored id: a copy of it would confirm nobody.
  let subject = $state('')
  const editing = untrack(
    () =>
      new ResourceForm({
        kind,
        resource: () => resource,
        read: accountOf,
        write: (account) => {
          const { text, disabled } = account
          const grants = grantsOf(account)
          const identity = subject ? { subject: subject.trim() } : undefined
          if (kind === 'user') return { case: 'user', value: { displayName: text, grants, disabled, identity } }
          const components = resource?.spec.case === 'serviceAccount' ? resource.spec.value.components : []
          return { case: 'serviceAccount', value: { description: text, grants, disabled, components } }
        },
      }),
  )
  const { save, remove, change } = editing
  const { form } = $derived(editing)
  const canWrite = $derived(session.can('access.write'))
  const identity = $derived(resource?.spec.case === 'user' ? resource.spec.value.identity : undefined)
  const pointer = $derived(isUser ? '/user' : '/service_account')

  const limits = $derived(new Map(form.limits))
  function limit(role: string, environment: string, isChosen: boolean) {
    const others = (limits.get(role) ?? []).filter((each) => each !== environment)
    const next = new Map(limits).set(role, isChosen ? [...others, environment] : others)
    // Without its last environment, the role would count in all of them.
    const roles = form.roles.filter((each) => next.get(each)?.length !== 0)
    change({ roles, limits: [...next].filter(([, names]) => names.length > 0) })
  }

  async function submit() {
    const saved = await save.run()
    onchange()
    if (saved && !resource) oncreate(saved.name)
  }

  async function askRemove() {
    const text =
      'All tokens and logins of the account end. What it has created stays. ' +
      'Private flows that only it owns stay hidden, and other flows cannot call them, until an administrator takes them over. ' +
      'The command “tidemill flow list --hidden” shows them.'
    if (!(await ask({ title: `Remove ${name}?`, text, verb: 'Remove' }))) return
    if (!(await remove.run())) return
    onchange()
    onclose()
  }

  const invite = action(async (requestId) => {
    const token = {
      owner: { case: 'user' as const, value: name },
      description: 'To choose a password',
      invitation: true,
    }
    // The name must be unique, and nobody needs it.
    return (await access.createToken({ name: `invitation-${requestId.slice(-12)}`, token, requestId })).url
  })
  let link = $state('')
</script>

<!-- @component A user or a service account: its roles, and how it signs in. -->
<Panel title={name || (isUser ? 'New user' : 'New service account')} width={420} {onclose}>
  <fieldset disabled={!canWrite}>
    {#if !resource}
      <Field label="Name" error={save.error} pointer="/name" hint={isUser ? 'To log in with. It stays.' : 'It stays.'}>
        {#snippet children(field)}
          <input {...field} value={form.name} oninput={(event) => change({ name: event.currentTarget.value })} />
        {/snippet}
      </Field>
    {/if}
    <Field
      label={isUser ? 'Name of the person' : 'Description'}
      error={save.error}
      pointer="{pointer}/{isUser ? 'displayName' : 'description'}"
    >
      {#snippet children(field)}
        <input {...field} value={form.text} oninput={(event) => change({ text: event.currentTarget.value })} />
      {/snippet}
    </Field>
    {#if identity}
      <Field
        label="Id at the provider"
        error={save.error}
        pointer="/user/identity"
        hint="Needed for a new role, because somebody else may have taken the name."
      >
        {#snippet children(field)}<input {...field} bind:value={subject} />{/snippet}
      </Field>
    {/if}
    <h3>Roles</h3>
    <ul>
      {#each roles as role (role.name)}
        <li>
          <label>
            <input
              type="checkbox"
              checked={form.roles.includes(role.name)}
              onchange={({ currentTarget: { checked } }) => {
                const others = form.roles.filter((each) => each !== role.name)
                change({ roles: checked ? [...others, role.name] : others })
              }}
            />
            {role.name}
            <span class="quiet one-line">{roleOf(role).description}</span>
          </label>
          {#if environments.areSeveral && form.roles.includes(role.name)}
            <div class="limits" role="group" aria-label="Environments of {role.name}">
              <span class="quiet">{limits.has(role.name) ? 'Only in' : 'Everywhere, or only in'}</span>
              {#each environments.names as environment (environment)}
                <label>
                  <input
                    type="checkbox"
                    checked={limits.get(role.name)?.includes(environment) ?? false}
                    onchange={(event) => limit(role.name, environment, event.currentTarget.checked)}
                  />
                  {environment}
                </label>
              {/each}
            </div>
          {/if}
        </li>
      {/each}
    </ul>
    <details>
      <summary>{permissionsOf(form.roles, roles).length} permissions</summary>
      <p class="mono">{permissionsOf(form.roles, roles).join(' ')}</p>
    </details>
    <label class="locked">
      <input
        type="checkbox"
        checked={form.disabled}
        onchange={(event) => change({ disabled: event.currentTarget.checked })}
      />
      Locked out: all tokens and logins are rejected
    </label>
  </fieldset>
  {#if identity}
    <p class="note">
      Logs in by single sign-on at {identity.issuer}.
      {#if identity.grants.length > 0}
        The groups there also give {grantWords(identity.grants)}.
      {/if}
    </p>
  {/if}

  {#if resource && canWrite}
    <div class="ways">
      {#if isUser}
        <button
          type="button"
          class="button"
          disabled={invite.running || form.disabled}
          onclick={async () => (link = (await invite.run()) ?? '')}
        >
          Link to choose a password
        </button>
      {:else}
        <a class="button" href={href('access/tokens', { new: 1, of: name })}>New token</a>
      {/if}
      <button type="button" class="button" onclick={askRemove} disabled={remove.running}>Remove…</button>
    </div>
    {#if link}
      <p class="note" role="status">
        Send this link to {name}. It works once, within an hour. <Copy text={link} label="Copy the link" />
        <code>{link}</code>
      </p>
    {:else if isUser}
      <p class="note quiet">A new user has no password until you send them this link.</p>
    {/if}
    <ErrorNote action={invite} />
    <ErrorNote action={remove} />
  {/if}
  {#snippet footer()}<SaveBar {editing} onsave={submit} isNew={!resource} {canWrite} />{/snippet}
</Panel>

<style>
  li label,
  .locked {
    display: flex;
    align-items: center;
    gap: 8px;
    min-height: 26px;
  }
  .limits {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 0 8px;
    padding-left: 28px;
  }
  details,
  .locked {
    margin-top: 8px;
  }
  summary {
    color: var(--ink-2);
    cursor: pointer;
  }
  .ways {
    display: flex;
    gap: 8px;
    margin-top: 16px;
  }
  .note {
    margin-top: 12px;
    padding: 9px 11px;
    border-radius: var(--round);
    background: var(--water);
    overflow-wrap: anywhere;
  }
</style>
