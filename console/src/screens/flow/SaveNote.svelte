<script lang="ts">
  import { counted } from '../../lib/run/time-words'
  import type { Draft } from './draft.svelte'

  interface Props {
    draft: Draft
    /** Leads to the first problem. */
    onproblem: () => void
    /** Shows both versions. */
    onconflict: () => void
  }
  let { draft, onproblem, onconflict }: Props = $props()

  const problems = $derived((draft.source.problems.length || draft.problems.length) + draft.unfinished.length)
</script>

<!-- @component Whether the draft is saved, in one or two words. -->
<span class="note" role="status">
  {#if draft.saving === 'conflict'}
    <button type="button" class="button small" onclick={onconflict}>Changed by somebody else</button>
  {:else if draft.hasErrors}
    <button
      type="button"
      class="button small wrong"
      onclick={onproblem}
      title="The server stores drafts without problems. This browser keeps yours until then."
    >
      {counted(problems, 'problem')}
    </button>
  {:else if draft.saving === 'lost'}
    <span title={draft.reason}>Not saved yet, trying again</span>
  {:else if draft.saving === 'refused' || draft.saving === 'invalid'}
    <span class="wrong">Not saved: {draft.reason}</span>
  {:else if draft.isMisread && draft.saving === 'saved'}
    <span class="wrong">
      {#if draft.text === draft.flow?.source}
        Saved, but the server reads this YAML differently. Reload to see how.
      {:else}
        The stored YAML is ambiguous. This is how the server reads it.
      {/if}
    </span>
  {:else if !draft.canWrite}
    Read only
  {:else if draft.saving === 'saved'}
    Saved
  {:else}
    Saving …
  {/if}
</span>

<style>
  .note {
    /* The head must not wrap differently each time the draft is saved. */
    min-width: 72px;
    color: var(--ink-3);
    white-space: nowrap;
  }
  span.wrong {
    white-space: normal;
  }
  .wrong {
    border-color: var(--failed);
    color: var(--failed-ink);
  }
</style>
