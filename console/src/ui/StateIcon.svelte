<script lang="ts">
  import { LOOKS, type State } from './state'

  interface Props {
    state: State
    size?: number
    /** Text for screen readers. By default the state's word; empty if the word stands beside the icon. */
    label?: string
  }
  let { state, size = 14, label }: Props = $props()

  const look = $derived(LOOKS[state])
  const spoken = $derived(label ?? look.word)
</script>

<svg
  class={look.colour}
  width={size}
  height={size}
  viewBox="0 0 16 16"
  role={spoken ? 'img' : undefined}
  aria-label={spoken || undefined}
  aria-hidden={spoken ? undefined : true}
>
  {#if look.sign === 'check'}
    <circle cx="8" cy="8" r="7.5" class="fill" />
    <path class="mark" d="M4.8 8.2l2.2 2.2 4.2-4.4" />
  {:else if look.sign === 'cross'}
    <path class="fill" d="M4.9.5h6.2l4.4 4.4v6.2l-4.4 4.4H4.9L.5 11.1V4.9z" />
    <path class="mark" d="M5.5 5.5l5 5M10.5 5.5l-5 5" />
  {:else if look.sign === 'dash'}
    <circle cx="8" cy="8" r="7.5" class="fill" />
    <path class="mark" d="M4.8 8h6.4" />
  {:else if look.sign === 'again'}
    <path class="line" d="M13.7 8a5.7 5.7 0 1 1-1.7-4" />
    <path class="fill" d="M14.8.8v4.8H10z" />
  {:else if look.sign === 'turning'}
    <circle cx="8" cy="8" r="6" class="line track" />
    <path class="line turn" d="M8 2a6 6 0 0 1 6 6" />
  {:else}
    <circle cx="8" cy="8" r="6" class={['line', { dashed: look.sign === 'dashed' }]} />
  {/if}
</svg>

<style>
  .running {
    --colour: var(--running);
  }
  .done {
    --colour: var(--done);
  }
  .failed {
    --colour: var(--failed);
  }
  .idle {
    --colour: var(--idle);
  }
  .fill {
    fill: var(--colour);
  }
  .line {
    fill: none;
    stroke: var(--colour);
    stroke-width: 2;
  }
  .mark {
    fill: none;
    stroke: var(--surface);
    stroke-width: 1.9;
    stroke-linecap: round;
    stroke-linejoin: round;
  }
  .track {
    opacity: 0.35;
  }
  .dashed {
    stroke-dasharray: 2.6 2.1;
  }
  .turn {
    transform-origin: 8px 8px;
    animation: turn 1.2s linear infinite;
  }
  @keyframes turn {
    to {
      transform: rotate(360deg);
    }
  }
</style>
