<script lang="ts">
  import { untrack } from 'svelte'
  import { flows } from '../../api/client'
  import type { Message } from '../../api/generated/tidemill/v1/common_pb'
  import { ExecutionTrigger } from '../../api/generated/tidemill/v1/execution_pb'
  import { type Flow, FlowStatus } from '../../api/generated/tidemill/v1/flow_pb'
  import { load } from '../../lib/data.svelte'
  import { reference } from '../../lib/environment'
  import { scheduleOf } from '../../lib/schedule/spec'
  import { ms } from '../../lib/time'
  import { webhookOf } from '../../lib/trigger'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import { lastExecutions } from './last-executions'
  import { firstMessage } from './play'
  import { CHANGED, watchDraft } from './seen-draft'
  import WebhookAddress from './WebhookAddress.svelte'

  interface Props {
    flow: Flow
    onplay: (message: Message) => void
    /** Missing if the person may not publish. */
    onpublish?: () => void
    onclose: () => void
  }
  let { flow, onplay, onpublish, onclose }: Props = $props()

  const isChanged = watchDraft(() => flow)

  // The flow is fetched again and again. These values change less often.
  const stored = $derived(reference(flow))
  const name = $derived(flow.name)
  const version = $derived(flow.status === FlowStatus.ACTIVE ? flow.activeVersion : 0)
  const isOpen = load(
    async (signal) => {
      if (version === 0) return false
      const answer = await flows.getFlowVersion({ flow: stored, version }, { signal })
      const document: unknown = JSON.parse(answer.version?.document || '{}')
      return !scheduleOf(document) && webhookOf(document) !== false
    },
    { of: () => version },
  )

  /** Start of the newest execution before the wait. It comes from the server, whose clock may differ from this one. */
  let since: number | undefined
  const next = load(
    async (signal) => {
      if (!isOpen.data) return undefined
      const { executions } = await lastExecutions(name, 20, signal)
      const before = (since ??= ms(executions[0]?.startedAt) ?? 0)
      const found = executions.findLast(
        ({ trigger, startedAt }) => trigger === ExecutionTrigger.WEBHOOK && (ms(startedAt) ?? 0) > before,
      )
      return { message: found && (await firstMessage(found.id)) }
    },
    { every: 1000 },
  )
  $effect(() => {
    const message = next.data?.message
    if (message && !isChanged()) untrack(() => onplay(message))
  })
</script>

<!-- @component Waits until the active version gets a webhook request, and plays the draft with a copy of it. -->
<Dialog title="Play with the next request" subtitle={name} width={560} {onclose}>
  {#if isChanged()}
    <p role="alert">{CHANGED}</p>
  {:else if isOpen.data === false}
    <p>
      {version === 0 ? 'This flow is not active' : `Version ${version} has no webhook`}, so its address rejects all
      requests. A draft has no address of its own.
    </p>
    <p>
      Publish and deploy it first. A version with one harmless node is enough to receive requests. Or paste an example
      in <i>Play with another message</i>.
    </p>
  {:else if next.data}
    <p class="waits" role="status"><StateIcon state="running" label="" /> Waiting for a request to this address:</p>
    <WebhookAddress {flow} />
    <p class="quiet after">
      <b>Version {version} handles the request for real</b>, and answers it. Then the draft runs once with a copy. If
      the draft acts on other systems, it asks you first. A request that version {version} rejects does not count.
    </p>
  {:else}
    <p class="quiet">Loading …</p>
  {/if}
  <ErrorNote error={isOpen.error ?? next.error} />
  {#snippet footer()}
    <button type="button" class="button" onclick={onclose}>Cancel</button>
    {#if isOpen.data === false && onpublish}
      <button type="button" class="button first" onclick={onpublish}>Publish and deploy …</button>
    {/if}
  {/snippet}
</Dialog>

<style>
  p {
    margin-bottom: 8px;
  }
  .waits {
    display: flex;
    align-items: center;
    gap: 8px;
  }
  .after {
    margin-top: 12px;
  }
</style>
