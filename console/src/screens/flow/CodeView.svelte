<script lang="ts">
  import { create } from '@bufbuild/protobuf'
  import { flows, resources } from '../../api/client'
  import { apiError } from '../../api/error'
  import { type Flow, FlowStatus } from '../../api/generated/tidemill/v1/flow_pb'
  import { ResourceSchema } from '../../api/generated/tidemill/v1/resource_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { visible, visibleLines } from '../../lib/document/difference'
  import { reference, runsElsewhere } from '../../lib/environment'
  import { href } from '../../lib/route.svelte'
  import { ms } from '../../lib/time'
  import Copy from '../../ui/Copy.svelte'
  import { webhookOf } from '../../lib/trigger'
  import Data from '../../ui/Data.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Time from '../../ui/Time.svelte'
  import { executionState } from '../../ui/state'
  import { lengthWords } from '../executions/words'
  import CodeSettings from './CodeSettings.svelte'
  import HiddenNote from './HiddenNote.svelte'
  import { lastExecutions } from './last-executions'
  import RunLog from './RunLog.svelte'
  import WebhookAddress from './WebhookAddress.svelte'
  import { codeNode, codeOf } from './code'
  import { languageOf, packagesOf } from './language'

  interface Props {
    flow: Flow
    /** The newest version, or the draft if there is none. */
    document: string
    onchanged: () => void
  }
  let { flow, document, onchanged }: Props = $props()

  /** Number of runs that are listed. */
  const RUNS = 20

  const { name } = $derived(flow)
  const id = $derived(reference(flow))
  const content = $derived<unknown>(JSON.parse(document))
  const code = $derived(codeNode(content))
  const lines = $derived(visibleLines(code?.source ?? ''))
  const packages = $derived(code ? packagesOf(code.file, code.requirements) : [])
  const hasWebhook = $derived(Boolean(webhookOf(content)))

  const settings = load(
    async (signal) => {
      const resource = { kind: 'code', name }
      try {
        return (await resources.getResource(resource, { signal })).resource
      } catch (reason) {
        // Nobody has set anything yet.
        if (apiError(reason).kind === 'not_found') return create(ResourceSchema, { name: resource.name })
        throw reason
      }
    },
    { of: () => id },
  )
  const isArchived = $derived(codeOf(settings.data)?.archived ?? false)

  const runs = load((signal) => lastExecutions(name, RUNS, signal), {
    every: 5000,
    of: () => id,
  })
  let chosen = $state<string>()
  /** The run whose log is shown: by default, the last one that has failed. */
  const open = $derived(chosen ?? runs.data?.executions.find(({ errorCode }) => errorCode !== '')?.id)

  // Archiving concerns all environments, and the flow must not run in any other.
  const isArchivable = $derived(flow.environment === '' && runsElsewhere(flow).length === 0)
  const archive = action(async (requestId, own: Flow) => {
    const labels = settings.data?.labels
    const resource = { name: own.name, labels, spec: { case: 'code' as const, value: { archived: true } } }
    if (own.status !== FlowStatus.INACTIVE)
      await flows.stopFlow({ flow: reference(own), requestId: `${requestId}-stop` })
    await resources.applyResource({ resource, requestId })
    return true
  })
  async function askArchive() {
    const own = flow
    const text =
      'It stops, never runs again, and nobody can change it. Its settings are deleted. Its versions with their code ' +
      'stay readable, and so do its executions until their retention ends.'
    if (!(await ask({ title: `Archive ${name}?`, text, verb: 'Archive', typed: name }))) return
    if (!(await archive.run(own))) return
    settings.refresh()
    onchanged()
  }
</script>

<!-- @component The pushed code of a flow with its settings, and what its last runs have printed. -->
<div class="code">
  <div class="left">
    {#if isArchived}
      <p class="archived">This flow is archived. It never runs again.</p>
    {:else if hasWebhook}
      <WebhookAddress {flow} />
    {/if}
    <ErrorNote action={archive} />

    <h2>Last runs</h2>
    <Data from={runs} lines={4}>
      {#snippet children({ executions: all })}
        <ul>
          {#each all as one (one.id)}
            <li>
              <button
                type="button"
                class="run"
                aria-expanded={open === one.id}
                onclick={() => (chosen = open === one.id ? '' : one.id)}
              >
                <StateIcon state={executionState(one.state)} />
                <Time at={ms(one.startedAt)} />
                <span class="quiet">{lengthWords(one)}</span>
                {#if one.flowVersion === 0}<span class="quiet">trial</span>{/if}
                <span class="one-line">{one.label}</span>
                <code>{one.errorCode}</code>
              </button>
              {#if open === one.id}
                <div class="log">
                  {#if session.can('executions.data', flow.environment)}<RunLog execution={one} />{/if}
                  <a href={href(`flows/${encodeURIComponent(name)}`, { execution: one.id })}>Show the run</a>
                </div>
              {/if}
            </li>
          {:else}
            <li class="quiet">It has not run yet.</li>
          {/each}
        </ul>
      {/snippet}
    </Data>

    {#if code}
      <header>
        <h2>{visible(code.file) || 'Code'}</h2>
        <span class="quiet">
          {languageOf(code.file)}, {flow.latestVersion > 0 ? `version ${flow.latestVersion}` : 'draft'}
        </span>
        <Copy text={code.source} what="the code" />
      </header>
      <HiddenNote value={code} />
      <!-- svelte-ignore a11y_no_noninteractive_tabindex -->
      <div class="source" tabindex="0">
        <pre class="quiet" aria-hidden="true">{lines.map((_, index) => index + 1).join('\n')}</pre>
        <pre>{lines.join('\n')}</pre>
      </div>
      {#if packages.length > 0}
        <details>
          <summary>Packages</summary>
          <pre>{packages.map(visible).join('\n')}</pre>
        </details>
      {/if}
    {/if}

    {#if !isArchived && isArchivable && session.can('flows.write') && session.can('flows.control', flow.environment)}
      <p class="end">
        <button type="button" class="button" disabled={archive.running} onclick={askArchive}>Archive</button>
        <span class="quiet">An archived flow never runs again, but its code stays readable.</span>
      </p>
    {/if}
  </div>
  {#if code && !isArchived}
    <Data from={settings}>
      {#snippet children(resource)}
        {#if resource}
          {#key resource.name}
            <CodeSettings {resource} node={code.id} onchange={settings.refresh} />
          {/key}
        {/if}
      {/snippet}
    </Data>
  {/if}
</div>

<style>
  .code {
    display: flex;
    flex: 1;
    min-height: 0;
  }
  /* A narrow window has the settings below the code. */
  @media (max-width: 760px) {
    .code {
      display: block;
      overflow: auto;
    }
    .code > .left {
      display: block !important;
    }
    .code > :global(aside) {
      width: auto !important;
      height: auto;
    }
  }
  .left {
    flex: 1;
    min-width: 0;
    padding: 12px 16px 32px;
    overflow: auto;
  }
  .archived {
    padding: 6px 11px;
    border-radius: var(--round);
    background: var(--idle-soft);
  }
  h2 {
    margin: 16px 0 6px;
  }
  .run {
    display: flex;
    align-items: center;
    gap: 10px;
    width: 100%;
    height: 28px;
    padding: 0 4px;
    border: 0;
    background: none;
    color: inherit;
    font: inherit;
    cursor: pointer;
  }
  .run:hover {
    background: var(--surface);
  }
  .run code {
    color: var(--failed-ink);
  }
  .log {
    margin: 4px 0 12px 28px;
  }
  header {
    display: flex;
    align-items: baseline;
    gap: 8px;
  }
  .source {
    display: flex;
    gap: 14px;
    padding: 7px 11px;
    border: 1px solid var(--line-2);
    border-radius: var(--round);
    background: var(--paper);
    overflow: auto;
  }
  .source .quiet {
    text-align: right;
    user-select: none;
  }
  details {
    margin-top: 8px;
  }
  summary {
    color: var(--ink-2);
    cursor: pointer;
  }
  details pre {
    overflow: auto;
  }
  .end {
    display: flex;
    align-items: center;
    gap: 8px;
    margin-top: 24px;
  }
</style>
