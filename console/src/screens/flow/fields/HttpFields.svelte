<script lang="ts">
  import type { Path } from '../../../lib/document/flow-text'
  import { isObject } from '../../../lib/graph/graph'
  import { METHODS, type Pasted, networkOf, originOf, pathBelow, readAddress } from '../../../lib/request/address'
  import { isCurl } from '../../../lib/request/curl'
  import { Unreadable } from '../../../lib/request/words'
  import Field from '../../../ui/Field.svelte'
  import ConnectionChoice from '../../connections/ConnectionChoice.svelte'
  import type { ConnectionForm } from '../../connections/form'
  import type { Usable } from '../../connections/names'
  import NameValues from '../NameValues.svelte'
  import Body from './Body.svelte'
  import FormField from './FormField.svelte'
  import { BODIES } from './forms'
  import { getInputs } from './inputs.svelte'
  import Template from './Template.svelte'

  interface Props {
    fields: Record<string, unknown>
    /** Name of the node's connection. */
    connection: string
    /** The key of the node that has that name. */
    connectionKey: string
    environment: string
    /** Changes members of the node, all in one step of the undo. */
    onchange: (changes: [Path, unknown][]) => void
    problem: (path: string) => string | undefined
  }
  let { fields, connection, connectionKey, environment, onchange, problem }: Props = $props()

  const inputs = getInputs()
  let choice = $state<ConnectionChoice>()
  const usable = $derived(choice?.usable() ?? [])
  const baseUrl = $derived(usable.find(({ name }) => name === connection)?.baseUrl.replace(/\/$/, '') ?? '')
  const stored = $derived(String(fields.url ?? `${baseUrl}${fields.path ?? ''}`))
  const method = $derived(String(fields.method ?? 'GET'))
  const hasBody = $derived(BODIES.some((name) => fields[name] !== undefined))

  /** The text that somebody is typing. It may contain a secret, so it reaches the draft only when it is complete. */
  let typed = $state<string>()
  let wrong = $state('')
  let leftOut = $state.raw<string[]>([])
  /** The connection that the last address needs, until it exists. */
  let needed = $state.raw<{ preset: Partial<ConnectionForm>; url: string; reason: string }>()

  const inFields = (changes: Record<string, unknown>) =>
    Object.entries(changes).map(([name, value]): [Path, unknown] => [['fields', name], value])
  const change = (changes: Record<string, unknown>) => onchange(inFields(changes))

  /** Returns the changes that lead to an address: by a connection and a path, or by a whole URL. */
  function addressed(name: string, address: string): [Path, unknown][] {
    const text = address || undefined
    const own = name ? { path: text, url: undefined } : { url: text, path: undefined }
    return [...inFields(own), [[connectionKey], name || undefined]]
  }

  function take(text: string) {
    let pasted: Pasted
    try {
      pasted = readAddress(text)
    } catch (error) {
      if (!(error instanceof Unreadable)) throw error
      ;[typed, wrong] = [text.replace(/\s*\n\s*/g, ' '), error.message]
      return
    }
    ;[typed, wrong, leftOut, needed] = [undefined, '', pasted.leftOut, undefined]
    const { url, login, isSecretUrl } = pasted
    const isPath = url === '' || url.startsWith('/')
    const fitting = usable.filter((each) => pathBelow(url, each.baseUrl) !== undefined)
    const found =
      fitting.find(({ name }) => name === connection) ?? fitting.sort((a, b) => b.baseUrl.length - a.baseUrl.length)[0]
    // A query that somebody types behind the address adds to the rows.
    const adds = !isCurl(text) && url.split('{%')[0] === stored.split('{%')[0] && isObject(fields.query)
    const query = adds && { query: { ...(fields.query as object), ...(pasted.fields.query as object) } }
    const address = found
      ? addressed(found.name, pathBelow(url, found.baseUrl) ?? '')
      : addressed(isPath ? connection : '', isSecretUrl ? '' : url)
    onchange([...address, ...inFields({ ...pasted.fields, ...query })])

    const networks = networkOf(url)
    if (!login && (found || (!networks && !isSecretUrl))) return
    const whole = isPath ? baseUrl + url : url
    const name = found?.name ?? (isPath ? connection : '')
    needed = {
      preset: { baseUrl: isSecretUrl ? url : originOf(whole), type: 'none', ...login, networks: networks ?? '' },
      url: whole,
      reason: name
        ? `The pasted secret is not stored: the node uses the connection ${name}.`
        : login || isSecretUrl
          ? 'The secret is not stored yet. It belongs in a connection, not in the flow.'
          : 'This address is in a private network, so it needs a connection that allows it.',
    }
    if (!name) choice?.create(needed.preset)
  }

  function connect(next: Usable | undefined) {
    const url = needed?.url ?? stored
    needed = undefined
    if (!next) return onchange(addressed('', url))
    const path = pathBelow(url, next.baseUrl) ?? fields.path ?? url.slice(originOf(url).length)
    onchange(addressed(next.name, String(path)))
  }

  function paste(event: ClipboardEvent) {
    const text = event.clipboardData?.getData('text/plain') ?? ''
    const { selectionStart } = event.target as HTMLInputElement
    if (
      !isCurl(text) &&
      !(/^\s*https?:\/\//i.test(text) && !/[?=]/.test((typed ?? stored).slice(0, selectionStart ?? 0)))
    )
      return
    event.preventDefault()
    take(text)
  }

  function setMethod(next: string) {
    inputs.release()
    const none = ['GET', 'HEAD'].includes(next) && Object.fromEntries(BODIES.map((name) => [name, undefined]))
    const whole = next.startsWith('P') && !hasBody && { body: '{% $ %}' }
    change({ method: next === 'GET' ? undefined : next, ...none, ...whole })
  }
</script>

<!-- @component The request of an `http` node. -->
<Field
  label="Address"
  hint="Paste an address or a cURL command."
  wrong={wrong ||
    (stored === '' ? undefined : (problem('fields/url') ?? problem('fields/path') ?? problem('fields/method')))}
>
  {#snippet children(field)}
    <div class="address">
      <select aria-label="Method" value={method} onchange={(event) => setMethod(event.currentTarget.value)}>
        {#each new Set([...METHODS, method]) as each (each)}<option>{each}</option>{/each}
      </select>
      <Template
        {...field}
        class="mono"
        label="Address"
        placeholder="https://api.example.com/orders"
        value={typed ?? stored}
        onchange={(text, picked) => (picked ? take(text) : (typed = text))}
        onpaste={paste}
        onkeydown={(event) => event.key === 'Enter' && typed !== undefined && take(typed)}
        onblur={({ relatedTarget }) => {
          // A click into the input continues the text.
          const isPicking = relatedTarget instanceof Element && relatedTarget.matches('[data-pick]')
          if (typed !== undefined && !isPicking) take(typed)
        }}
      />
    </div>
  {/snippet}
</Field>
{#if leftOut.length > 0}<p class="note" role="status">Left out: {leftOut.join(', ')}.</p>{/if}
{#if needed}
  {const { preset, reason } = $derived(needed)}
  <p class="note">
    {reason}
    {#if choice?.canCreate()}
      <button type="button" class="button small" onclick={() => choice?.create(preset)}>Create a connection</button>
    {/if}
  </p>
{/if}
<ConnectionChoice
  bind:this={choice}
  component="http"
  {environment}
  value={connection}
  onchange={connect}
  preset={needed?.preset ?? (originOf(stored) ? { baseUrl: originOf(stored), networks: networkOf(stored) ?? '' } : {})}
  wrong={stored === '' ? undefined : problem(connectionKey)}
/>
{#each [['query', 'Query'], ['headers', 'Headers']] as [name, label] (name)}
  {const value = $derived(fields[name])}
  {#if value === undefined || isObject(value)}
    <NameValues
      {label}
      {value}
      onchange={(next) => change({ [name]: next })}
      repeats={name === 'query'}
      problem={(key) => problem(`fields/${name}/${key.replaceAll('~', '~0').replaceAll('/', '~1')}`)}
    />
  {:else}
    <FormField
      field={{ path: name, label, kind: 'mapped' }}
      {value}
      onchange={(next) => change({ [name]: next })}
      wrong={problem(`fields/${name}`)}
    />
  {/if}
{/each}
{#if hasBody || !['GET', 'HEAD'].includes(method)}
  <Body {fields} onchange={change} wrong={BODIES.map((name) => problem(`fields/${name}`)).find(Boolean)} />
{/if}

<style>
  .address {
    display: grid;
    grid-template-columns: auto minmax(0, 1fr);
    gap: 4px;
  }
  select {
    padding: 0 2px;
  }
  .note {
    margin-bottom: 12px;
    padding: 7px 10px;
    border-radius: var(--round);
    background: var(--water);
    overflow-wrap: anywhere;
  }
</style>
