<script lang="ts">
  import { onDestroy, untrack } from 'svelte'
  import { flows } from '../../api/client'
  import { type Flow, FlowStatus } from '../../api/generated/tidemill/v1/flow_pb'
  import { announce } from '../../lib/announce.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { deploymentIn, plainName, qualified, sharedId } from '../../lib/environment'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import TakenBackNote from './TakenBackNote.svelte'
  import { choicesOf, sentence, suggested } from './deployments'

  interface Props {
    flow: Flow
    environment: string
    verb: 'Deploy' | 'Start' | 'Take back'
    onchange: () => void
    onclose: () => void
  }
  let { flow, onchange, onclose, ...purpose }: Props = $props()

  // The answer may arrive after the dialog has been closed.
  const { environment, verb } = untrack(() => ({ ...purpose }))

  /** The error codes for a component that no worker serves, and for a version that has changed since the check. */
  const NOT_SERVED = 'TM0107'
  const OTHER_VERSION = 'TM0112'

  const back = verb === 'Take back'
  const target = $derived(qualified(sharedId(flow), environment))
  // The list stays the same while somebody chooses.
  const choices = untrack(() => choicesOf(flow, environment))
  let chosen = $state(untrack(() => suggested(flow, environment)))
  let withoutWorkers = $state(false)
  let reason = $state('')
  let round = $state(0)
  // An inactive flow has no version that a request could expect. So the check is repeated when somebody starts it.
  const isInactive = $derived(!deploymentIn(flow, environment)?.version)

  const from = $derived(choices.find(({ version }) => version === chosen)?.from)

  const check = load(
    (signal) => {
      // With `from`, the server also compares the connections of both environments.
      const wish = back ? { back } : from ? { from } : { version: chosen }
      // With `force`, a version that was taken back gets its notes too. The check changes nothing.
      return flows.deployFlow({ flow: target, ...wish, force: !back, withoutWorkers, checkOnly: true }, { signal })
    },
    { of: () => `${chosen} ${withoutWorkers} ${isInactive} ${round}` },
  )
  const version = $derived(check.data?.version ?? 0)
  const active = $derived(check.data?.flow?.activeVersion ?? 0)
  const takenBack = $derived.by(() => {
    const checked = check.data?.flow
    return checked && deploymentIn(checked, environment)?.takenBack.find((each) => each.version === version)
  })
  /** The version that the person wants although it was taken back. */
  let insisted = $state(0)

  type Request = Parameters<typeof flows.deployFlow>[0]
  const deploy = action((requestId, request: Request) =>
    flows.deployFlow({ ...request, requestId }).then((answer) => {
      const state = answer.flow?.status === FlowStatus.ACTIVE ? 'active' : 'starting'
      announce(`Version ${answer.version} is ${state} in ${environment}`, { always: true })
      onchange()
      return answer
    }),
  )
  const isOutdated = $derived(deploy.error?.code === OTHER_VERSION)
  const isReady = $derived.by(() => {
    if (!check.data?.changed || check.error || deploy.running || isOutdated) return false
    // Without an active version, nobody would know which one is taken back.
    return back ? active > 0 && reason.trim() !== '' : !takenBack || insisted === version
  })

  let isOpen = true
  onDestroy(() => (isOpen = false))

  async function submit() {
    if (!isReady) return
    // Without `from`, the version of another environment would get the private flows of the person who promotes it.
    const wish = back ? { back, reason: reason.trim() } : { version, from: from ?? '', force: takenBack !== undefined }
    const answer = await deploy.run({ flow: target, ...wish, expectedVersion: active, withoutWorkers })
    if (!answer) onchange()
    else if (isOpen) onclose()
  }

  function checkAgain() {
    deploy.clear()
    round += 1
  }
</script>

<!-- @component Shows what the server says about a change of the version, and then makes exactly this change. -->
<Dialog title={verb} subtitle="{plainName(flow)} in {environment}" width={520} {onclose} onsubmit={submit}>
  {#if back}
    <Field
      label="Reason"
      hint="Everybody who deploys this version again sees it."
      error={deploy.error}
      pointer="reason"
    >
      {#snippet children(field)}
        <input {...field} bind:value={reason} maxlength="1000" autocomplete="off" required />
      {/snippet}
    </Field>
  {:else}
    <Field label="Version">
      {#snippet children(field)}
        <select {...field} bind:value={chosen} onchange={deploy.clear} disabled={deploy.running}>
          {#each choices as { version, label } (version)}<option value={version}>{label}</option>{/each}
        </select>
      {/snippet}
    </Field>
  {/if}

  {#if check.error}
    <ErrorNote error={check.error} />
  {:else}
    <div class="check" role="status" aria-busy={check.data ? undefined : true}>
      {#if !check.data}
        <p class="quiet">Checking…</p>
      {:else if !check.data.changed}
        <p>Version {version} already runs in {environment}.</p>
      {:else if active > 0}
        <p>
          <b>Version {version} replaces version {active} in {environment}.</b>
          <br />Running executions finish on version {active}.
          {#if back}Pipelines skip version {active} from now on.{/if}
        </p>
      {:else if back}
        <p>The flow is no longer active in {environment}.</p>
      {:else}
        <p><b>Version {version} starts in {environment}.</b> Its trigger then starts executions there.</p>
      {/if}
      {#if check.data?.notes.length}
        <ul>
          {#each check.data.notes as note (note)}<li>{sentence(note)}</li>{/each}
        </ul>
      {/if}
    </div>
  {/if}

  {#if takenBack}
    <TakenBackNote {takenBack} />
    <label>
      <input
        type="checkbox"
        checked={insisted === version}
        onchange={(event) => (insisted = event.currentTarget.checked ? version : 0)}
      />
      Deploy version {version} although it was taken back
    </label>
  {/if}
  {#if withoutWorkers || check.error?.code === NOT_SERVED || deploy.error?.code === NOT_SERVED}
    <label>
      <input type="checkbox" bind:checked={withoutWorkers} onchange={deploy.clear} />
      Start without workers. The steps then wait for one.
    </label>
  {/if}
  <ErrorNote action={deploy} shown={['reason']} />

  {#snippet footer()}
    <button type="button" class="button" onclick={onclose}>Cancel</button>
    {#if check.error || isOutdated}<button type="button" class="button" onclick={checkAgain}>Check again</button>{/if}
    <button type="submit" class="button first" disabled={!isReady}>
      {#if deploy.running}Starting…
      {:else if back}{active > 0 ? `Take back version ${active}` : verb}
      {:else}{version > 0 ? `${verb} version ${version}` : verb}{/if}
    </button>
  {/snippet}
</Dialog>

<style>
  .check {
    min-height: 58px;
    padding: 10px 13px;
    border-radius: var(--round);
    background: var(--water);
    overflow-wrap: anywhere;
  }
  ul {
    margin-top: 6px;
    padding-left: 16px;
    list-style: disc;
  }
  label {
    display: flex;
    align-items: center;
    gap: 8px;
    min-height: 26px;
    margin-top: 8px;
  }
</style>
