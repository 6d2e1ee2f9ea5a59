<script lang="ts">
  import { onDestroy } from 'svelte'
  import { route } from '../../lib/route.svelte'
  import Icon from '../../ui/Icon.svelte'
  import { tour } from './tour.svelte'

  const SENTENCES = [
    'Press Play, and watch each node turn yellow while it works, then green or red.',
    'Press a node of the run to see what it has received and what it has sent.',
    'Press Edit to change a node or add one: the draft saves itself.',
    'Nothing starts by itself until you press Publish and deploy.',
  ]
  let index = $state(0)
  const hasPlayed = $derived(route.get('execution') !== '')
  $effect(() => {
    if (hasPlayed && index === 0) index = 1
  })
  const isLast = $derived(index === SENTENCES.length - 1)
  const close = () => (tour.isOpen = false)
  onDestroy(close)
</script>

<section aria-label="Tour">
  <p aria-live="polite"><b>{index + 1} of {SENTENCES.length}</b> {SENTENCES[index]}</p>
  <button type="button" class="button small" onclick={() => (isLast ? close() : (index += 1))}>
    {isLast ? 'Done' : 'Next'}
  </button>
  <button type="button" class="button plain small square" aria-label="End the tour" onclick={close}>
    <Icon name="close" size={14} />
  </button>
</section>

<style>
  section {
    display: flex;
    align-items: center;
    gap: 8px;
    padding: 8px 16px;
    background: var(--tide-soft);
  }
  p {
    flex: 0 1 600px;
  }
  b {
    margin-right: 6px;
  }
  button {
    flex: none;
  }
</style>
