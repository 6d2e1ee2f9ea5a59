<script lang="ts" generics="T">
  import type { Snippet } from 'svelte'
  import { connection } from '../api/connection.svelte'
  import type { Loaded } from '../lib/data.svelte'
  import { duration } from '../lib/run/time-words'
  import { now } from '../lib/time'
  import ErrorNote from './ErrorNote.svelte'

  interface Props {
    from: Loaded<T>
    children: Snippet<[T]>
    /** Number of grey lines while there is nothing to show yet. */
    lines?: number
    /** Shown instead of an error if the server says that there is no such thing. */
    missing?: Snippet
  }
  let { from, children, lines = 8, missing }: Props = $props()

  const age = $derived(from.error && from.at ? duration(Math.floor((now() - from.at) / 1000) * 1000) : '')
</script>

<!--
@component
Shows data that `load` has fetched: grey lines before there is any, and old data with its age when it cannot be renewed.
-->
{#if from.data !== undefined}
  <!-- The shell already says that the server does not answer, and since when. -->
  {#if from.error && !(from.error.isPassing && connection.lostAt)}
    <p class="old" role="status">
      This is {age} old. {from.error.message}
      {from.error.isPassing ? 'Trying again.' : ''}
    </p>
  {/if}
  {@render children(from.data)}
{:else if from.error?.kind === 'not_found' && missing}
  {@render missing()}
{:else if from.error}
  <div class="wrong">
    <ErrorNote error={from.error} />
    {#if from.error.isPassing}<p class="quiet">Trying again.</p>
    {:else}<button type="button" class="button" onclick={from.refresh}>Try again</button>{/if}
  </div>
{:else}
  <div class="loading" aria-busy="true">
    <span class="spoken">Loading</span>
    {#each { length: lines }, line (line)}<span class="line" style:width="{82 - ((line * 29) % 40)}%"></span>{/each}
  </div>
{/if}

<style>
  .old {
    padding: 5px 16px;
    background: var(--running-soft);
    color: var(--running-ink);
  }
  .wrong {
    padding: 8px 16px;
  }
  /* Most answers come within 200 ms. Grey lines for such a short time would only flicker. */
  .loading {
    display: flex;
    flex-direction: column;
    gap: 17px;
    padding: 16px;
    animation: appear 0.1s 0.2s backwards;
  }
  .line {
    height: 11px;
    border-radius: 3px;
    background: var(--line);
  }
  @keyframes appear {
    from {
      opacity: 0;
    }
  }
</style>
