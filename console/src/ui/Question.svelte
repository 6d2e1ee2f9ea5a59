<script lang="ts">
  import { asked } from '../lib/ask.svelte'
  import { route } from '../lib/route.svelte'
  import Dialog from './Dialog.svelte'
  import Field from './Field.svelte'

  let typed = $state('')
  const question = $derived(asked.question)
  const isReady = $derived(!question?.typed || typed === question.typed)

  const answer = (yes: boolean) => asked.answer(yes)

  // The question was about the view that the person has left.
  $effect(() => {
    void route.visit
    return () => answer(false)
  })
  $effect(() => {
    void question
    typed = ''
  })
</script>

<!-- @component Shows the question of `ask`. The shell has it once. -->
{#if question}
  <Dialog
    title={question.title}
    width={question.data ? 520 : 420}
    onclose={() => answer(false)}
    onsubmit={() => {
      if (isReady) answer(true)
    }}
  >
    {#if question.text}<p>{question.text}</p>{/if}
    {#if question.warning}<p class="warning">{question.warning}</p>{/if}
    {#if question.data}
      <textarea class="mono" aria-label="Data" readonly rows={Math.min(12, question.data.split('\n').length + 1)}
        >{question.data}</textarea
      >
    {/if}
    {#if question.typed}
      <div class="typed">
        <Field label="Type {question.typed} to confirm">
          {#snippet children(field)}<input {...field} bind:value={typed} autocomplete="off" />{/snippet}
        </Field>
      </div>
    {/if}
    {#snippet footer()}
      <button type="button" class="button" onclick={() => answer(false)}>{question.refusal ?? 'Cancel'}</button>
      <button type="submit" class="button first" disabled={!isReady}>{question.verb}</button>
    {/snippet}
  </Dialog>
{/if}

<style>
  .warning {
    margin-top: 12px;
    padding: 9px 11px;
    border-radius: var(--round);
    background: var(--running-soft);
    color: var(--running-ink);
  }
  textarea {
    width: 100%;
    margin-top: 12px;
    background: var(--paper);
  }
  .typed {
    margin-top: 12px;
  }
</style>
