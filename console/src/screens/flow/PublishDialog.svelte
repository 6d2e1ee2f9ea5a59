<script lang="ts">
  import { executions, flows } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import { ApiError } from '../../api/error'
  import { ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
  import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
  import { announce } from '../../lib/announce.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { type Difference, jsonDifferences } from '../../lib/document/difference'
  import { DEFAULT, plainName, reference } from '../../lib/environment'
  import { href } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Differences from './Differences.svelte'
  import type { Draft } from './draft.svelte'
  import { hasOpenWebhook } from './open-webhook'
  import { Review } from './review.svelte'
  import { lastStarted, startVersion } from './start-version'

  interface Props {
    flow: Flow
    draft: Draft
    /** Differences from the last version. */
    changes: Difference[]
    /** The person may start flows. */
    canDeploy: boolean
    onclose: () => void
    ondone: () => void
  }
  let { flow, draft, changes, canDeploy, onclose, ondone }: Props = $props()

  // svelte-ignore state_referenced_locally
  const review = new Review(draft)
  // svelte-ignore state_referenced_locally
  const opened = flow.document
  // svelte-ignore state_referenced_locally
  const openedVersion = flow.latestVersion
  let isRenewed = $state(false)
  /** `changes` lacks the changes of others if the flow has no version, or if they have published them too. */
  const lacksChanges = $derived(flow.latestVersion === 0 || (isRenewed && flow.latestVersion !== openedVersion))
  const newChanges = $derived(lacksChanges && opened !== flow.document ? jsonDifferences(opened, flow.document) : [])

  /** Without changes, there is nothing to publish: only the last version can be deployed. */
  const publishes = $derived(changes.length > 0 || flow.latestVersion === 0)
  const next = $derived(publishes ? flow.latestVersion + 1 : flow.latestVersion)
  const verb = $derived(publishes ? 'Publish and deploy' : 'Deploy')

  const isAllowed = $derived(publishes ? draft.canWrite : canDeploy)

  const where = $derived(environments.areSeveral && canDeploy ? ` in ${flow.environment || DEFAULT}` : '')

  const flowId = $derived(reference(flow))
  const last = $derived(lastStarted(flow))
  /** The version that ran last, unless `changes` compares with it. Somebody else may have published the later ones. */
  const older = $derived(canDeploy && isAllowed && last !== flow.latestVersion ? last : 0)
  const olderName = $derived(
    older === flow.activeVersion ? `the active version ${older}` : `version ${older}, which ran last`,
  )
  const active = load(
    async (signal) =>
      older > 0 ? (await flows.getFlowVersion({ flow: flowId, version: older }, { signal })).version : undefined,
    { of: () => `${flowId} ${older}` },
  )
  const sinceActive = $derived(active.data && jsonDifferences(active.data.document, flow.document))
  const isCompared = $derived(older === 0 || sinceActive !== undefined)

  const running = load(async (signal) => {
    if (flow.activeVersion === 0) return 0
    const request = { flow: flow.name, states: [ExecutionState.RUNNING], page: { size: 100 } }
    return (await executions.listExecutions(request, { signal })).executions.length
  })

  /** The error code for a component that no worker serves. */
  const NOT_SERVED = 'TM0107'
  /** The error code for a version that somebody has taken back. */
  const TAKEN_BACK = 'TM0170'

  const run = action(async (requestId, deploys: boolean, withoutWorkers: boolean) => {
    // A repeated request comes here too, and `flow` may have the version of somebody else by then.
    review.check()
    // The page can show another flow by the time of the start.
    const target = flow
    const id = reference(target)
    let version = flow.latestVersion
    if (publishes) {
      // The server rejects this revision if it has a newer one that the page has not fetched yet.
      const expectedRevision = await review.revision()
      const answer = await flows.publishFlow({ flow: id, expectedRevision, requestId })
      version = answer.version?.version ?? version
    } else {
      // `changes` is also empty if the page lacks the version, or has that of another flow with this name.
      const seen = flow.document
      const found = await flows.getFlowVersion({ flow: id, version })
      if (jsonDifferences(found.version?.document ?? '{}', seen).length > 0)
        throw new ApiError('rejected', `Version ${version} differs from the draft. Check it under Versions.`)
    }
    if (deploys) await startVersion(target, version, `${requestId}-start`, withoutWorkers)
    announce(deploys ? `Version ${version} is active` : `Version ${version} is published`, { always: true })
    ondone()
  })

  async function go(deploys: boolean, withoutWorkers = false) {
    if (deploys && !isCompared) return
    await run.run(deploys, withoutWorkers)
    if (!run.error) onclose()
  }

  function showNew() {
    run.clear()
    review.renew()
    isRenewed = true
  }
</script>

<Dialog
  title={!isAllowed ? 'Draft' : canDeploy ? verb : 'Publish'}
  subtitle="{plainName(flow)}{where}, version {next}"
  width={560}
  {onclose}
  onsubmit={() => void go(canDeploy)}
>
  {#if review.isOutdated}
    <p role="alert">Somebody else has changed the draft since you opened this dialog.</p>
    <p class="what"><button type="button" class="button" onclick={showNew}>Show the new changes</button></p>
  {:else if older > 0}
    {#if sinceActive}
      <h3>{counted(sinceActive.length, 'change')} from {olderName}</h3>
      <div class="changes"><Differences differences={sinceActive} /></div>
    {:else if active.error}
      <ErrorNote error={active.error} />
    {:else}
      <p class="quiet">Comparing with version {older} …</p>
    {/if}
  {:else if publishes && flow.latestVersion > 0}
    <h3>{counted(changes.length, 'change')} since version {flow.latestVersion}</h3>
    <div class="changes"><Differences differences={changes} /></div>
  {:else if publishes}
    <p>This becomes the first version. Versions never change, so what runs is always what was published.</p>
  {/if}
  {#if !review.isOutdated && newChanges.length > 0}
    <h3 class="what">{counted(newChanges.length, 'change')} since you opened this dialog</h3>
    <div class="changes"><Differences differences={newChanges} /></div>
  {/if}
  {#if canDeploy && isAllowed && !review.isOutdated}
    <p class="what">
      {#if flow.activeVersion === next}
        Version {next} is active already.
      {:else if flow.activeVersion > 0}
        Version {flow.activeVersion} is active{#if running.data}&nbsp;and has {counted(running.data, 'execution')} running;
          they finish on
          {flow.activeVersion}{/if}. New executions run version {next}.
      {:else}
        The flow becomes active with version {next}. From then on, its schedule or its webhook starts it.
        {#if flow.latestVersion > 0 && last === 0}
          No version has run here, so this dialog cannot show what others have published. Check the whole graph.
        {/if}
      {/if}
    </p>
  {/if}
  {#if !review.isOutdated}
    {#if isAllowed && hasOpenWebhook(draft.source.value)}
      <p class="what">
        This version has a webhook that is open to everybody: while it is active, anybody who knows the address can
        start the flow without a token. You can protect or close the webhook under <b>Settings</b>.
      </p>
    {/if}
    <ErrorNote action={run} />
    {#if run.error?.code === NOT_SERVED}
      <button type="button" class="button" onclick={() => void go(true, true)}>Deploy without workers</button>
      <span class="quiet">Its steps then wait for one.</span>
    {:else if run.error?.code === TAKEN_BACK}
      <a class="button" href={href('environments', { flow: plainName(flow) })}>Show it in Environments</a>
    {/if}
  {/if}
  {#snippet footer()}
    <button type="button" class="button" onclick={onclose}>{isAllowed ? 'Cancel' : 'Close'}</button>
    {#if publishes && isAllowed}
      <button
        type="button"
        class={['button', { first: !canDeploy }]}
        disabled={run.running || review.isOutdated}
        onclick={() => void go(false)}
      >
        {canDeploy ? 'Publish only' : 'Publish'}
      </button>
    {/if}
    {#if canDeploy && isAllowed}
      <button type="submit" class="button first" disabled={run.running || review.isOutdated || !isCompared}>
        {run.running ? 'Starting …' : verb}
      </button>
    {/if}
  {/snippet}
</Dialog>

<style>
  .changes {
    max-height: 320px;
    margin-top: 4px;
    overflow: auto;
  }
  .what {
    margin-top: 12px;
    color: var(--ink-2);
  }
</style>
