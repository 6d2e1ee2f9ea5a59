<script lang="ts">
  import { href, route } from '../../lib/route.svelte'
  import type { ScreenProps } from '../../screens'
  import Detail from './Detail.svelte'
  import List from './List.svelte'
  import { filtersNow } from './filters'

  let { params }: ScreenProps = $props()

  const open = $derived(params.execution ?? '')
  // The filters stay in the address while somebody looks at one execution after another.
  const filters = $derived(filtersNow())
  let list = $state<List>()
</script>

<div class="page">
  <div class={['list', { beside: open }]}>
    <List bind:this={list} {open} address={(id) => href(`executions/${id}`, filters)} />
  </div>
  {#if open}
    <h1 class="spoken">Execution</h1>
    <Detail
      id={open}
      row={list?.rowOf(open)}
      {filters}
      onclose={() => route.go('executions', { query: filters })}
      onchange={() => list?.refresh()}
    />
  {/if}
</div>

<style>
  .page {
    display: flex;
    height: 100%;
  }
  .list {
    flex: 1;
    min-width: 0;
  }
  .beside {
    flex: 0 0 max(45%, 600px);
  }
  h1 {
    display: none;
  }
  /* There is no room for both. */
  @media (max-width: 1150px) {
    .beside {
      display: none;
    }
    h1 {
      display: block;
    }
  }
</style>
