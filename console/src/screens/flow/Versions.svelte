<script lang="ts">
  import { flows } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import type { Flow, FlowVersion } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { announce } from '../../lib/announce.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { jsonDifferences } from '../../lib/document/difference'
  import { isMisread, textOf } from '../../lib/document/stored'
  import { DEFAULT, reference } from '../../lib/environment'
  import { route } from '../../lib/route.svelte'
  import { ms } from '../../lib/time'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Panel from '../../ui/Panel.svelte'
  import Segments from '../../ui/Segments.svelte'
  import Table from '../../ui/Table.svelte'
  import Time from '../../ui/Time.svelte'
  import CodeEditor from './CodeEditor.svelte'
  import Differences from './Differences.svelte'
  import type { Draft } from './draft.svelte'
  import { lastStarted, startVersion } from './start-version'

  interface Props {
    flow: Flow
    draft: Draft
    onchanged: () => void
  }
  let { flow, draft, onchanged }: Props = $props()

  const PAGE = 1000
  const versions = load(
    async (signal) => {
      // The server lists the oldest first, and people look for the newest.
      const all: FlowVersion[] = []
      let token = ''
      do {
        const answer = await flows.listFlowVersions({ flow: reference(flow), page: { size: PAGE, token } }, { signal })
        all.push(...answer.versions)
        token = answer.nextToken
      } while (token !== '')
      return all.reverse()
    },
    { of: () => `${reference(flow)} ${flow.latestVersion}` },
  )

  const chosen = $derived(Number(route.get('version')))
  const document = async (version: number, signal: AbortSignal) => {
    return version > 0
      ? (await flows.getFlowVersion({ flow: reference(flow), version }, { signal })).version
      : undefined
  }
  const last = $derived(lastStarted(flow))
  /** Versions between the one that ran last and a newer one must not hide their changes. An older one shows its own. */
  const base = $derived(last > 0 && last < chosen ? last : chosen - 1)
  const shown = load(
    async (signal) => {
      const number = chosen
      const [own, before] = await Promise.all([document(number, signal), document(number > 0 ? base : 0, signal)])
      return (
        own && {
          own,
          text: textOf(own),
          changes: before && jsonDifferences(before.document, own.document),
        }
      )
    },
    { of: () => `${reference(flow)} ${chosen} ${base}` },
  )
  let view = $state<'changes' | 'text'>('changes')

  const deploy = action(async (requestId, version: number) => {
    // The page can show another flow by the time of the answer.
    const target = flow
    const question = {
      title: `Deploy version ${version}${environments.areSeveral ? ` to ${flow.environment || DEFAULT}` : ''}?`,
      text:
        flow.activeVersion > 0 ? `Version ${flow.activeVersion} is active. Its running executions finish.` : undefined,
      verb: 'Deploy',
    }
    if (!(await ask(question))) return
    await startVersion(target, version, requestId)
    announce(`Version ${version} is active`, { always: true })
    onchanged()
  })

  const COLUMNS = [{ title: 'Version', width: '120px' }, { title: 'Published', width: '180px' }, { title: 'Content' }]
</script>

<div class="versions">
  <div class="list">
    <Data from={versions}>
      {#snippet children(all)}
        {#if all.length === 0}
          <Empty
            text="Nothing is published yet. A draft runs when you play it, and its trigger starts when you publish and deploy it."
          />
        {:else}
          <Table
            label="Versions"
            columns={COLUMNS}
            rows={all}
            key={(each) => each.version}
            current={chosen}
            main
            follow
          >
            {#snippet row(each)}
              <td>
                <button
                  type="button"
                  class="version"
                  onclick={() => route.set({ version: each.version }, { replace: true })}
                >
                  {each.version}
                </button>
                {#if each.version === flow.activeVersion}<span class="active">active</span>{/if}
              </td>
              <td><Time at={ms(each.publishedAt)} /></td>
              <td class="mono quiet">{each.contentHash.slice(0, 12)}</td>
            {/snippet}
          </Table>
        {/if}
      {/snippet}
    </Data>
  </div>
  {#if chosen > 0}
    <Panel title="Version {chosen}" width={560} onclose={() => route.set({ version: undefined }, { replace: true })}>
      <Data from={shown}>
        {#snippet children(found)}
          {#if found}
            <Segments
              label="What to show"
              options={[
                { value: 'changes', label: found.changes ? `Changes since ${base}` : 'Changes' },
                { value: 'text', label: 'Document' },
              ]}
              bind:value={view}
            />
            <div class="content">
              {#if view === 'text'}
                {#if isMisread(found.own)}
                  <p class="quiet">The stored YAML is ambiguous. This is how the server reads it.</p>
                {/if}
                <CodeEditor label="Version {chosen}" value={found.text} language="yaml" readonly onchange={() => {}} />
              {:else if found.changes}
                <Differences differences={found.changes} />
              {:else}
                <p class="quiet">This is the first version.</p>
              {/if}
            </div>
          {/if}
        {/snippet}
      </Data>
      <ErrorNote action={deploy} />
      {#snippet footer()}
        {#if session.can('flows.control', flow.environment) && chosen !== flow.activeVersion}
          <button type="button" class="button first" disabled={deploy.running} onclick={() => deploy.run(chosen)}>
            Deploy
          </button>
        {/if}
        {#if session.can('flows.write') && shown.data}
          <button type="button" class="button" onclick={() => draft.changeExceptName(shown.data?.text ?? draft.text)}>
            Take as draft
          </button>
        {/if}
      {/snippet}
    </Panel>
  {/if}
</div>

<style>
  .versions {
    display: flex;
    flex: 1;
    min-height: 0;
  }
  .list {
    flex: 1;
    min-width: 0;
    padding: 0 8px;
    overflow: auto;
  }
  .version {
    min-width: 40px;
    height: 24px;
    padding: 0;
    border: 0;
    background: none;
    color: inherit;
    font: 600 13px/19px var(--sans);
    text-align: left;
    cursor: pointer;
  }
  .active {
    padding: 1px 7px;
    border-radius: 9px;
    background: var(--done-soft);
    color: var(--done-ink);
    font-size: 12px;
  }
  .content {
    margin-top: 12px;
  }
</style>
