<script lang="ts">
  import { SvelteMap } from 'svelte/reactivity'
  import { executions } from '../../api/client'
  import type { StepWait } from '../../api/generated/tidemill/v1/execution_pb'
  import { announce } from '../../lib/announce.svelte'
  import { action, load } from '../../lib/data.svelte'
  import { fill } from '../../lib/form'
  import { readJson } from '../../lib/json/tree'
  import type { Wait } from '../../lib/run/step'
  import Copy from '../../ui/Copy.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import Time from '../../ui/Time.svelte'
  import FormFields from './FormFields.svelte'
  import JsonValue from './JsonValue.svelte'

  interface Props {
    executionId: string
    step: number
    wait: Wait
    /** The wait with its address and its answer, if the person may read them. */
    whole: StepWait | undefined
    /** The step has ended at the moment that is shown. */
    isOver: boolean
    /** The step takes an answer, and the present is shown. */
    isOpen: boolean
    /** Somebody works on the answer, so the panel must stay with this step. */
    onbegin: () => void
  }
  let { executionId, step, wait, whole, isOver, isOpen, onbegin }: Props = $props()

  // Only the server knows who may answer. It describes the form to those who may.
  const question = load(async (signal) =>
    isOpen ? executions.answerStep({ executionId, step, onlyShow: true }, { signal }) : undefined,
  )
  const fields = $derived(question.data?.fields ?? [])
  const hasForm = $derived(Boolean(question.data?.wait?.form))

  const typed = new SvelteMap<string, string>()
  const filled = $derived(fill(fields, typed))
  let free = $state('{}')
  let isChecked = $state(false)
  const isWrong = $derived(hasForm ? filled.wrong.size > 0 : !readJson(free))

  const send = action((requestId, json: string) => {
    // The address came with the data that the page shows. It changes if a redrive replaces that data.
    const key = whole?.url.split('/').at(-1)
    return executions.answerStep({ executionId, step, key, data: new TextEncoder().encode(json), requestId })
  })
  async function submit(event: SubmitEvent) {
    event.preventDefault()
    onbegin()
    isChecked = true
    if (isWrong) announce('Not sent: a field is missing or wrong', { always: true })
    else if (await send.run(hasForm ? filled.json : free)) announce('Answered', { always: true })
  }

  /** Elsewhere on the page, `Ctrl Enter` starts another execution. */
  function keydown(event: KeyboardEvent & { currentTarget: HTMLFormElement }) {
    if (event.key !== 'Enter' || !(event.ctrlKey || event.metaKey)) return
    event.preventDefault()
    event.stopPropagation()
    event.currentTarget.requestSubmit()
  }

  const answer = $derived(readJson(new TextDecoder().decode(whole?.answer)))
</script>

<!-- @component The answer for which a step waits: its form, and later who has given it. -->
<section aria-label="Answer">
  {#if !isOver && wait.signal}
    <p class="asked">
      The step waits for the signal <b>{wait.signal}</b>{#if wait.until !== undefined}, until <Time
          at={wait.until}
        />{/if}.
    </p>
  {:else if !isOver}
    <p class="asked">
      {#if wait.roles.length > 0}
        Somebody with the role <b>{wait.roles.join(' or ')}</b>
      {:else}
        Anybody who has the address of the step
      {/if}
      may answer{#if wait.until !== undefined}, until <Time at={wait.until} />{/if}.
    </p>
  {:else if wait.answeredBy}
    <p>
      Answered by <b>{wait.answeredBy === 'anonymous' ? 'somebody who had the address' : wait.answeredBy}</b>,
      <Time at={wait.answeredAt} />
    </p>
    {#if answer}<div class="value"><JsonValue json={answer} /></div>{/if}
  {:else if wait.signal}
    <p>The signal <b>{wait.signal}</b> has not arrived.</p>
  {:else}
    <p>Nobody has answered.</p>
  {/if}

  {#if !isOpen}
    <!-- There is nothing to answer. -->
  {:else if question.data}
    <!-- svelte-ignore a11y_no_noninteractive_element_interactions -->
    <form novalidate onkeydown={keydown} onsubmit={submit} oninput={onbegin}>
      {#if question.data.title !== question.data.node}<p><b>{question.data.title}</b></p>{/if}
      {#if question.data.description}<p>{question.data.description}</p>{/if}
      {#if hasForm}
        <FormFields {fields} {filled} {isChecked} onchange={(name, text) => typed.set(name, text)} />
      {:else}
        <Field label="Answer as JSON" wrong={isChecked && isWrong ? 'This is not JSON.' : undefined}>
          {#snippet children(field)}<textarea {...field} class="mono" rows="3" bind:value={free}></textarea>{/snippet}
        </Field>
      {/if}
      <div class="send">
        <button type="submit" class="button first" disabled={send.running}>Send the answer</button>
        {#if whole?.url}<span class="quiet">Address</span> <Copy text={whole.url} what="the address" />{/if}
      </div>
    </form>
  {:else if question.error?.kind === 'not_allowed'}
    <p class="quiet">You may not answer: {question.error.message}</p>
  {:else}
    <ErrorNote error={question.error} />
  {/if}
  <!-- It stays after the end of the step: somebody else may have been faster. -->
  <ErrorNote action={send} />
</section>

<style>
  section {
    max-width: 480px;
    margin: 12px 0;
    overflow-wrap: anywhere;
  }
  p {
    margin-bottom: 8px;
  }
  .asked {
    padding: 9px 11px;
    border-radius: var(--round);
    background: var(--running-soft);
    color: var(--running-ink);
  }
  .value {
    max-height: 200px;
    padding: 6px 21px;
    border: 1px solid var(--line);
    border-radius: var(--round);
    overflow: auto;
  }
  .send {
    display: flex;
    align-items: center;
    gap: 4px;
  }
  .send span {
    margin-left: auto;
  }
</style>
