<script lang="ts">
  import { flows } from '../../api/client'
  import { type Flow, FlowStatus } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { announce } from '../../lib/announce.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action } from '../../lib/data.svelte'
  import { deploymentIn, qualified } from '../../lib/environment'
  import { href } from '../../lib/route.svelte'
  import { ms } from '../../lib/time'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Panel from '../../ui/Panel.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Time from '../../ui/Time.svelte'
  import DeployDialog from './DeployDialog.svelte'
  import TakenBackNote from './TakenBackNote.svelte'
  import { lookOf, who } from './deployments'

  interface Props {
    /** The flow in `default`. */
    flow: Flow
    environments: string[]
    onchange: () => void
    onclose: () => void
  }
  let { flow, environments, onchange, onclose }: Props = $props()

  let dialog = $state.raw<{ environment: string; verb: 'Deploy' | 'Start' | 'Take back' }>()

  const stop = action(async (requestId, { id, name }: Flow, environment: string) => {
    await flows.stopFlow({ flow: qualified(id, environment), requestId })
    announce(`${name} stops in ${environment}`, { always: true })
    onchange()
  })
  async function askStop(environment: string) {
    const own = flow
    const text = 'Its trigger there ends at once. Running executions finish.'
    if (await ask({ title: `Stop ${own.name} in ${environment}?`, text, verb: 'Stop' }))
      await stop.run(own, environment)
  }
</script>

<!-- @component One flow in each environment, with the changes that the person may make there. -->
<Panel
  title={flow.name}
  subtitle={flow.latestVersion > 0 ? `newest version: ${flow.latestVersion}` : undefined}
  width={380}
  {onclose}
>
  {#if flow.latestVersion === 0}<p class="quiet">Nothing is published yet, so nothing can be deployed.</p>{/if}
  <ErrorNote action={stop} />
  {#each environments as environment (environment)}
    {const deployment = $derived(deploymentIn(flow, environment))}
    {const { state, words } = $derived(lookOf(deployment))}
    {const status = $derived(deployment?.status ?? FlowStatus.INACTIVE)}
    {const isActive = $derived(status === FlowStatus.ACTIVE)}
    {const verb = $derived(deployment && !isActive ? 'Start' : 'Deploy')}
    <section aria-label={environment}>
      <header>
        <h3 class="one-line">{environment}</h3>
        <a href={href(`flows/${encodeURIComponent(qualified(flow.name, environment))}`)}>Open the flow</a>
      </header>
      <p class="state">
        <StateIcon {state} label={isActive ? 'active' : ''} />
        <b>{words}</b>
        {#if deployment && isActive}
          <span class="quiet">
            since <Time at={ms(deployment.updatedAt)} />{deployment.startedBy && `, by ${who(deployment.startedBy)}`}
          </span>
        {/if}
      </p>
      {#if deployment?.statusReason}<p class="reason">The last start has failed: {deployment.statusReason}</p>{/if}
      {#each deployment?.takenBack.toReversed() ?? [] as takenBack (takenBack.version)}
        <TakenBackNote {takenBack} />
      {/each}
      {#if session.can('flows.control', environment) && flow.latestVersion > 0}
        <div class="ways">
          {#if isActive || status === FlowStatus.INACTIVE}
            <button type="button" class="button" onclick={() => (dialog = { environment, verb })}>{verb}…</button>
          {/if}
          {#if isActive && deployment?.versionBefore}
            <button type="button" class="button" onclick={() => (dialog = { environment, verb: 'Take back' })}>
              Take back…
            </button>
          {/if}
          {#if isActive || status === FlowStatus.STARTING}
            <button type="button" class="button" disabled={stop.running} onclick={() => askStop(environment)}>
              Stop…
            </button>
          {/if}
        </div>
      {/if}
    </section>
  {/each}
</Panel>

{#if dialog}<DeployDialog {flow} {...dialog} {onchange} onclose={() => (dialog = undefined)} />{/if}

<style>
  section {
    padding: 12px 0 14px;
    border-top: 1px solid var(--line);
    overflow-wrap: anywhere;
  }
  header {
    display: flex;
    justify-content: space-between;
    gap: 8px;
    margin-bottom: 6px;
  }
  h3 {
    color: var(--ink);
    font: 600 13px/19px var(--sans);
  }
  a {
    flex: none;
  }
  .state,
  .ways {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 6px;
  }
  .state b {
    font-weight: 500;
  }
  .reason {
    margin-top: 6px;
    color: var(--failed-ink);
  }
  .ways {
    margin-top: 10px;
  }
</style>
