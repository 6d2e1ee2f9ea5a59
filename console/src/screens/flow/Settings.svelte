<script lang="ts">
  import { flows } from '../../api/client'
  import { fieldWords } from '../../api/field-words'
  import { type Flow, FlowStatus } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action } from '../../lib/data.svelte'
  import { changeValue, removeValue, setValue } from '../../lib/document/edit'
  import { type Path, readText } from '../../lib/document/flow-text'
  import { plainName, reference, runsElsewhere } from '../../lib/environment'
  import { isObject } from '../../lib/graph/graph'
  import { route } from '../../lib/route.svelte'
  import { scheduleOf } from '../../lib/schedule/spec'
  import { webhookOf } from '../../lib/trigger'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import AlertSettings from './AlertSettings.svelte'
  import type { Draft } from './draft.svelte'
  import FormEditor from './FormEditor.svelte'
  import JsonField from './JsonField.svelte'
  import LabelSetting from './LabelSetting.svelte'
  import NameValues from './NameValues.svelte'
  import TurnSettings from './TurnSettings.svelte'
  import WebhookAddress from './WebhookAddress.svelte'

  interface Props {
    flow: Flow
    draft: Draft
    onchanged: () => void
  }
  let { flow, draft, onchanged }: Props = $props()

  const document = $derived(isObject(draft.source.value) ? draft.source.value : {})
  const written = $derived(webhookOf(document))
  const webhook = $derived(isObject(written) ? written : {})
  const signature = $derived(isObject(webhook.signature) ? webhook.signature : {})
  /** The secret has a name in the configuration of the nodes, or it is a variable of their environment. */
  const secretKey = $derived('secret' in signature ? 'secret' : 'secretEnv')
  const schedule = $derived(scheduleOf(document))
  const canWrite = $derived(session.can('flows.write') && draft.source.problems.length === 0)

  function change(path: Path, value: unknown) {
    const text = value === undefined || value === '' ? removeValue(draft.text, path) : setValue(draft.text, path, value)
    draft.change(path[0] === 'trigger' ? withWebhook(text) : text, path.join(' '))
  }
  /** The last setting of a webhook takes `webhook` with it, and a tool without that key has no webhook. */
  function withWebhook(text: string): string {
    return webhookOf(readText(text).value) === false ? setValue(text, ['trigger', 'webhook'], {}) : text
  }
  /** An empty name keeps its key, because the key says where the server looks for the secret. */
  function changeSecret(name: string) {
    const path = ['trigger', 'webhook', 'signature', secretKey]
    draft.change(setValue(draft.text, path, name), path.join(' '))
  }
  function problem(pointer: string): string | undefined {
    return draft.problems.find((each) => each.pointer === pointer)?.message
  }
  const text = (value: unknown) => (value === undefined || value === null ? '' : String(value))

  /** The settings of the webhook before it was closed here. They are forgotten when the person leaves the tab. */
  let beforeClosing: unknown
  function openWebhook(isOpen: boolean) {
    if (!isOpen) beforeClosing = written ?? {}
    // It may have needed a signature, so only a choice in *Who may send* opens it for everybody.
    const opened = beforeClosing || { authentication: 'token' }
    draft.change(setValue(draft.text, ['trigger', 'webhook'], isOpen ? opened : false))
  }

  function changeInput(form: Record<string, unknown>, isRenamed: boolean) {
    if (Object.keys(form).length === 0) change(['input'], undefined)
    else draft.change((isRenamed ? setValue : changeValue)(draft.text, ['input'], form), 'input')
  }
  const inputProblems = $derived(draft.problems.filter(({ pointer }) => /^\/input(\/|$)/.test(pointer)))

  const isActive = $derived(flow.status !== FlowStatus.INACTIVE)
  const stop = action(async (requestId) => {
    const id = reference(flow)
    const question = {
      title: `Stop ${flow.name}?`,
      text: 'Its trigger ends at once. Running executions finish.',
      verb: 'Stop',
    }
    if (!(await ask(question))) return
    await flows.stopFlow({ flow: id, requestId })
    onchanged()
  })
  /** In `default`, the whole flow is deleted. Elsewhere, it is only removed from that environment. */
  const isWhole = $derived(flow.environment === '')
  // The server would reject the deletion, but only after the flow has been stopped here.
  const blocking = $derived(isWhole ? runsElsewhere(flow) : [])
  const canRemove = $derived.by(() => {
    if (!session.can('flows.write') || flow.id === '' || blocking.length > 0) return false
    return session.can('flows.control', flow.environment) || (isWhole && !isActive)
  })
  const remove = action(async (requestId) => {
    const [id, stops, isHere] = [reference(flow), isActive, route.stay()]
    const lost = isWhole
      ? `Its draft, its versions, its schedule's ledger and its node states are deleted for good${flow.deployments.length > 1 ? ', in all environments' : ''}. `
      : `Its schedule's ledger and its node states there are deleted for good. Its draft and its versions stay. `
    const question = {
      title: isWhole ? `Delete ${flow.name}?` : `Remove ${plainName(flow)} from ${flow.environment}?`,
      text:
        `${isActive ? 'The flow stops first. ' : ''}${lost}` +
        'Finished executions stay until their retention ends, and the journal keeps its records.',
      verb: isWhole ? 'Delete' : 'Remove',
      typed: flow.name,
    }
    if (!(await ask(question))) return
    if (stops) await flows.stopFlow({ flow: id, requestId: `${requestId}-stop` })
    await flows.deleteFlow({ flow: id, requestId })
    if (isHere()) route.go('flows')
  })

  const SCHEMES = [
    ['standardWebhooks', 'Standard Webhooks'],
    ['github', 'GitHub'],
    ['gitlab', 'GitLab'],
    ['slack', 'Slack'],
    ['stripe', 'Stripe'],
    ['oih', 'Open Integration Hub'],
  ]
</script>

<!-- svelte-ignore a11y_no_noninteractive_tabindex -->
<div class="settings" tabindex={canWrite ? undefined : 0}>
  <fieldset disabled={!canWrite}>
    <section>
      <h2>Flow</h2>
      <Field label="Description" wrong={problem('/description')}>
        {#snippet children(field)}
          <textarea
            {...field}
            rows="2"
            value={text(document.description)}
            oninput={(event) => change(['description'], event.currentTarget.value)}></textarea>
        {/snippet}
      </Field>
      <LabelSetting
        {flow}
        {draft}
        value={text(document.label)}
        onchange={(next) => change(['label'], next)}
        wrong={problem('/label')}
      />
      <div class="two">
        <Field label="Time limit of an execution" hint="Such as 1h" wrong={problem('/timeout')}>
          {#snippet children(field)}
            <input
              {...field}
              placeholder="none"
              value={text(document.timeout)}
              oninput={(event) => change(['timeout'], event.currentTarget.value)}
            />
          {/snippet}
        </Field>
        <Field label="Keep finished executions for" hint="Such as 30d" wrong={problem('/retention')}>
          {#snippet children(field)}
            <input
              {...field}
              placeholder="7d"
              value={text(document.retention)}
              oninput={(event) => change(['retention'], event.currentTarget.value)}
            />
          {/snippet}
        </Field>
      </div>
      <NameValues
        label="Labels of the flow"
        value={document.labels}
        onchange={(labels) =>
          draft.change(
            labels ? changeValue(draft.text, ['labels'], labels) : removeValue(draft.text, ['labels']),
            'labels',
          )}
      />
    </section>

    <section>
      <h2>Alerts</h2>
      <AlertSettings {flow} {draft} labels={document.labels} />
    </section>

    <section>
      <h2>Input</h2>
      <p class="quiet lead">The data of each start must have these fields. Play asks for them.</p>
      <FormEditor value={document.input} onchange={changeInput} />
      {#each inputProblems as { pointer, message } (pointer + message)}
        <p class="wrong"><b>{fieldWords(pointer)}</b> {message}</p>
      {/each}
    </section>

    <section>
      <h2>Concurrency</h2>
      <TurnSettings {draft} value={document.concurrency} {problem} />
    </section>

    <section>
      <h2>Webhook</h2>
      {#if !schedule}
        <label class="check lead">
          <input
            type="checkbox"
            checked={written !== false}
            onchange={(event) => openWebhook(event.currentTarget.checked)}
          />
          Accept webhook requests
        </label>
      {/if}
      {#if schedule}
        <p class="quiet">A flow with a schedule accepts no webhook requests. Set its schedule to manual first.</p>
      {:else if written === false}
        <p class="quiet">
          A version with this setting has no address. Only people, programs with access, and other flows can start it.
        </p>
      {:else}
        <WebhookAddress {flow} />
        <p class="quiet">
          Each request starts an execution{flow.activeVersion > 0 ? '' : ', as soon as the flow is active'}.
        </p>
        <div class="two">
          <Field label="Answer">
            {#snippet children(field)}
              <select
                {...field}
                value={webhook.reply ?? 'async'}
                onchange={(event) =>
                  change(['trigger', 'webhook', 'reply'], event.currentTarget.value === 'wait' ? 'wait' : undefined)}
              >
                <option value="async">At once, with the id of the execution</option>
                <option value="wait">When the flow answers</option>
              </select>
            {/snippet}
          </Field>
          <Field label="Who may send">
            {#snippet children(field)}
              <select
                {...field}
                value={signature.scheme ? 'signature' : (webhook.authentication ?? 'open')}
                onchange={({ currentTarget: { value } }) => {
                  let next = removeValue(removeValue(draft.text, ['trigger', 'webhook', 'signature']), [
                    'trigger',
                    'webhook',
                    'authentication',
                  ])
                  if (value === 'token') next = setValue(next, ['trigger', 'webhook', 'authentication'], 'token')
                  if (value === 'signature') {
                    next = setValue(next, ['trigger', 'webhook', 'signature'], {
                      scheme: 'standardWebhooks',
                      secretEnv: 'WEBHOOK_SECRET',
                    })
                  }
                  draft.change(withWebhook(next))
                }}
              >
                <option value="open">Anybody who knows the address</option>
                <option value="token">Holders of a token</option>
                <option value="signature">Senders with a signature</option>
              </select>
            {/snippet}
          </Field>
          {#if signature.scheme}
            <Field label="Signature">
              {#snippet children(field)}
                <select
                  {...field}
                  value={signature.scheme}
                  onchange={(event) => change(['trigger', 'webhook', 'signature', 'scheme'], event.currentTarget.value)}
                >
                  {#each SCHEMES as [value, label] (value)}<option {value}>{label}</option>{/each}
                </select>
              {/snippet}
            </Field>
            <Field
              label="Secret"
              hint={secretKey === 'secret'
                ? 'Its name in the configuration of the server'
                : 'Name of an environment variable of the server'}
              wrong={problem('/trigger/webhook/signature') ?? problem(`/trigger/webhook/signature/${secretKey}`)}
            >
              {#snippet children(field)}
                <input
                  {...field}
                  class="mono"
                  value={text(signature[secretKey])}
                  oninput={(event) => changeSecret(event.currentTarget.value)}
                />
              {/snippet}
            </Field>
          {/if}
          <Field
            label="Requests, at most"
            hint={`For each ${(isObject(webhook.rateLimit) && text(webhook.rateLimit.per)) || 'second'}`}
            wrong={problem('/trigger/webhook/rateLimit/requests')}
          >
            {#snippet children(field)}
              <input
                {...field}
                type="number"
                min="1"
                placeholder="no limit"
                value={isObject(webhook.rateLimit) ? text(webhook.rateLimit.requests) : ''}
                oninput={({ currentTarget: { value } }) => {
                  if (value === '') change(['trigger', 'webhook', 'rateLimit'], undefined)
                  else change(['trigger', 'webhook', 'rateLimit', 'requests'], Number(value))
                }}
              />
            {/snippet}
          </Field>
        </div>
      {/if}
    </section>

    <section>
      <h2>Settings for the components</h2>
      <JsonField
        label="flowSettings"
        hint="Passed on as they are"
        object
        value={document.flowSettings}
        onchange={(value) =>
          draft.change(
            value === undefined
              ? removeValue(draft.text, ['flowSettings'])
              : changeValue(draft.text, ['flowSettings'], value),
            'flowSettings',
          )}
        onundo={draft.undo}
        onredo={draft.redo}
      />
    </section>
  </fieldset>

  <section>
    <h2>End</h2>
    <div class="end">
      {#if isActive && session.can('flows.control', flow.environment)}
        <button type="button" class="button" disabled={stop.running} onclick={stop.run}>Stop</button>
      {/if}
      {#if canRemove}
        <button type="button" class="button" disabled={remove.running} onclick={remove.run}>
          {isWhole ? 'Delete' : `Remove from ${flow.environment}`}
        </button>
      {/if}
      <span class="quiet">
        {isActive ? 'A stopped flow can be started again.' : 'The flow is stopped.'}
        {#if blocking.length > 0}To delete it, first stop it in {blocking.join(' and ')}.{:else if isWhole}A deleted one
          is gone.{/if}
      </span>
    </div>
    <ErrorNote action={stop} />
    <ErrorNote action={remove} />
  </section>
</div>

<style>
  .settings {
    position: relative;
    flex: 1;
    min-height: 0;
    padding: 8px 16px 32px;
    overflow: auto;
  }
  section {
    max-width: 640px;
    padding: 16px 0;
    border-bottom: 1px solid var(--line);
  }
  section:last-child {
    border: 0;
  }
  h2 {
    margin-bottom: 10px;
  }
  .two {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(min(240px, 100%), 1fr));
    column-gap: 16px;
    margin-top: 12px;
  }
  .lead {
    margin-bottom: 10px;
  }
  .wrong {
    margin-top: 8px;
    color: var(--failed-ink);
  }
  input:not([type='checkbox']),
  select,
  textarea {
    width: 100%;
  }
  .end {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 8px;
  }
</style>
