<script lang="ts">
  import { onDestroy } from 'svelte'
  import { SvelteMap } from 'svelte/reactivity'
  import { agents, connections } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import { type ApiError, apiError } from '../../api/error'
  import type { AgentState } from '../../api/generated/tidemill/v1/agent_pb'
  import type { ConnectionCheck } from '../../api/generated/tidemill/v1/connection_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action } from '../../lib/data.svelte'
  import { href } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import { ms } from '../../lib/time'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Panel from '../../ui/Panel.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Time from '../../ui/Time.svelte'
  import TestResult from '../connections/TestResult.svelte'
  import { agentLook, clockWords, machineLook } from './agents'
  import InviteDialog from './InviteDialog.svelte'

  interface Props {
    agent: AgentState
    canInvite: boolean
    onclose: () => void
  }
  let { agent, canInvite, onclose }: Props = $props()

  const look = $derived(agentLook(agent))
  const usable = $derived(agent.connections.filter((name) => session.can('connections.use', environments.of(name))))

  const results = new SvelteMap<string, { checks: ConnectionCheck[]; error?: ApiError }>()
  let isChecking = $state(false)
  let checkedAt = $state<number>()
  const abort = new AbortController()
  onDestroy(() => abort.abort())

  /** Tests one connection after the other. A failed test is not repeated, because it sends a real request. */
  async function check() {
    if (isChecking) return
    isChecking = true
    results.clear()
    for (const name of usable) {
      try {
        results.set(name, await connections.testConnection({ name }, { signal: abort.signal }))
      } catch (reason) {
        if (abort.signal.aborted) return
        results.set(name, { checks: [], error: apiError(reason) })
      }
    }
    isChecking = false
    checkedAt = Date.now()
  }

  let isInviting = $state(false)
  const remove = action((requestId, agent: string, machine: string) =>
    agents.removeMachine({ agent, machine, requestId }),
  )
  async function askRemove(machine: string) {
    const { name } = agent
    const text = 'Its token ends at once, and the results of its running steps are rejected.'
    if (await ask({ title: `Remove the machine ${machine}?`, text, verb: 'Remove' })) await remove.run(name, machine)
  }
</script>

<!-- @component An agent: its machines, and whether they reach its connections. -->
<Panel title={agent.name} subtitle={agent.description} width={420} {onclose}>
  <p class="state"><StateIcon state={look.state} label="" /> {look.words}</p>
  {#if !agent.connected}
    <p class="quiet">
      {agent.waitingSteps > 0n
        ? `${counted(Number(agent.waitingSteps), 'step waits', 'steps wait')}.`
        : 'No step waits.'}
      {agent.failAfter
        ? `A step fails when it has waited for ${agent.failAfter}.`
        : 'Steps wait until a machine connects.'}
    </p>
  {/if}

  <section aria-label="Connections">
    <header>
      <h3>Connections</h3>
      {#if checkedAt && !isChecking}<span class="quiet">checked at <Time at={checkedAt} as="clock" /></span>{/if}
      {#if usable.length > 0}
        <button
          type="button"
          class="button"
          onclick={check}
          title="Each machine sends the test request of each connection"
        >
          {isChecking ? 'Checking…' : 'Check'}
        </button>
      {/if}
    </header>
    <ul>
      {#each agent.connections as name (name)}
        {const result = $derived(results.get(name))}
        <li>
          {#if usable.includes(name)}<a href={href(`connections/${encodeURIComponent(name)}`)}>{name}</a>
          {:else}{name}{/if}
          {#if result}<TestResult checks={result.checks} /><ErrorNote error={result.error} />{/if}
        </li>
      {:else}
        <li class="quiet">No connection uses this agent yet.</li>
      {/each}
    </ul>
  </section>

  <section aria-label="Machines">
    <header><h3>Machines</h3></header>
    <ul>
      {#each agent.machines as one (one.machine?.name)}
        {const { state, words } = $derived(machineLook(one))}
        {const clock = $derived(clockWords(one.machine?.clockAheadMs ?? 0n))}
        <li>
          <p class="state"><StateIcon {state} label="" /> <b>{one.machine?.name}</b> {words}</p>
          <dl>
            {#if one.machine?.host}<dt>Host</dt>
              <dd>{one.machine.host}</dd>{/if}
            {#if one.machine?.release}<dt>Release</dt>
              <dd>{one.machine.release}</dd>{/if}
            {#if clock}<dt>Clock</dt>
              <dd>{clock}</dd>{/if}
            {#if one.runsCode}<dt>Pushed code</dt>
              <dd>Allowed</dd>{/if}
            <dt>Running steps</dt>
            <dd>{one.runningSteps}</dd>
            {#if one.machine?.lastError}
              <dt>Last error</dt>
              <dd>{one.machine.lastError} <span class="quiet"><Time at={ms(one.machine.lastErrorAt)} /></span></dd>
            {/if}
          </dl>
          {#if session.can('access.write')}
            <button type="button" class="button small" onclick={() => askRemove(one.machine?.name ?? '')}>
              Remove
            </button>
          {/if}
        </li>
      {/each}
    </ul>
    <ErrorNote action={remove} />
    {#if canInvite}
      <button type="button" class="button invite" onclick={() => (isInviting = true)}>Invite a machine</button>
    {:else if agent.machines.length === 0}
      <p class="quiet">An administrator can invite one.</p>
    {/if}
  </section>
</Panel>
{#if isInviting}<InviteDialog agent={agent.name} onclose={() => (isInviting = false)} />{/if}

<style>
  section {
    margin-top: 12px;
    padding-top: 6px;
    border-top: 1px solid var(--line);
    overflow-wrap: anywhere;
  }
  header,
  .state,
  .invite {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 0 6px;
  }
  header {
    min-height: var(--control);
  }
  h3 {
    margin-right: auto;
  }
  li {
    margin-bottom: 8px;
  }
  dl {
    display: grid;
    grid-template-columns: max-content 1fr;
    gap: 0 12px;
    margin: 2px 0 0 20px;
  }
  dt {
    color: var(--ink-3);
  }
</style>
