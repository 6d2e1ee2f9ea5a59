<script lang="ts">
  import { connections, resources } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import { ApiError } from '../../api/error'
  import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
  import { session } from '../../api/session.svelte'
  import { announce } from '../../lib/announce.svelte'
  import { action } from '../../lib/data.svelte'
  import { ms } from '../../lib/time'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Time from '../../ui/Time.svelte'
  import { connectionOf } from './form'
  import { callbackText } from './redirect'

  interface Props {
    resource: Resource
    /** The form has changes that the server does not know. */
    hasDraft: boolean
    onchange: () => void
  }
  let { resource, hasDraft, onchange }: Props = $props()

  const connection = $derived(connectionOf(resource))
  const status = $derived(connection?.status)
  const hasTokens = $derived(['oauth2', 'session'].includes(connection?.auth?.type ?? ''))
  const isReady = $derived(status?.state === 'ready')

  const authorize = action(async (requestId, { name, revision, updatedAt }: Resource) => {
    const answer = await connections.authorizeConnection({ name, requestId })
    if (!answer.url) return answer
    // The server ends the authorization if the addresses change from now on. So only earlier changes need this check.
    const now = (await resources.getResource({ kind: 'connection', name })).resource
    // A connection that was deleted and created again can have the same revision.
    if (now?.revision === revision && ms(now.updatedAt) === ms(updatedAt)) return answer
    onchange()
    throw new ApiError('rejected', 'Somebody has changed the connection. Check its addresses, and authorize again.')
  })
  /** Address of the provider, if the browser has not let us open a window. */
  let address = $state('')
  /** When the tokens were last renewed before somebody went to the provider. */
  let waits = $state<{ since: number | undefined; until: number }>()

  /** The window of the provider. */
  let page: Window | null = null
  /** Why the person has come back without an authorization. */
  let refusal = $state('')

  async function run() {
    ;[address, refusal] = ['', '']
    // Browsers open windows only at once after a click, so it is opened before the answer is there.
    page = open('', '_blank', 'popup,width=560,height=720')
    const answer = await authorize.run(resource)
    if (!answer?.url) {
      page?.close()
      if (answer) onchange()
      return
    }
    waits = { since: ms(status?.renewedAt), until: ms(answer.expiresAt) ?? Infinity }
    if (!page) {
      address = answer.url
      return
    }
    // The provider's page must not be able to change this one.
    page.opener = null
    page.location.href = answer.url
  }

  // Looks until the person has signed in.
  $effect(() => {
    if (!waits) return
    // A renewal of the old tokens leaves the authorization open.
    if (ms(status?.renewedAt) !== waits.since && isReady && !status?.authorizationExpiresAt) {
      waits = undefined
      ;[address, refusal] = ['', '']
      announce('The connection is authorized', { always: true })
      return
    }
    const { until } = waits
    const timer = setInterval(() => {
      // The server stores no refusal. Its pages for one say "not authorized".
      const text = callbackText(page)
      if (text.includes('not authorized')) {
        ;[waits, refusal] = [undefined, text]
        announce(text, { always: true })
        return page?.close()
      }
      // A provider can cut the link to its window, which then counts as closed. So the page continues to look.
      if (page?.closed) refusal = 'If the window of the provider has closed or refused, authorize again.'
      if (Date.now() < until) onchange()
      else [waits, address, refusal] = [undefined, '', 'Nobody has signed in in time.']
    }, 2000)
    return () => clearInterval(timer)
  })
</script>

<!-- @component The tokens that a connection has from its provider, and the button that gets new ones. -->
{#if hasTokens && connection && !connection.disabled}
  <div class={['status', { wrong: !isReady }]}>
    <StateIcon state={isReady ? 'succeeded' : 'dead'} label="" />
    <p>
      {#if isReady}
        Has valid tokens{#if status?.renewedAt}, renewed <Time at={ms(status.renewedAt)} as="ago" />{/if}.
      {:else}
        Needs authorization{status?.problem ? `: ${status.problem}` : '.'}
      {/if}
      {#if address}<a href={address} target="_blank" rel="noreferrer">Sign in at the provider</a>
      {:else if refusal}{refusal}
      {:else if waits}Sign in at the provider. Its window tells you if it refuses.{/if}
    </p>
    {#if session.can('connections.write', environments.of(resource.name))}
      <button
        type="button"
        class={['button small', { first: !isReady }]}
        onclick={run}
        disabled={authorize.running || hasDraft}
        title={hasDraft ? 'Save your changes first' : undefined}
      >
        {isReady ? 'Authorize again' : 'Authorize'}
      </button>
    {/if}
  </div>
  <ErrorNote action={authorize} />
{/if}

<style>
  .status {
    display: flex;
    align-items: center;
    gap: 9px;
    margin-bottom: 12px;
    padding: 8px 11px;
    border-radius: var(--round);
    background: var(--done-soft);
  }
  .wrong {
    background: var(--failed-soft);
  }
  p {
    flex: 1;
    overflow-wrap: anywhere;
  }
</style>
