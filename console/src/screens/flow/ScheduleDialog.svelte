<script lang="ts">
  import { schedules } from '../../api/client'
  import { environments } from '../../api/environments.svelte'
  import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
  import { load } from '../../lib/data.svelte'
  import { removeValue, setValue } from '../../lib/document/edit'
  import { readText } from '../../lib/document/flow-text'
  import { plainName } from '../../lib/environment'
  import { clockChange } from '../../lib/schedule/clock-change'
  import { EVERY_DAY, WEEKDAYS, formProblem, readForm, repeated, writeForm, zoneOf } from '../../lib/schedule/form'
  import { withoutSchedule } from '../../lib/schedule/remove'
  import { scheduleOf } from '../../lib/schedule/spec'
  import { ordinal } from '../../lib/schedule/words'
  import { fieldTime, ms } from '../../lib/time'
  import { webhookOf } from '../../lib/trigger'
  import Dialog from '../../ui/Dialog.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import Segments from '../../ui/Segments.svelte'
  import type { Draft } from './draft.svelte'
  import WebhookAddress from './WebhookAddress.svelte'

  interface Props {
    flow: Flow
    draft: Draft
    onclose: () => void
  }
  let { flow, draft, onclose }: Props = $props()

  const ownZone = Intl.DateTimeFormat().resolvedOptions().timeZone
  // svelte-ignore state_referenced_locally
  const original = scheduleOf(draft.source.value)
  const form = $state(readForm(original, ownZone))
  const zones = [...new Set([ownZone, 'UTC', ...Intl.supportedValuesOf('timeZone')])]

  const spec = $derived(writeForm($state.snapshot(form), original, ownZone))
  /** A text with a syntax error has no sure place for the schedule. */
  const isBroken = $derived(draft.source.problems.length > 0)
  const wrong = $derived(isBroken ? 'The document has a syntax error. Correct it first.' : formProblem(form))

  // All environments share the schedule, because it is a part of the draft.
  const subtitle = $derived.by(() => {
    const only = Array.isArray(original?.environments) ? original.environments.join(', ') : ''
    if (only) return `${plainName(flow)}, only in ${only}`
    return environments.areSeveral ? `${plainName(flow)}, in all environments` : flow.name
  })

  const SHOWN = 5
  const PREVIEW_MAX = 1000
  const preview = load(async (signal) => {
    if (!spec || wrong) return undefined
    const schedule = JSON.stringify(spec)
    // With an end, all runs are asked for, so that the last one is known.
    const count = spec.end ? Math.min(PREVIEW_MAX, spec.end.after ?? PREVIEW_MAX) : SHOWN + 1
    await new Promise((resolve) => setTimeout(resolve, 200))
    if (signal.aborted) return undefined
    const { occurrences } = await schedules.previewSchedule({ schedule, count }, { signal })
    const runs = occurrences.flatMap(({ at, note, fires }) => (at && fires ? [{ at: ms(at), note }] : []))
    return { runs, isWhole: occurrences.length < count || spec.end?.after === count }
  })
  const runs = $derived(preview.data?.runs ?? [])
  const last = $derived(spec?.end && preview.data?.isWhole ? runs.at(-1) : undefined)

  const zone = $derived(form.timezone)
  const format = (options: Intl.DateTimeFormatOptions, timeZone = zone) => {
    try {
      return new Intl.DateTimeFormat('en-GB', { ...options, timeZone })
    } catch {
      // Somebody is typing the name of a zone.
      return new Intl.DateTimeFormat('en-GB', { ...options, timeZone: 'UTC' })
    }
  }
  const day = $derived(format({ weekday: 'short', day: 'numeric', month: 'short' }))
  const longDay = $derived(format({ weekday: 'long', day: 'numeric', month: 'long' }))
  const time = $derived(format({ hour: '2-digit', minute: '2-digit' }))
  const utc = format({ hour: '2-digit', minute: '2-digit' }, 'UTC')

  const MONTH = 31 * 86_400_000
  const change = $derived.by(() => {
    try {
      return spec?.every === undefined && runs[0]
        ? clockChange(zone, runs[0].at, Math.max(runs[0].at + MONTH, runs.at(-1)?.at ?? 0))
        : undefined
    } catch {
      return undefined
    }
  })
  const keepsRate = $derived(form.repeat === 'minutes' || form.repeat === 'hourly')

  const DAYS = [
    [1, 'Mon'],
    [2, 'Tue'],
    [3, 'Wed'],
    [4, 'Thu'],
    [5, 'Fri'],
    [6, 'Sat'],
    [0, 'Sun'],
  ] as const
  const days = $derived(
    form.days.length === 7
      ? 'every'
      : form.days.toSorted().join() === WEEKDAYS.join()
        ? 'week'
        : form.days.toSorted().join() === '0,6'
          ? 'end'
          : 'some',
  )

  function setDay(day: number, isOn: boolean) {
    const others = form.days.filter((one) => one !== day)
    form.days = isOn ? [...others, day].toSorted() : others
  }

  /** An instant as the browser's field for a local time writes it, and back. */
  const local = $derived.by(() => {
    const at = Date.parse(form.endAt)
    return Number.isNaN(at) ? '' : fieldTime(at)
  })

  /** The document that *Manual* saves. */
  const manual = $derived(isBroken ? draft.text : withoutSchedule(draft.text))

  function save() {
    if (wrong) return
    let text = draft.text
    if (spec === undefined) text = manual
    else if (spec !== original) text = setValue(removeValue(text, ['cron']), ['trigger', 'schedule'], spec)
    draft.change(text)
    onclose()
  }
</script>

<Dialog title="Schedule" {subtitle} width={720} {onclose} onsubmit={save}>
  <div class="columns">
    <fieldset class="fields" disabled={!draft.canWrite}>
      <div class="row">
        <span>Starts</span>
        <Segments
          label="Starts"
          options={[
            { value: 'automatic', label: 'Automatic' },
            { value: 'manual', label: 'Manual' },
          ]}
          value={form.automatic ? 'automatic' : 'manual'}
          onchange={(value) => (form.automatic = value === 'automatic')}
        />
      </div>
      {#if form.automatic}
        <div class="row">
          <span>Repeat</span>
          <Segments
            label="Repeat"
            options={[
              { value: 'minutes', label: 'Minutes' },
              { value: 'hourly', label: 'Hourly' },
              { value: 'daily', label: 'Daily' },
              { value: 'weekly', label: 'Weekly' },
              { value: 'cron', label: 'Cron' },
            ]}
            value={form.repeat}
            onchange={(repeat) => Object.assign(form, repeated(form, repeat))}
          />
        </div>
        {#if form.repeat === 'minutes' || form.repeat === 'hourly'}
          <div class="row">
            <span>Interval</span>
            <span class="inline">
              every
              <input
                type="number"
                min="1"
                aria-label={form.repeat === 'minutes' ? 'Minutes' : 'Hours'}
                bind:value={form.every}
              />
              {form.repeat === 'minutes' ? 'minutes' : 'hours, at minute'}
              {#if form.repeat === 'hourly'}<input
                  type="number"
                  min="0"
                  max="59"
                  aria-label="Minute"
                  bind:value={form.minute}
                />{/if}
            </span>
          </div>
        {:else if form.repeat === 'cron'}
          <Field label="Cron" beside hint="5 or 6 fields, or every 90s">
            {#snippet children(field)}<input {...field} class="mono" bind:value={form.cron} />{/snippet}
          </Field>
        {:else}
          <Field label="At" beside>
            {#snippet children(field)}<input {...field} class="time" type="time" bind:value={form.time} />{/snippet}
          </Field>
        {/if}
        {#if form.repeat === 'minutes' || form.repeat === 'hourly'}
          <Field label="On" beside>
            {#snippet children(field)}
              <select
                {...field}
                value={days}
                onchange={(event) => {
                  form.days = { every: EVERY_DAY, week: WEEKDAYS, end: [0, 6] }[event.currentTarget.value] ?? [1]
                }}
              >
                <option value="every">Every day</option>
                <option value="week">Monday to Friday</option>
                <option value="end">Saturday and Sunday</option>
                <option value="some">Some days</option>
              </select>
            {/snippet}
          </Field>
        {/if}
        {#if form.repeat === 'weekly' || ((form.repeat === 'minutes' || form.repeat === 'hourly') && days === 'some')}
          <fieldset class="row">
            <legend>{form.repeat === 'weekly' ? 'On' : ''}<span class="spoken">Days</span></legend>
            <span class="days">
              {#each DAYS as [value, label] (value)}
                <label class={{ chosen: form.days.includes(value) }}>
                  <input
                    type="checkbox"
                    {value}
                    bind:checked={() => form.days.includes(value), (isOn) => setDay(value, isOn)}
                  />{label}
                </label>
              {/each}
            </span>
          </fieldset>
        {/if}
        <Field label="Time zone" beside>
          {#snippet children(field)}
            <input
              {...field}
              list="zones"
              bind:value={form.timezone}
              onchange={() => (form.timezone = zoneOf(form.timezone, zones))}
              onfocus={(event) => event.currentTarget.select()}
            />
            <datalist id="zones">
              {#each zones as name (name)}<option value={name}></option>{/each}
            </datalist>
          {/snippet}
        </Field>
        <div class="row">
          <span>End</span>
          <span class="inline">
            <Segments
              label="End"
              options={[
                { value: 'never', label: 'Never' },
                { value: 'after', label: 'After' },
                { value: 'at', label: 'On a date' },
              ]}
              bind:value={form.end}
            />
            {#if form.end === 'after'}
              <input type="number" min="1" aria-label="Number of runs" bind:value={form.endAfter} /> runs
            {:else if form.end === 'at'}
              <input
                type="datetime-local"
                aria-label="End"
                value={local}
                onchange={(event) => {
                  const at = new Date(event.currentTarget.value)
                  form.endAt = Number.isNaN(at.getTime()) ? '' : at.toISOString().replace('.000', '')
                }}
              />
            {/if}
          </span>
        </div>
        <details>
          <summary>If runs overlap or are missed</summary>
          <Field label="The last run is still running">
            {#snippet children(field)}
              <select {...field} bind:value={form.overlap}>
                <option value="allow">Start another one beside it</option>
                <option value="skip">Skip this run</option>
                <option value="queueOne">Start when the last one has ended</option>
                <option value="cancelPrevious">Cancel the last one, then start</option>
              </select>
            {/snippet}
          </Field>
          <Field label="Tidemill was down at the time">
            {#snippet children(field)}
              <span class="inline">
                <select {...field} bind:value={form.catchUp}>
                  <option value="one">Start one late run for all</option>
                  <option value="all">Start all of them late</option>
                  <option value="none">Start none</option>
                </select>
                within <input aria-label="How late" class="short" bind:value={form.window} />
              </span>
            {/snippet}
          </Field>
          <Field label="Clocks go forward, and the time does not exist">
            {#snippet children(field)}
              <select {...field} bind:value={form.gap}>
                <option value="shift">Run right after the change</option>
                <option value="skip">Skip this run</option>
              </select>
            {/snippet}
          </Field>
          <Field label="Clocks go back, and the time exists twice">
            {#snippet children(field)}
              <select {...field} bind:value={form.fold}>
                <option value="first">Run the first time</option>
                <option value="last">Run the second time</option>
                <option value="both">Run both times</option>
              </select>
            {/snippet}
          </Field>
          <Field label="Spread the load: start late by up to">
            {#snippet children(field)}<input
                {...field}
                class="short"
                placeholder="0s"
                bind:value={form.jitter}
              />{/snippet}
          </Field>
        </details>
      {:else if webhookOf(readText(manual).value) === false}
        <p class="manual">
          The flow runs when somebody plays it, or when a program or another flow starts it. Its webhook is closed.
        </p>
      {:else}
        <p class="manual">
          The flow runs when somebody plays it, when a program starts it, or for each request to its webhook:
        </p>
        <WebhookAddress {flow} />
      {/if}
    </fieldset>

    {#if form.automatic}
      <aside aria-live="polite">
        <h3>Next runs</h3>
        {#if wrong}
          <p class="wrong">{wrong}</p>
        {:else if preview.error}
          <ErrorNote error={preview.error} />
        {:else if preview.data}
          <table>
            <tbody>
              {#each runs.slice(0, SHOWN) as run, index (run.at)}
                {const date = $derived(day.format(run.at))}
                <tr>
                  <td>{index === 0 || date !== day.format(runs[index - 1].at) ? date.replace(',', '') : ''}</td>
                  <td class="mono"><b>{time.format(run.at)}</b></td>
                  <td class="mono utc">{utc.format(run.at)} UTC</td>
                </tr>
                {#if run.note}<tr><td></td><td colspan="2" class="quiet">{run.note}</td></tr>{/if}
              {:else}
                <tr><td>None: the schedule has ended.</td></tr>
              {/each}
            </tbody>
          </table>
          {#if last && runs.length > 0}
            <p>
              The {ordinal(runs.length)} and last run is on {longDay.format(last.at).replace(',', '')} at {time.format(
                last.at,
              )}.
            </p>
          {/if}
          {#if change}
            <p>
              On {longDay.format(change.at).replace(',', '')} clocks go {change.forward ? 'forward' : 'back'}.
              {keepsRate ? 'This schedule keeps its rate.' : 'This schedule keeps its local time.'}
            </p>
          {/if}
          <code>{spec?.cron ?? `every ${spec?.every}`}</code>
        {/if}
      </aside>
    {/if}
  </div>
  {#snippet footer()}
    {#if draft.canWrite}
      <span class="quiet when">{isBroken ? wrong : 'Takes effect when you publish and deploy.'}</span>
      <button type="button" class="button" onclick={onclose}>Cancel</button>
      <button type="submit" class="button first" disabled={wrong !== ''}>Save schedule</button>
    {:else}
      <span class="quiet when">This is the schedule of the draft.</span>
      <button type="button" class="button" onclick={onclose}>Close</button>
    {/if}
  {/snippet}
</Dialog>

<style>
  .columns {
    display: flex;
    flex-wrap: wrap;
    align-items: flex-start;
    gap: 24px;
  }
  .fields {
    flex: 100 1 400px;
    min-width: 0;
  }
  .row {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    margin: 0 0 12px;
  }
  .row > span:first-child,
  legend {
    flex: none;
    width: 88px;
    padding: 0;
    color: var(--ink-2);
  }
  legend {
    float: left;
  }
  .inline {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 6px;
  }
  .inline input[type='number'],
  .short {
    width: 66px;
  }
  .fields :global(.beside select),
  .fields :global(.beside input) {
    width: 200px;
    max-width: 100%;
  }
  .fields :global(.beside .time) {
    width: 132px;
  }
  .days {
    display: flex;
    flex-wrap: wrap;
    gap: 4px;
  }
  .days label {
    position: relative;
    padding: 4px 7px;
    border: 1px solid var(--line-2);
    border-radius: var(--round);
    cursor: pointer;
  }
  .days label:has(:focus-visible) {
    outline: 2px solid var(--tide);
  }
  .days input {
    position: absolute;
    inset: 0;
    opacity: 0;
    cursor: pointer;
  }
  .chosen {
    background: var(--tide-soft);
    font-weight: 600;
  }
  summary {
    color: var(--ink-2);
    cursor: pointer;
  }
  details[open] summary {
    margin-bottom: 12px;
  }
  aside {
    flex: 1 0 236px;
    padding: 12px 14px;
    border-radius: var(--round-node);
    background: var(--water);
  }
  table {
    width: 100%;
    margin-top: 4px;
    border-spacing: 0;
  }
  td {
    padding: 2px 0;
    white-space: nowrap;
  }
  td:first-child {
    padding-right: 10px;
  }
  .utc {
    color: var(--ink-2);
    text-align: right;
  }
  aside p {
    margin: 8px 0;
    padding-top: 8px;
    border-top: 1px solid var(--line-2);
    color: var(--ink-2);
    font-size: 12px;
  }
  aside .wrong {
    border: 0;
    color: var(--failed-ink);
  }
  aside code {
    color: var(--ink-2);
  }
  .manual {
    margin-bottom: 6px;
  }
  .when {
    flex: 1;
  }
</style>
