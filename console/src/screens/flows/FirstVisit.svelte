<script lang="ts">
  import { session } from '../../api/session.svelte'
  import { action, load } from '../../lib/data.svelte'
  import Data from '../../ui/Data.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import PageHead from '../../ui/PageHead.svelte'
  import { beginTour } from '../flow/tour.svelte'
  import NewFlow from './NewFlow.svelte'
  import { create } from './create'
  import { offeredSamples } from './offered'

  let way = $state<'empty' | 'text'>()
  const samples = load(offeredSamples)
  const creation = action(create)

  async function open(document: string) {
    if (await creation.run(document, '')) beginTour()
  }
</script>

<PageHead title="Flows" />
<div class="page">
  {#if session.can('flows.write')}
    <p class="intro">
      A flow moves data between applications, step by step. Each of these samples works at once, with nothing to
      install.
    </p>
    <Data from={samples} lines={5}>
      {#snippet children(offered)}<ul class="ways">
          {#each offered as sample, index (sample.name)}
            <li>
              <h2>{sample.title}</h2>
              <p>{sample.shows}</p>
              <button
                type="button"
                class={['button', { first: index === 0 }]}
                disabled={creation.running}
                onclick={() => open(sample.document)}
              >
                Open this sample
              </button>
            </li>
          {/each}
        </ul>{/snippet}
    </Data>
    <ErrorNote action={creation} />
    <p class="own">
      Or begin with your own:
      <button type="button" class="button" onclick={() => (way = 'empty')}>Empty flow</button>
      <button type="button" class="button" onclick={() => (way = 'text')}>Paste a flow</button>
      <span class="quiet">in YAML or JSON, also one of the Open Integration Hub</span>
    </p>
  {:else}
    <p class="intro">There are no flows yet. To create one, you need the permission <code>flows.write</code>.</p>
  {/if}
</div>

{#if way}<NewFlow {way} onclose={() => (way = undefined)} />{/if}

<style>
  .page {
    max-width: 900px;
    padding: 4px 16px 32px;
  }
  .intro {
    margin-bottom: 20px;
    font-size: 14px;
    line-height: 21px;
  }
  .ways {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(190px, 1fr));
    gap: 12px;
    margin-bottom: 24px;
  }
  li {
    display: flex;
    flex-direction: column;
    align-items: flex-start;
    gap: 8px;
    padding: 14px;
    border: 1px solid var(--line);
    border-radius: var(--round-node);
    background: var(--surface);
  }
  li p {
    flex: 1;
    color: var(--ink-2);
  }
  .own {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    gap: 8px;
  }
</style>
