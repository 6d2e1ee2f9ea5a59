<script lang="ts">
  import { onMount, untrack } from 'svelte'
  import { resources } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import type { Pause } from '../../api/generated/tidemill/v1/connection_pb'
  import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
  import { listResources } from '../../api/resources'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { DEFAULT } from '../../lib/environment'
  import { networkOf } from '../../lib/request/address'
  import { ResourceForm } from '../../lib/resource-form.svelte'
  import { href, route } from '../../lib/route.svelte'
  import { ms } from '../../lib/time'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import Icon from '../../ui/Icon.svelte'
  import Menu from '../../ui/Menu.svelte'
  import Panel from '../../ui/Panel.svelte'
  import SaveBar from '../../ui/SaveBar.svelte'
  import Segments from '../../ui/Segments.svelte'
  import Time from '../../ui/Time.svelte'
  import NameValues from '../flow/NameValues.svelte'
  import Authorization from './Authorization.svelte'
  import MoreSettings from './MoreSettings.svelte'
  import Preview from './Preview.svelte'
  import SecretField from './SecretField.svelte'
  import { type AuthField, GRANTS, TYPES, fieldsOf } from './auth'
  import { type ConnectionForm, EMPTY, connectionFrom, connectionOf, formOf, isMoved } from './form'
  import { PROVIDERS, providerOf, withProvider } from './providers'
  import RedirectHint from './RedirectHint.svelte'
  import { SCHEMES, schemeFor, startOf } from './schemes'

  interface Props {
    /** Unset for a new connection. */
    resource: Resource | undefined
    /** Set while the connection is paused. */
    pause?: Pause
    /** Names of the flows that use it, if they are known. */
    usedBy?: string[]
    /** The first values of a new connection. */
    preset?: ConnectionForm
    /** Takes a new connection. Without it, the page turns to that connection. */
    oncreate?: (created: Resource) => void
    onchange: () => void
    onclose: () => void
  }
  let { resource, pause, usedBy, preset, oncreate, onchange, onclose }: Props = $props()

  const users = $derived(usedBy ?? [])

  const name = untrack(() => resource?.name ?? '')
  const editing = new ResourceForm({
    kind: 'connection',
    resource: () => resource,
    read: (stored) => (stored ? formOf(stored) : (preset ?? EMPTY)),
    write: (form) => ({ case: 'connection', value: connectionFrom(form) }),
  })
  const { save, remove, change } = editing
  const { stored, form, isChanged } = $derived(editing)
  // The preset replaces what somebody has typed for another new connection, and leaves nothing behind.
  onMount(() => {
    if (!preset) return
    editing.undo()
    return editing.undo
  })
  const scheme = $derived(schemeFor(form.baseUrl))
  const moved = $derived(isMoved(form, stored))
  const canWrite = $derived(
    resource ? session.can('connections.write', environments.of(name)) : session.canSomewhere('connections.write'),
  )
  const nameHint = $derived.by(() => {
    const other = environments.names.find((each) => each !== DEFAULT && session.can('connections.write', each))
    return `Flows use this name, and it stays.${other ? ` Flows in ${other} get crm@${other} as crm.` : ''}`
  })

  const agents = load(async (signal) => (session.can('flows.read') ? listResources('agent', signal) : []))
  const agentNames = $derived(
    [...new Set([...(agents.data ?? []).map(({ name }) => name), stored.agent])].filter(Boolean),
  )

  function secret(path: string, value: string | undefined) {
    const { [path]: _, ...others } = form.secrets
    change({ secrets: value === undefined ? others : { ...others, [path]: value } })
  }

  async function submit(): Promise<boolean> {
    const saved = await save.run()
    onchange()
    if (!saved) return false
    if (!resource && oncreate) oncreate(saved)
    else if (!resource) route.go(`connections/${encodeURIComponent(saved.name)}`, { replace: true })
    return true
  }

  const revoke = action(async (requestId, resource: Resource | undefined) => {
    const connection = connectionOf(resource)
    if (!resource || !connection) return undefined
    const without = (part: string) => {
      const fields = resource.sealed.filter((path) => path.startsWith(`${part}.`))
      return Object.fromEntries(fields.map((path) => [path.slice(part.length + 1), '']))
    }
    const value = {
      ...connection,
      disabled: true,
      auth: connection.auth && { ...connection.auth, ...without('auth') },
      tls: connection.tls && { ...connection.tls, ...without('tls') },
    }
    return resources.applyResource({
      resource: { name, labels: resource.labels, spec: { case: 'connection', value } },
      requestId,
      expectedRevision: resource.revision,
    })
  })
  async function askRevoke() {
    const own = resource
    const text = 'Its secrets are deleted, and steps that use it fail until somebody gives it new ones.'
    if (!(await ask({ title: `Revoke ${name}?`, text, verb: 'Revoke' }))) return
    if (!(await revoke.run(own))) return
    editing.undo()
    onchange()
  }

  async function askRemove() {
    const text = `Its secrets are deleted too. ${usedBy ? 'No flow uses it.' : 'This fails if a flow uses it.'}`
    if (!(await ask({ title: `Remove ${name}?`, text, verb: 'Remove' }))) return
    if (!(await remove.run())) return
    onchange()
    onclose()
  }

  const fields = $derived(fieldsOf(form.type, form.grant, form.baseUrl))
  const isWide = ({ name, isLong }: AuthField) => isLong || name.endsWith('Url') || name === 'scopes'

  function setAddress(baseUrl: string) {
    const { logins } = schemeFor(baseUrl)
    // The suggested network follows the address. One that somebody has typed stays.
    const networks = form.networks === (networkOf(form.baseUrl) ?? '') ? (networkOf(baseUrl) ?? '') : form.networks
    const isKnown = baseUrl.includes('://')
    change({ baseUrl, networks, type: isKnown && !logins.includes(form.type) ? logins[0] : form.type })
  }

  /** The settings that some kinds of connections need: name, label and hint. */
  const PLACES = [
    ['from', 'Sender', 'Such as Shop <shop@example.com>'],
    ['hostKey', 'Key of the server', 'Its fingerprint, SHA256:… The test shows it: ask the owner to confirm it.'],
    ['endpoint', 'Address of the store', "Only for another one than the vendor's, such as https://minio.example"],
    [
      'networks',
      'Private networks',
      'Only for an address in your own network, such as 10.20.0.0/16. Needs cluster.write.',
    ],
  ] as const
</script>

<!-- @component A connection: its address, how it authenticates, and what a request then looks like. -->
<Panel title={name || 'New connection'} width={480} {onclose}>
  {#snippet head()}
    <h2 class="one-line">{name || 'New connection'}</h2>
    {#if resource && canWrite}
      <span>
        <Menu label="Revoke or remove" look="button plain small square">
          {#snippet button()}<Icon name="more" />{/snippet}
          <button type="button" onclick={askRevoke} disabled={stored.disabled && resource?.sealed.length === 0}>
            Revoke: delete its secrets…
          </button>
          <button
            type="button"
            onclick={askRemove}
            disabled={users.length > 0}
            title={users.length > 0 ? `Used by ${users.join(', ')}` : undefined}
          >
            Remove…{users.length > 0 ? ' (in use)' : ''}
          </button>
        </Menu>
      </span>
    {/if}
  {/snippet}

  {#if preset}
    <p class="hint">
      {preset.networks ? 'This address is in a private network, which only a connection can allow.' : ''} A connection keeps
      the address and the secret outside of the flow. Other flows can use it too.
    </p>
  {/if}
  <ErrorNote action={revoke} />
  <ErrorNote action={remove} />
  {#if form.disabled}
    <p class="disabled">
      Disabled: steps that use it fail.
      {#if canWrite}
        <button type="button" class="button small" onclick={() => change({ disabled: false })}>Enable</button>
      {/if}
    </p>
  {/if}
  {#if pause}
    <p class="disabled">
      <span>
        Paused until <Time at={ms(pause.until)} />{pause.reason && ` (${pause.reason})`}: its built-in steps wait.
      </span>
    </p>
  {/if}
  {#if resource}<Authorization {resource} hasDraft={isChanged} {onchange} />{/if}

  <fieldset disabled={!canWrite}>
    {#if !resource}
      <Field label="Name" error={save.error} pointer="/name" hint={nameHint}>
        {#snippet children(field)}
          <input {...field} value={form.name} oninput={(event) => change({ name: event.currentTarget.value })} />
        {/snippet}
      </Field>
      <Field label="Kind">
        {#snippet children(field)}
          <select
            {...field}
            value={scheme.label}
            onchange={(event) => change(startOf(SCHEMES[event.currentTarget.selectedIndex]))}
          >
            {#each SCHEMES as { label } (label)}<option>{label}</option>{/each}
          </select>
        {/snippet}
      </Field>
    {/if}
    <Field
      label="Base address"
      error={save.error}
      pointer="/connection/baseUrl"
      hint="Such as {scheme.example}. All requests stay below it."
    >
      {#snippet children(field)}
        <input
          {...field}
          class="mono"
          type="url"
          value={form.baseUrl}
          oninput={(event) => setAddress(event.currentTarget.value)}
        />
      {/snippet}
    </Field>
    {#if agentNames.length > 0}
      <Field label="Requests are sent from" error={save.error} pointer="/connection/agent">
        {#snippet children(field)}
          <select {...field} value={form.agent} onchange={(event) => change({ agent: event.currentTarget.value })}>
            <option value="">The cluster</option>
            {#each agentNames as agent (agent)}<option value={agent}>The agent {agent}</option>{/each}
          </select>
        {/snippet}
      </Field>
    {/if}

    {#each PLACES as [name, label, hint] (name)}
      {#if scheme.options.includes(name) && !(name === 'networks' && form.agent)}
        <Field
          {label}
          {hint}
          error={save.error}
          pointer="/connection/{name}"
          wrong={save.error?.at(`/connection/${name}/0`)}
        >
          {#snippet children(field)}
            <input {...field} value={form[name]} oninput={(event) => change({ [name]: event.currentTarget.value })} />
          {/snippet}
        </Field>
      {/if}
    {/each}
    {#if scheme.options.includes('plain')}
      <label class="check plain">
        <input
          type="checkbox"
          checked={form.plain}
          onchange={(event) => change({ plain: event.currentTarget.checked })}
        />
        Without TLS: passwords and data travel in clear
      </label>
    {/if}

    <div class="types">
      <span class="name">Authentication</span>
      <Segments
        label="Authentication"
        options={TYPES.filter(({ value }) => scheme.logins.includes(value))}
        value={form.type}
        onchange={(type) => change({ type })}
      />
    </div>
    {#if form.type === 'oauth2'}
      <Field label="Who authorizes it" error={save.error} pointer="/connection/auth/grant">
        {#snippet children(field)}
          <select {...field} value={form.grant} onchange={(event) => change({ grant: event.currentTarget.value })}>
            {#each GRANTS as { value, label } (value)}<option {value}>{label}</option>{/each}
          </select>
        {/snippet}
      </Field>
    {/if}
    {#if form.type === 'oauth2' && form.grant === 'authorizationCode'}
      <Field label="Provider" hint="Register an app there. It gives you the client id and the secret.">
        {#snippet children(field)}
          <select
            {...field}
            value={providerOf(form)?.name ?? ''}
            onchange={(event) => change(withProvider(form, event.currentTarget.value))}
          >
            <option value="">Another one</option>
            {#each PROVIDERS as { name } (name)}<option>{name}</option>{/each}
          </select>
        {/snippet}
      </Field>
      <RedirectHint />
    {/if}
    <div class="fields">
      {#each fields as field (field.name)}
        <div class={{ wide: isWide(field), short: field.name === 'prefix' || field.name === 'in' }}>
          {#if field.isSecret}
            <SecretField
              label={field.label}
              path="auth.{field.name}"
              isStored={resource?.sealed.includes(`auth.${field.name}`) ?? false}
              isMoved={moved}
              isOptional={field.isOptional}
              isLong={field.isLong}
              value={form.secrets[`auth.${field.name}`]}
              onchange={(value) => secret(`auth.${field.name}`, value)}
              error={save.error}
            />
          {:else}
            <Field label={field.label} hint={field.hint} error={save.error} pointer="/connection/auth/{field.name}">
              {#snippet children(attributes)}
                {#if field.options}
                  <select
                    {...attributes}
                    value={form.texts[field.name] ?? ''}
                    onchange={(event) => change({ texts: { ...form.texts, [field.name]: event.currentTarget.value } })}
                  >
                    {#each field.options as { value, label } (value)}<option {value}>{label}</option>{/each}
                  </select>
                {:else}
                  <input
                    {...attributes}
                    class={{ mono: isWide(field) }}
                    value={form.texts[field.name] ?? ''}
                    oninput={(event) => change({ texts: { ...form.texts, [field.name]: event.currentTarget.value } })}
                  />
                {/if}
              {/snippet}
            </Field>
          {/if}
        </div>
      {/each}
      {#if form.type === 'session'}
        {#each [{ name: 'path', label: 'Path of the login', hint: 'The user name and the password are sent there as JSON.' }, { name: 'token', label: 'Where the token is', hint: 'Such as {% $response.body.token %}. Empty: cookies.' }] as const as { name, label, hint } (name)}
          <div class="wide">
            <Field {label} {hint} error={save.error} pointer="/connection/auth/login/{name}">
              {#snippet children(attributes)}
                <input
                  {...attributes}
                  class="mono"
                  value={form.login[name]}
                  oninput={(event) => change({ login: { ...form.login, [name]: event.currentTarget.value } })}
                />
              {/snippet}
            </Field>
          </div>
        {/each}
      {/if}
    </div>
    {#if form.type === 'oauth2'}
      <NameValues
        label="Parameters for the provider"
        value={form.parameters}
        onchange={(parameters) => change({ parameters: parameters ?? {} })}
        isLiteral
      />
    {/if}
    {#if scheme.options.includes('headers')}
      <NameValues
        label="Additional headers"
        value={form.headers}
        onchange={(headers) => change({ headers: headers ?? {} })}
        isLiteral
      />
    {/if}
    <MoreSettings {form} error={save.error} onchange={change}>
      <SecretField
        label="Private key"
        path="tls.key"
        isStored={resource?.sealed.includes('tls.key') ?? false}
        isMoved={moved}
        isLong
        value={form.secrets['tls.key']}
        onchange={(value) => secret('tls.key', value)}
        error={save.error}
      />
    </MoreSettings>
  </fieldset>

  <!-- The result of a test does not hold after a revocation. -->
  {#key stored.disabled}
    <Preview
      {form}
      name={resource?.name}
      beforeTest={async () => !isChanged || (await submit())}
      isSaved={!isChanged}
      {canWrite}
      onpath={(testPath) => change({ testPath })}
    />{/key}

  {#snippet footer()}
    <SaveBar {editing} onsave={submit} isNew={!resource} {canWrite}>{@render used()}</SaveBar>
  {/snippet}
</Panel>

{#snippet used()}
  <span class="used one-line">
    {#if users.length > 0}
      Used by {#each users.slice(0, 3) as flow, index (flow)}{index > 0 ? ', ' : ''}<a
          href={href(`flows/${encodeURIComponent(flow)}`)}
        >
          {flow}
        </a>{/each}{users.length > 3 ? ` and ${users.length - 3} more` : ''}
    {:else if resource && usedBy}
      No flow uses it.
    {/if}
  </span>
{/snippet}

<style>
  h2 {
    flex: 1;
  }
  .disabled {
    display: flex;
    align-items: center;
    justify-content: space-between;
    margin-bottom: 12px;
    padding: 6px 11px;
    border-radius: var(--round);
    background: var(--idle-soft);
  }
  .plain {
    margin-bottom: 12px;
  }
  .types {
    display: flex;
    flex-direction: column;
    gap: 4px;
    margin-bottom: 12px;
  }
  .name {
    color: var(--ink-2);
  }
  .fields {
    display: flex;
    flex-wrap: wrap;
    gap: 0 8px;
  }
  .fields > div {
    flex: 1 1 200px;
    min-width: 0;
  }
  .fields > .wide {
    flex-basis: 100%;
  }
  .fields > .short {
    flex: 0 0 112px;
  }
  .hint {
    margin-bottom: 12px;
    color: var(--ink-2);
    font-size: 12px;
    overflow-wrap: anywhere;
  }
  .used {
    flex: 1;
    color: var(--ink-2);
  }
</style>
