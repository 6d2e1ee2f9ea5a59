<script lang="ts">
  import { onDestroy, untrack } from 'svelte'
  import { executions, flows, schedules } from '../../api/client'
  import { type Flow, FlowStatus } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { commands } from '../../lib/commands.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { DEFAULT, plainName, qualified, reference, sharedId } from '../../lib/environment'
  import { isObject } from '../../lib/graph/graph'
  import { targetOf } from '../../lib/graph/target'
  import { href, route } from '../../lib/route.svelte'
  import { counted } from '../../lib/run/time-words'
  import { scheduleOf } from '../../lib/schedule/spec'
  import { moment, ms } from '../../lib/time'
  import { webhookOf } from '../../lib/trigger'
  import Chip from '../../ui/Chip.svelte'
  import Data from '../../ui/Data.svelte'
  import Empty from '../../ui/Empty.svelte'
  import EnvironmentChoice from '../../ui/EnvironmentChoice.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Icon from '../../ui/Icon.svelte'
  import Menu from '../../ui/Menu.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import Segments from '../../ui/Segments.svelte'
  import { codeNode } from './code'
  import type { Draft } from './draft.svelte'
  import { setDraft } from './draft-context'
  import FlowMenu from './FlowMenu.svelte'
  import { kept } from './kept-drafts'
  import { lastExecutions } from './last-executions'
  import OnDemand from './OnDemand.svelte'
  import { leadToOwner } from './owner.svelte'
  import type { Play } from './play'
  import RunView from './RunView.svelte'
  import ScheduleButton from './ScheduleButton.svelte'
  import { tour } from './tour.svelte'
  import { watchRun } from './watched-run.svelte'

  let { params }: { params: Record<string, string> } = $props()

  const name = $derived(params.flow)
  const tab = $derived(params.tab ?? '')

  const loaded = load((signal) => flows.getFlow({ flow: name }, { signal }), { every: 10_000, of: () => name })
  const newest = load((signal) => lastExecutions(name, 1, signal), {
    every: 5000,
    of: () => name,
  })

  let dialog = $state<
    'play' | 'play version' | 'play next' | 'publish' | 'schedule' | 'conflict' | 'rename' | 'duplicate'
  >()
  // A dialog that stayed open would turn to the next flow.
  $effect(() => {
    void route.visit
    dialog = undefined
  })

  // Loads the editing code when somebody begins to edit, or has left something unsaved.
  let tools = $state.raw<typeof import('./editing')>()
  let draft = $state.raw<Draft>()
  setDraft(() => draft)
  const mayWrite = () => session.can('flows.write')
  let isLost = $state(false)
  const isSame = (one?: Flow, other?: Flow) => (one && reference(one)) === (other && reference(other))
  const flow = $derived(isSame(draft?.flow, loaded.data?.flow) ? draft?.flow : loaded.data?.flow)
  const environment = $derived(loaded.data?.flow?.environment || DEFAULT)
  const needsDraft = $derived.by(() => {
    if (['document', 'versions', 'settings'].includes(tab) || editing) return true
    return (
      (dialog !== undefined && !dialog.startsWith('play')) ||
      (loaded.data?.flow !== undefined && kept(sharedId(loaded.data.flow)) !== undefined)
    )
  })
  $effect(() => {
    if (!needsDraft || untrack(() => tools)) return
    import('./editing').then(
      (loadedTools) => {
        tools = loadedTools
        draft = new loadedTools.Draft(mayWrite)
      },
      () => (isLost = true),
    )
  })
  $effect(() => {
    const [stored, into] = [loaded.data?.flow, draft]
    if (!stored || !into) return
    untrack(() => {
      if (!into.flow || isSame(into.flow, stored)) return into.receive(stored)
      // Somebody has gone to another flow or environment. The text that was typed there is saved.
      into.end()
      // Another flow may also have taken the name. An open dialog would then publish that one.
      dialog = undefined
      if (tools) draft = new tools.Draft(mayWrite)
    })
  })
  onDestroy(() => draft?.end())

  // The address follows the flow's name: when the document changes it, and when a link has the id.
  $effect(() => {
    const now = flow?.name
    if (!now || now === untrack(() => name)) return
    const query = Object.fromEntries(new URLSearchParams(location.search))
    untrack(() => route.go(path(tab, now), { query, replace: true }))
  })

  // The execution that is shown. A newer one does not replace it while somebody looks.
  let first = $state('')
  let isEmpty = $state(false)
  $effect(() => {
    void name
    first = ''
  })
  $effect(() => {
    const found = newest.data?.executions
    if (!found) return
    isEmpty = found.length === 0
    if (first === '') first = found[0]?.id ?? ''
  })
  const shown = $derived(route.get('execution') || first)
  const newer = $derived(newest.data?.executions[0])
  let again = $state(0)
  const watched = watchRun(
    () => (tab === '' ? shown : ''),
    () => again,
  )

  /** The execution that was started here. Its button is *Cancel* as long as it runs. */
  let played = $state('')
  /** The flow id of the execution in the address, if it is another flow's. This flow must not get its message. */
  const foreign = $derived.by(() => {
    const [stored, execution] = [loaded.data?.flow, watched.execution]
    if (!stored || !execution || watched.id !== route.get('execution') || execution.flowId === stored.id) return ''
    // The flow gets its id with its first run in an environment, and the page has not fetched it yet.
    if (stored.id === '' && execution.id === played && execution.environment === stored.environment) return ''
    return execution.flowId
  })

  const editing = $derived(!foreign && (route.get('view') === 'edit' || (isEmpty && route.get('execution') === '')))

  const published = load(
    async (signal) => {
      const version = loaded.data?.flow?.latestVersion
      return version ? (await flows.getFlowVersion({ flow: name, version }, { signal })).version : undefined
    },
    { of: () => `${name} ${loaded.data?.flow?.latestVersion}` },
  )
  // The flow is fetched again and again. Its document is read only when it has changed.
  const document = $derived(flow?.document ?? '')
  const content = $derived<unknown>(document === '' ? undefined : JSON.parse(document))
  const base = $derived(published.data?.document ?? '')
  const isChanged = $derived(base !== '' && document !== '' && base !== document)
  // Most flows have no unpublished changes, so their pages do without this code.
  const comparison = load(async () => (isChanged ? import('../../lib/document/difference') : undefined))
  const changes = $derived((isChanged && comparison.data?.jsonDifferences(base, document)) || [])

  /** The draft with what somebody has typed here. */
  const typed = $derived(draft && flow === draft.flow ? draft.source.value : content)
  const isActive = $derived(loaded.data?.flow?.status === FlowStatus.ACTIVE)
  // The words and the next run come from one answer, so that they always belong to the same schedule.
  const deployed = $derived(isActive ? `${loaded.data?.flow?.id} ${loaded.data?.flow?.activeVersion}` : '')
  const schedule = load(
    async (signal) => {
      const [id] = deployed.split(' ')
      return id ? ((await schedules.listSchedules({ flowIds: [id] }, { signal })).schedules[0] ?? null) : null
    },
    { every: 15_000, of: () => deployed },
  )
  const change = action(async (requestId, send: (requestId: string) => Promise<unknown>) => {
    await send(requestId)
    loaded.refresh()
    schedule.refresh()
  })

  const canPlayDraft = $derived(
    session.can('executions.start', environment) && session.can('flows.control', environment),
  )
  /** `Play` runs what somebody looks at: the draft while they edit, else the active version. */
  const playsDraft = $derived(canPlayDraft && (editing || tab === 'document' || !isActive))
  /** The last trial of a single node, and the execution before it. Its first message is not one for the whole flow. */
  let partial = $state.raw({ id: '', before: '' })
  /** The execution whose message *Play* takes: the one that is shown. */
  const like = $derived(
    session.can('executions.data', environment) ? (shown === partial.id ? partial.before : shown) : '',
  )
  const subject = { of: () => name }
  const start = action(async (requestId, flow: Flow, wish: Play) => {
    const [own, before, isHere] = [draft, like, route.stay()]
    const { play } = await import('./play')
    const id = isHere() && (await play(flow, own, requestId, { like: before, ...wish }))
    if (!id || !isSame(flow, loaded.data?.flow)) return
    played = id
    if (wish.node) partial = { id, before }
    // The first run in an environment gives the flow its id there.
    if (flow.id === '') loaded.refresh()
    if (!isHere()) return id
    // The panel of a single node shows its result.
    if (wish.node) route.set({ view: 'edit' }, { replace: true })
    else route.go(path(''), { query: { execution: id } })
    return id
  }, subject)

  const owner = leadToOwner(
    () => foreign,
    () => (dialog = undefined),
  )

  const input = $derived(isObject(typed) ? typed.input : undefined)
  /** Plays the draft. The active version, and a draft with an `input`, first show the data. */
  function playOrAsk(own: Flow, isDraft = playsDraft) {
    if (!isDraft) dialog = 'play version'
    else if (isObject(input) && Object.keys(input).length > 0) dialog = 'play'
    else void start.run(own, { draft: true })
  }
  const chooseMessage = () => (dialog = playsDraft ? 'play' : 'play version')
  const canPlayNext = $derived(
    !foreign &&
      canPlayDraft &&
      session.can('executions.data', environment) &&
      !scheduleOf(typed) &&
      webhookOf(typed) !== false,
  )
  const cancel = action(
    (requestId) => executions.cancelExecution({ executionId: played, reason: 'by hand', requestId }),
    { of: () => played },
  )
  const isPlaying = $derived(played !== '' && watched.execution?.id === played && watched.isRunning)

  function path(to: string, flow = name): string {
    return `flows/${encodeURIComponent(flow)}${to && `/${to}`}`
  }

  const TABS = [
    ['', 'Graph'],
    ['code', 'Code'],
    ['document', 'Document'],
    ['executions', 'Executions'],
    ['versions', 'Versions'],
    ['settings', 'Settings'],
  ]
  const hasCode = $derived(codeNode(content) !== undefined)
  const shownTabs = $derived(TABS.filter(([to]) => to !== 'code' || hasCode))
  // The execution that somebody repairs stays in the address on the way through the tabs.
  const repaired = $derived({ execution: foreign ? '' : route.get('execution') })
  const tabs = $derived(
    shownTabs.map(([to, label]) => ({ label, href: href(path(to), repaired), current: tab === to })),
  )

  async function showProblem() {
    if (!draft) return
    const [open] = draft.unfinished
    if (open && draft.source.problems.length === 0) {
      const { node, label, text } = open
      const to = node ? '' : 'settings'
      if (tab !== to || (node && (!editing || route.get('node') !== node)))
        return route.go(path(to), { query: { ...repaired, view: node && 'edit', node } })
      // The person is there already. The field may be gone, because the node has another function now.
      const question = { title: `Discard the text of ${label}?`, text: 'It is not JSON.', data: text, verb: 'Discard' }
      const own = draft
      if (await ask(question)) own.hold(node, label, undefined)
      return
    }
    const target = targetOf(draft.graph, draft.problems[0]?.pointer ?? '')
    if (draft.source.problems.length > 0 || target.kind === 'flow') route.go(path('document'), { query: repaired })
    else route.go(path(''), { query: { ...repaired, view: 'edit', [target.kind]: target.key } })
  }

  commands(() => {
    if (!flow) return []
    const own = flow
    return [
      ...(!foreign && session.can('executions.start', environment) && (isActive || canPlayDraft)
        ? [
            { title: 'Play', keys: 'ctrl+enter', run: () => playOrAsk(own) },
            { title: 'Play with another message', run: chooseMessage },
          ]
        : []),
      ...(canPlayNext ? [{ title: 'Play with the next request', run: () => (dialog = 'play next') }] : []),
      ...(session.can('flows.write') ? [{ title: 'Publish', run: () => (dialog = 'publish') }] : []),
      ...(draft?.canWrite && (editing || tab === 'document' || tab === 'settings')
        ? [
            { title: 'Undo', keys: 'ctrl+z', run: draft.undo },
            { title: 'Redo', keys: 'ctrl+shift+z', run: draft.redo },
            // Drafts save themselves. This command keeps Ctrl S from opening the browser's dialog.
            { title: 'Save now', keys: 'ctrl+s', run: () => void draft?.flush(), hidden: true },
          ]
        : []),
      { title: mayWrite() ? 'Change the schedule' : 'Show the schedule', run: () => (dialog = 'schedule') },
      {
        title: editing ? 'Show the last run' : mayWrite() ? 'Edit' : 'Show the draft',
        keys: 'e',
        run: () => view(editing ? 'run' : 'edit'),
      },
    ]
  })

  function view(next: 'edit' | 'run') {
    // The editor opens at the node that the run has shown, and keeps that run even if a newer one comes.
    const step = route.get('step')
    const ran = step === '' ? watched.execution?.failedNode : watched.run.steps[Number(step)]?.node
    const node = route.get('node') || (next === 'edit' ? ran : undefined)
    route.go(path(''), { query: { view: next === 'edit' ? 'edit' : undefined, ...repaired, node } })
  }
</script>

<div class="flow">
  <PageHead title={name} {tabs}>
    {#snippet facts()}
      {const stored = $derived(loaded.data?.flow)}
      {#if stored}
        <EnvironmentChoice
          value={environment}
          onchange={(next) => route.go(path(tab, qualified(plainName(stored), next)))}
        />
        {#if stored.status === FlowStatus.STARTING || stored.status === FlowStatus.STOPPING}
          <Chip title={stored.statusReason}>
            <span class="dot moving"></span>
            {stored.status === FlowStatus.STARTING ? 'Starting' : 'Stopping'}
            <b>{stored.previousVersion > 0 ? `${stored.previousVersion} → ` : ''}{stored.activeVersion || ''}</b>
          </Chip>
        {:else if stored.activeVersion > 0}
          <Chip href={href(path('versions'))} title="The version that runs">
            <span class="dot"></span> Active version <b>{stored.activeVersion}</b>
          </Chip>
        {:else}
          <Chip title={stored.statusReason || 'Nothing can start this flow but Play'}>
            <span class="dot off"></span> Inactive
          </Chip>
        {/if}
        {#if changes.length > 0}
          <Chip dashed onclick={() => (dialog = 'publish')}>Draft, {counted(changes.length, 'change')}</Chip>
        {:else if stored.latestVersion === 0}
          <Chip dashed>Draft</Chip>
        {/if}
        {#if tools && draft}
          <tools.SaveNote {draft} onproblem={showProblem} onconflict={() => (dialog = 'conflict')} />
        {/if}
      {/if}
    {/snippet}
    {#snippet actions()}
      {#if flow}
        <ScheduleButton
          running={schedule.data}
          planned={scheduleOf(typed)}
          {environment}
          onclick={() => (dialog = 'schedule')}
        />
        {#if session.can('flows.write') && (changes.length > 0 || flow.latestVersion === 0)}
          <button type="button" class="button publish" disabled={draft?.hasErrors} onclick={() => (dialog = 'publish')}>
            {session.can('flows.control', environment) ? 'Publish and deploy' : 'Publish'}
          </button>
        {:else if session.can('flows.control', environment) && flow.activeVersion !== flow.latestVersion}
          <button type="button" class="button publish" onclick={() => (dialog = 'publish')}>Deploy</button>
        {/if}
        {#if isPlaying}
          <button type="button" class="button first" disabled={cancel.running} onclick={cancel.run}>Cancel</button>
        {:else if foreign}
          <button type="button" class="button first" disabled title="This execution belongs to another flow">
            Play
          </button>
        {:else if session.can('executions.start', environment) && (isActive || canPlayDraft)}
          <span class="play">
            <button
              type="button"
              class="button first"
              disabled={start.running}
              title="{playsDraft ? 'Run the draft once' : `Run version ${flow.activeVersion}`} (Ctrl Enter)"
              onclick={() => flow && playOrAsk(flow)}
            >
              <svg width="11" height="12" viewBox="0 0 11 12" aria-hidden="true"><path d="M0 0l11 6-11 6z" /></svg>
              Play
            </button>
            <Menu label="More ways to play" look="button first">
              {#snippet button()}<Icon name="down" size={14} />{/snippet}
              <button type="button" onclick={chooseMessage}>With another message …</button>
              {#if canPlayNext}
                <button type="button" onclick={() => (dialog = 'play next')}>With the next request …</button>
              {/if}
              {#if isActive}
                <button type="button" onclick={() => flow && playOrAsk(flow, false)}>
                  Play version {flow.activeVersion} …
                </button>
              {/if}
              {#if canPlayDraft}<button type="button" onclick={() => flow && playOrAsk(flow, true)}>
                  Play the draft
                </button>{/if}
            </Menu>
          </span>
        {/if}
        <FlowMenu {flow} schedule={schedule.data} {change} onname={(what) => (dialog = what)} />
      {/if}
    {/snippet}
  </PageHead>

  {#if tour.isOpen}<OnDemand>{#snippet children({ Tour })}<Tour />{/snippet}</OnDemand>{/if}
  <div class="notes">
    <ErrorNote action={start} />
    <ErrorNote action={cancel} />
    <ErrorNote action={change} />
    {#if owner.error?.kind === 'not_found'}
      <p class="reason">This execution belongs to a flow that was deleted, so it cannot be played or started anew.</p>
    {:else}
      <ErrorNote error={owner.error} />
    {/if}
    {#if loaded.data?.flow?.statusReason}
      <p class="reason">Version {loaded.data.flow.latestVersion} did not start: {loaded.data.flow.statusReason}</p>
    {/if}
  </div>

  <Data from={loaded}>
    {#snippet missing()}
      <Empty text="There is no flow {name}.">
        <a class="button" href={href('flows')}>Show all flows</a>
      </Empty>
    {/snippet}
    {#snippet children({ flow: stored })}
      {#if !stored}
        <!-- The server always sends the flow. -->
      {:else if tab === 'executions' && stored.id === ''}
        <Empty text="This flow has never run in {environment}." />
      {:else if tab === 'executions'}
        {#await import('../executions/List.svelte') then { default: List }}
          <div class="executions">
            <h2 class="spoken">Executions</h2>
            <List flow={stored.name} address={(execution) => href(path(''), { execution })} />
          </div>
        {:catch}
          {@render lost()}
        {/await}
      {:else if tab === 'code'}
        {#await import('./CodeView.svelte') then { default: CodeView }}
          {#key reference(stored)}
            <CodeView flow={stored} document={published.data?.document || stored.document} onchanged={loaded.refresh} />
          {/key}
        {:catch}
          {@render lost()}
        {/await}
      {:else if tab === '' && !editing}
        <RunView flow={stored} {watched} onredriven={() => (again += 1)} {isPlaying} isForeign={foreign !== ''}>
          {@render switcher()}
        </RunView>
      {:else if isLost}
        {@render lost()}
      {:else if tools && draft?.flow && draft.flow === flow}
        {#if tab === 'document'}
          <tools.DocumentView {draft} />
        {:else if tab === 'versions'}
          <tools.Versions flow={draft.flow} {draft} onchanged={loaded.refresh} />
        {:else if tab === 'settings'}
          <tools.Settings flow={draft.flow} {draft} onchanged={loaded.refresh} />
        {:else}
          <tools.EditView
            {draft}
            {watched}
            {changes}
            onplay={(node, message) => start.run(stored, { draft: true, node, message })}
            onopen={(part) => (part === 'schedule' ? (dialog = part) : route.go(path(part)))}
          >
            {@render switcher()}
          </tools.EditView>
        {/if}
      {/if}
    {/snippet}
  </Data>
</div>

{#snippet lost()}
  <Empty text="A part of the console could not be loaded. The server may have a newer one.">
    <button type="button" class="button" onclick={() => location.reload()}>Load it again</button>
  </Empty>
{/snippet}

{#snippet switcher()}
  <span class="switcher">
    <Segments
      label="What the canvas shows"
      options={[
        { value: 'edit', label: mayWrite() ? 'Edit' : 'Draft' },
        { value: 'run', label: !newer || newer.id === shown || shown === played ? 'Last run' : 'This run' },
      ]}
      value={editing ? 'edit' : 'run'}
      onchange={view}
    />
    {#if !editing && newer && newer.id !== shown && (ms(newer.startedAt) ?? 0) > watched.start}
      <a class="button small" href={href(path(''), { execution: newer.id })}>
        Newer run at {moment(ms(newer.startedAt) ?? 0)}
      </a>
    {/if}
  </span>
{/snippet}

{#if flow && dialog === 'play next'}
  <OnDemand>
    {#snippet children({ NextRequest })}
      <NextRequest
        flow={loaded.data?.flow ?? flow}
        onclose={() => (dialog = undefined)}
        onpublish={mayWrite() ? () => (dialog = 'publish') : undefined}
        onplay={(message) => {
          dialog = undefined
          if (flow) void start.run(flow, { draft: true, message })
        }}
      />
    {/snippet}
  </OnDemand>
{:else if flow && dialog?.startsWith('play')}
  <OnDemand>
    {#snippet children({ PlayDialog })}
      <PlayDialog
        {flow}
        {input}
        draft={dialog === 'play'}
        mayDraft={canPlayDraft}
        {like}
        onclose={() => (dialog = undefined)}
        onplay={(isDraft, message) => {
          dialog = undefined
          if (flow) void start.run(flow, { draft: isDraft, message })
        }}
      />
    {/snippet}
  </OnDemand>
{:else if tools && draft?.flow && draft.flow === flow}
  {#if dialog === 'publish'}
    <tools.PublishDialog
      flow={draft.flow}
      {draft}
      {changes}
      canDeploy={session.can('flows.control', environment)}
      onclose={() => (dialog = undefined)}
      ondone={loaded.refresh}
    />
  {:else if dialog === 'schedule'}
    <tools.ScheduleDialog flow={draft.flow} {draft} onclose={() => (dialog = undefined)} />
  {:else if dialog === 'rename' || dialog === 'duplicate'}
    <tools.NameDialog flow={draft.flow} {draft} what={dialog} onclose={() => (dialog = undefined)} />
  {:else if dialog === 'conflict' && draft.theirs}
    <tools.ConflictDialog {draft} onclose={() => (dialog = undefined)} />
  {/if}
{/if}

<style>
  .flow {
    display: flex;
    flex-direction: column;
    height: 100%;
    /* In a low window, the head scrolls away instead of leaving no room for the graph. */
    min-height: 560px;
  }
  .executions {
    flex: 1;
    min-height: 0;
  }
  .dot {
    width: 7px;
    height: 7px;
    border-radius: 50%;
    background: var(--done);
  }
  .off {
    background: var(--idle);
  }
  .moving {
    background: var(--running);
  }
  .publish {
    border-color: var(--tide);
    color: var(--tide);
  }
  .play {
    display: inline-flex;
  }
  .play > :global(.button:first-child) {
    border-radius: var(--round) 0 0 var(--round);
  }
  .play > :global(.button:nth-child(2)) {
    width: 26px;
    padding: 0;
    border-left-color: var(--on-tide);
    border-radius: 0 var(--round) var(--round) 0;
  }
  .play svg {
    fill: currentColor;
  }
  .notes {
    padding: 0 16px;
    background: var(--surface);
  }
  .reason {
    padding: 6px 0;
    color: var(--failed-ink);
  }
  .switcher {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 8px;
  }
</style>
