<script lang="ts">
  import { route } from '../lib/route.svelte'
  import Icon from './Icon.svelte'

  interface Props {
    label: string
    placeholder: string
    /** Name of the parameter in the address that holds the text. */
    name?: string
    /** In px, or `all` the width that there is. */
    width?: number | 'all'
  }
  let { label, placeholder, name = 'q', width = 260 }: Props = $props()

  /** Somebody who types has paused for this time, in ms. */
  const QUIET = 150
  let timer = 0

  function type(event: Event & { currentTarget: HTMLInputElement }) {
    const { value } = event.currentTarget
    clearTimeout(timer)
    timer = window.setTimeout(() => route.set({ [name]: value.trim() }, { replace: true }), QUIET)
  }
</script>

<!-- @component The search of a page. `/` leads to it, and its text is a part of the address. -->
<div class={['search', { all: width === 'all' }]} style:width={width === 'all' ? undefined : `${width}px`}>
  <Icon name="search" size={14} />
  <input type="search" aria-label={label} {placeholder} value={route.get(name)} oninput={type} />
  <kbd aria-hidden="true">/</kbd>
</div>

<style>
  .search {
    position: relative;
    display: flex;
    align-items: center;
    max-width: 100%;
    color: var(--ink-2);
  }
  .all {
    flex: 1;
    min-width: 140px;
  }
  .search > :global(svg) {
    position: absolute;
    left: 9px;
  }
  input {
    width: 100%;
    padding: 0 28px;
  }
  input::-webkit-search-cancel-button {
    display: none;
  }
  kbd {
    position: absolute;
    right: 7px;
  }
  input:focus + kbd {
    display: none;
  }
</style>
