<script lang="ts">
  import { untrack } from 'svelte'
  import { flows, resources } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import { ApiError } from '../../api/error'
  import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
  import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
  import { action } from '../../lib/data.svelte'
  import { setValue } from '../../lib/document/edit'
  import { yamlOfJson } from '../../lib/document/style'
  import { plainName, qualified, split } from '../../lib/environment'
  import { isObject } from '../../lib/graph/graph'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import Segments from '../../ui/Segments.svelte'
  import ConnectionChoice from '../connections/ConnectionChoice.svelte'
  import { freeAlertLabel, notifier } from './alerts'
  import type { Draft } from './draft.svelte'
  import { namesOf } from './fields/forms'
  import { privateOwners } from './private-owners'

  interface Props {
    flow: Flow
    draft: Draft
    /** The alert to change. Missing for a new one. */
    resource: Resource | undefined
    /** Names of the alerts that exist. */
    taken: string[]
    ondone: () => void
    onclose: () => void
  }
  let { flow, draft, resource, taken, ondone, onclose }: Props = $props()

  const stored = untrack(() => (resource?.spec.case === 'alert' ? resource.spec.value : undefined))
  let how = $state<'mail' | 'http' | 'flow'>(stored ? 'flow' : 'mail')
  let which = $state<'this' | 'all'>('this')
  let connection = $state('')
  let to = $state('')
  let start = $state(stored?.start ?? '')
  let failed = $state<number | null>(stored?.failed || 1)
  let silent = $state(stored?.silent ?? '')
  const isPrivate = $derived(privateOwners(flow).length > 0)
  const isReady = $derived(
    how === 'flow' ? start.trim() !== '' : connection !== '' && (how === 'http' || to.trim() !== ''),
  )

  /** The flow that an earlier try has created. The next try changes it, instead of failing at its name. */
  let created = ''

  /** The name that a request has chosen. Its repetition would find that name in use, by the request itself. */
  let chosen = { requestId: '', name: '' }

  async function freeName(base: string, environment: string): Promise<string> {
    const alerts = taken
    // The flow of an alert that somebody has removed still has its name.
    const similar = await flows.listFlows({ nameContains: `${base}-alert`, environment })
    const used = [...alerts, ...similar.flows.map(({ name }) => name)].filter(
      (name) => name !== qualified(created, environment),
    )
    let name = `${base}-alert`
    for (let number = 2; used.includes(qualified(name, environment)); number += 1) name = `${base}-alert-${number}`
    return name
  }

  const save = action(async (requestId) => {
    // After an `await`, the properties may be those of another flow or alert.
    const [opened, flowName, own, before] = [flow, plainName(flow), draft, resource]
    const { environment } = opened
    if (chosen.requestId !== requestId) {
      const base = which === 'all' ? 'all-flows' : flowName.slice(0, 40)
      const name = before ? split(before.name, environments.names).name : await freeName(base, environment)
      chosen = { requestId, name }
    }
    const { name } = chosen

    const target = how === 'flow' ? start.trim() : name
    if (how === 'flow') {
      const found = await flows.getFlow({ flow: qualified(target, environment) })
      if (target === flowName || !found.flow?.activeVersion)
        throw new ApiError('invalid', 'Choose another flow than this one, and deploy it first.')
    } else {
      const { content, owners } = notifier(opened, name, connection, how === 'mail' ? namesOf(to) : undefined)
      const applied = await flows.applyFlow({
        document: yamlOfJson(JSON.stringify(content)),
        owners,
        createOnly: created !== name,
        requestId: `${requestId}-${created && 'again-'}flow`,
      })
      created = name
      // Somebody who may not start flows here can change the draft meanwhile, or give its name to another flow.
      const id = applied.flow?.id ?? ''
      const expectedRevision = applied.flow?.draftRevision
      const { version } = await flows.publishFlow({ flow: id, expectedRevision, requestId: `${requestId}-publish` })
      await flows.startFlow({
        flow: qualified(id, environment),
        version: version?.version,
        requestId: `${requestId}-start`,
      })
    }

    // Alerts find their flows by labels.
    const { labels } = isObject(own.source.value) ? own.source.value : { labels: {} }
    const label = freeAlertLabel(labels)
    const watched = stored?.flows ?? (which === 'all' ? {} : { [label]: name })
    const { description, repeat, calm } = stored ?? {}
    const value = {
      description,
      repeat,
      calm,
      flows: watched,
      start: target,
      failed: failed ?? 1,
      silent: silent.trim(),
    }
    await resources.applyResource({
      resource: { name: qualified(name, environment), labels: before?.labels, spec: { case: 'alert', value } },
      createOnly: !before,
      expectedRevision: before?.revision,
      requestId,
    })
    if (!before && which === 'this') own.change(setValue(own.text, ['labels', label], name))
    ondone()
    onclose()
  })
</script>

<Dialog
  title={resource ? 'Change the alert' : 'New alert'}
  subtitle={resource?.name}
  {onclose}
  onsubmit={() => isReady && save.run()}
>
  {#if !stored}
    <div class="choices">
      <Segments
        label="Which flows it watches"
        options={[
          { value: 'this', label: 'This flow' },
          { value: 'all', label: 'All flows' },
        ]}
        bind:value={which}
      />
      <Segments
        label="How it tells you"
        options={[
          { value: 'mail', label: 'By mail' },
          { value: 'http', label: 'In a chat' },
          { value: 'flow', label: 'By a flow' },
        ]}
        bind:value={how}
        onchange={() => (connection = '')}
      />
    </div>
  {/if}
  {#if how === 'flow'}
    <Field label="Flow that gets the notices" error={save.error} pointer="/alert/start">
      {#snippet children(field)}<input {...field} bind:value={start} />{/snippet}
    </Field>
    {#if isPrivate || which === 'all'}
      <p class="quiet">Notices name your private flows. Everybody who sees the flow that gets them can read them.</p>
    {/if}
  {:else}
    <ConnectionChoice
      component={how}
      environment={flow.environment}
      value={connection}
      onchange={(next) => (connection = next?.name ?? '')}
      preset={how === 'http' ? { type: 'none' } : {}}
    />
    {#if how === 'mail'}
      <Field label="To" hint="Addresses, with commas between them">
        {#snippet children(field)}<input {...field} bind:value={to} />{/snippet}
      </Field>
    {/if}
    <p class="quiet">
      {how === 'http' ? 'The connection has the address of an incoming webhook, such as one of Slack.' : ''}
      The alert gets a small flow of its own that sends the notices. You can change it like any other.
      {isPrivate ? 'It is private, with the same owners as this flow.' : ''}
      {which === 'all'
        ? `Notices name all your private flows too, and ${isPrivate ? 'these owners' : 'the whole tenant'} can read them.`
        : ''}
    </p>
  {/if}
  <Field label="Failures in a row" hint="You get one notice for each cause." error={save.error} pointer="/alert/failed">
    {#snippet children(field)}<input {...field} type="number" min="1" bind:value={failed} />{/snippet}
  </Field>
  <Field label="Also without a success for" hint="Such as 24h" error={save.error} pointer="/alert/silent">
    {#snippet children(field)}<input {...field} placeholder="never" bind:value={silent} />{/snippet}
  </Field>
  <ErrorNote action={save} shown={['/alert/start', '/alert/failed', '/alert/silent']} />
  {#snippet footer()}
    <button type="button" class="button" onclick={onclose}>Cancel</button>
    <button type="submit" class="button first" disabled={!isReady || save.running}>Save the alert</button>
  {/snippet}
</Dialog>

<style>
  .choices {
    display: grid;
    justify-items: start;
    gap: 8px;
  }
  .choices,
  p {
    margin-bottom: 12px;
  }
</style>
