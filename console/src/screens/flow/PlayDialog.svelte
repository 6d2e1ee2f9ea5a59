<script lang="ts">
  import { SvelteMap } from 'svelte/reactivity'
  import { executions, flows } from '../../api/client'
  import type { Message } from '../../api/generated/tidemill/v1/common_pb'
  import { ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
  import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { load } from '../../lib/data.svelte'
  import { reference } from '../../lib/environment'
  import { fill, readForm } from '../../lib/form'
  import { shortId } from '../../lib/id'
  import { readJson, writeTree } from '../../lib/json/tree'
  import { clock, moment, ms } from '../../lib/time'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import Segments from '../../ui/Segments.svelte'
  import { LOOKS, executionState } from '../../ui/state'
  import CodeEditor from './CodeEditor.svelte'
  import FormFields from './FormFields.svelte'
  import { lastExecutions } from './last-executions'
  import { firstMessage, messageOf } from './play'
  import { CHANGED, watchDraft } from './seen-draft'
  import { lastMessage } from './used-messages'

  interface Props {
    flow: Flow
    /** The `input` of the draft. */
    input: unknown
    /** The draft is chosen at first. */
    draft: boolean
    /** The person may play the draft. */
    mayDraft: boolean
    /** Id of the execution that the page shows, or an empty text. Its message is chosen at first. */
    like: string
    onplay: (draft: boolean, message: Message) => void
    onclose: () => void
  }
  let { flow, input, draft, mayDraft, like, onplay, onclose }: Props = $props()

  // svelte-ignore state_referenced_locally
  let text = $state(lastMessage(reference(flow)) || '{}')
  // svelte-ignore state_referenced_locally
  let what = $state<'draft' | 'version'>(draft || flow.activeVersion === 0 ? 'draft' : 'version')
  /** The message of an earlier execution, with its headers and attachments. */
  let taken = $state.raw<Message>()
  // svelte-ignore state_referenced_locally
  const shown = like
  let from = $state(shown)
  const json = $derived(readJson(text))
  /** The editor reads its whole text for each letter, which larger data would make slow. */
  const EDITED_BYTES = 256 * 1024
  const isLarge = $derived(from !== '' && taken !== undefined && taken.data.length > EDITED_BYTES)

  // The flow is fetched again and again. These values change less often.
  const stored = $derived(reference(flow))
  const version = $derived(flow.activeVersion)
  const active = load(async (signal) => {
    const found = version > 0 ? (await flows.getFlowVersion({ flow: stored, version }, { signal })).version : undefined
    return readForm((JSON.parse(found?.document || '{}') as { input?: unknown }).input)
  })
  const fields = $derived(what === 'draft' ? readForm(input) : (active.data ?? readForm(input)))
  let view = $state<'form' | 'json'>('form')
  const isForm = $derived(fields.length > 0 && view === 'form')
  /** What somebody has typed into the form. It replaces members of `text`. */
  const typed = new SvelteMap<string, string>()
  const filled = $derived(fill(fields, typed, json))
  const others = $derived(
    (json?.kind === 'object' ? json.members : []).flatMap(([name]) => (filled.texts.has(name) ? [] : name)),
  )
  let isChecked = $state(false)

  /** Writes the form into the text, before the person sees the text or another form. */
  function leaveForm() {
    if (typed.size > 0) text = filled.json
    typed.clear()
  }

  const name = $derived(flow.name)
  const environment = $derived(flow.environment)
  /** The execution on the page, then the failed ones, then the others. */
  const earlier = load(async (signal) => {
    if (!session.can('executions.data', environment)) return []
    const [own, ...lists] = await Promise.all([
      // If it is gone, `first` says so.
      shown ? executions.getExecution({ executionId: shown }, { signal }).catch(() => undefined) : undefined,
      lastExecutions(name, 10, signal, [ExecutionState.FAILED]),
      lastExecutions(name, 20, signal),
    ])
    const all = [...(own?.execution ? [own.execution] : []), ...lists.flatMap((list) => list.executions)]
    return [...new Map(all.map((one) => [one.id, one])).values()]
  })

  const first = load(async () => (from === '' ? undefined : ((await firstMessage(from)) ?? null)), { of: () => from })
  $effect(() => {
    taken = first.data ?? undefined
    if (!first.data || first.data.data.length > EDITED_BYTES) return
    const data = new TextDecoder().decode(first.data.data)
    const read = readJson(data)
    text = read ? writeTree(read) : data
  })
  /** Until the chosen message is there, the fields have another one. */
  const isLoading = $derived(from !== '' && taken === undefined)

  const isChanged = watchDraft(() => flow)
  const isOutdated = $derived(what === 'draft' && isChanged())
  const isReady = $derived(!isLoading && !isOutdated)

  function submit() {
    if (!isReady) return
    if (isLarge && taken) return onplay(what === 'draft', taken)
    isChecked = true
    if (isForm ? filled.wrong.size > 0 : !json) return
    const message = messageOf(reference(flow), isForm ? filled.json : text)
    onplay(what === 'draft', taken && from !== '' ? { ...taken, data: message.data } : message)
  }
</script>

<Dialog title="Play" subtitle={flow.name} width={560} {onclose} onsubmit={submit}>
  {#if flow.activeVersion > 0 && mayDraft}
    <div class="what">
      <Segments
        label="What to play"
        options={[
          { value: 'version', label: `Version ${flow.activeVersion}` },
          { value: 'draft', label: 'Draft' },
        ]}
        value={what}
        onchange={(next) => {
          leaveForm()
          what = next
        }}
      />
    </div>
  {/if}
  <Field label="Start with the message of">
    {#snippet children(field)}
      <select
        {...field}
        value={from}
        onchange={({ currentTarget: { value } }) => {
          if (value !== '') typed.clear()
          from = value
        }}
      >
        <option value="">my own</option>
        {#each earlier.data ?? [] as execution (execution.id)}
          {const at = $derived(ms(execution.startedAt) ?? 0)}
          <option value={execution.id}>
            {moment(at).includes(',') ? moment(at) : clock(at)}, {LOOKS[executionState(execution.state)].word}, {execution.label ||
              shortId(execution.id)}
          </option>
        {/each}
      </select>
    {/snippet}
  </Field>
  {#if fields.length > 0 && !isLarge}
    <div class="what">
      <Segments
        label="How to enter the data"
        options={[
          { value: 'form', label: 'Form' },
          { value: 'json', label: 'JSON' },
        ]}
        bind:value={view}
        onchange={leaveForm}
      />
    </div>
  {:else}
    <h3>Data</h3>
  {/if}
  {#if isLoading}
    <ErrorNote error={first.error} />
    {#if first.data === null}<p>This message is gone. Choose another one.</p>{/if}
  {:else if isLarge}
    <p>This message is too large to edit here. It is sent as it is.</p>
  {:else if isForm}
    <FormFields {fields} {filled} {isChecked} onchange={(name, next) => typed.set(name, next)} />
    {#if others.length > 0}<p class="quiet">The data also has {others.join(', ')}. JSON shows all of it.</p>{/if}
  {:else}
    <CodeEditor label="Data of the message" value={text} language="json" onchange={(next) => (text = next)} />
    {#if !json}<p class="wrong">This is not JSON.</p>{/if}
  {/if}
  {#if isOutdated}<p class="wrong" role="alert">{CHANGED}</p>{/if}
  {#snippet footer()}
    <span class="what-happens">
      {#if what === 'draft'}The draft runs once. Its trigger stays as it is.
      {:else}<b>Version {flow.activeVersion} runs for real</b>, with this data.{/if}
    </span>
    <button type="button" class="button" onclick={onclose}>Cancel</button>
    <button type="submit" class="button first" disabled={!isReady || (!json && !isLarge && !isForm)}>Play</button>
  {/snippet}
</Dialog>

<style>
  .what {
    margin-bottom: 12px;
  }
  h3 {
    margin-bottom: 4px;
  }
  .wrong {
    margin-top: 4px;
    color: var(--failed-ink);
  }
  .what-happens {
    flex: 1;
  }
</style>
