<script lang="ts">
  import { BY_URGENCY, NOW, type RunStep, type StepState, stepAt } from '../../lib/run/step'
  import Chip from '../../ui/Chip.svelte'
  import StateIcon from '../../ui/StateIcon.svelte'
  import { LOOKS } from '../../ui/state'

  interface Props {
    /** Steps of one node, sorted by number. */
    steps: readonly RunStep[]
    chosen?: number
    /** The moment that somebody has chosen, or `NOW`. */
    moment: number
    onchoose: (step: number) => void
  }
  let { steps, chosen, moment, onchoose }: Props = $props()

  /** More steps get a list with a filter, because nobody finds one among 500 chips. */
  const CHIPS_MAX = 20
  const ROWS_MAX = 200

  let wanted = $state('')

  interface Found {
    number: number
    state: StepState
    error: string
  }

  // A node can have 100,000 steps, and this runs when one of them changes. So it looks at each of them only once.
  const found = $derived.by(() => {
    const text = steps.length > CHIPS_MAX ? wanted.trim().toLowerCase() : ''
    const isMatch = (number: number, state: StepState, error: string) =>
      text === '' || `${number} ${LOOKS[state].word} ${error}`.toLowerCase().includes(text)
    const ranked: Found[][] = [...BY_URGENCY, 'others'].map(() => [])
    let [all, matching] = [0, 0]
    for (const step of steps) {
      const state = moment === NOW ? step.state : stepAt(step, moment)
      if (state === undefined) continue
      all += 1
      const error = step.error?.code ?? ''
      if (!isMatch(step.number, state, error)) continue
      matching += 1
      const rank = BY_URGENCY.indexOf(state)
      const rows = ranked[rank < 0 ? BY_URGENCY.length : rank]
      if (rows.length < ROWS_MAX) rows.push({ number: step.number, state, error })
    }
    return { all, matching, rows: ranked.flat().slice(0, ROWS_MAX) }
  })
  const chips = $derived(found.rows.toSorted((a, b) => a.number - b.number))
</script>

<!-- @component The other steps of the same node. -->
{#if found.all <= CHIPS_MAX}
  <div class="chips">
    {#each chips as { number, state } (number)}
      <Chip
        square
        chosen={number === chosen}
        onclick={() => onchoose(number)}
        title="Step {number}, {LOOKS[state].word}"
      >
        <StateIcon {state} size={12} label="" />
        <span class="spoken">Step</span>{number}
      </Chip>
    {/each}
  </div>
{:else}
  <input
    type="search"
    bind:value={wanted}
    placeholder="Find among {found.all.toLocaleString('en-US')} steps"
    aria-label="Find a step"
  />
  <ul>
    {#each found.rows as { number, state, error } (number)}
      <li>
        <button
          type="button"
          class={{ chosen: number === chosen }}
          aria-pressed={number === chosen}
          onclick={() => onchoose(number)}
        >
          <StateIcon {state} size={12} />
          step {number}
          {#if error && state !== 'succeeded'}<code>{error}</code>{/if}
        </button>
      </li>
    {/each}
    {#if found.matching > ROWS_MAX}
      <li class="quiet">{(found.matching - ROWS_MAX).toLocaleString('en-US')} more</li>
    {/if}
  </ul>
{/if}

<style>
  .chips {
    display: flex;
    flex-wrap: wrap;
    gap: 5px;
  }
  input {
    width: 100%;
  }
  ul {
    height: 124px;
    margin-top: 6px;
    border: 1px solid var(--line);
    border-radius: var(--round);
    overflow: auto;
  }
  li {
    padding: 0 3px;
  }
  button {
    display: flex;
    align-items: center;
    gap: 7px;
    width: 100%;
    height: 24px;
    padding: 0 6px;
    border: 0;
    border-radius: 4px;
    background: none;
    color: inherit;
    font: inherit;
    cursor: pointer;
  }
  button:hover {
    background: var(--paper);
  }
  .chosen {
    background: var(--tide-soft);
    font-weight: 600;
  }
  code {
    color: var(--failed-ink);
    font-size: 11px;
  }
</style>
