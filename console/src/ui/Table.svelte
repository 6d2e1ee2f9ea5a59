<script lang="ts" module>
  export type { Column } from './columns'
</script>

<script lang="ts" generics="Row">
  import type { Snippet } from 'svelte'
  import { commands } from '../lib/commands.svelte'
  import { type Column, hiddenColumns } from './columns'

  interface Props {
    /** Name of the table for screen readers. */
    label: string
    columns: Column[]
    rows: readonly Row[]
    key: (row: Row) => string | number
    /** The cells of a row, as `<td>`. Its first link belongs to the whole row. */
    row: Snippet<[Row]>
    /** Key of the row whose details are shown. */
    current?: string | number
    /** The arrow keys open the row that they reach, for lists with details beside them. */
    follow?: boolean
    /** The arrow keys work wherever the focus is. For the one table that a page is about. */
    main?: boolean
    /** Height of a row. */
    height?: number
  }
  let { label, columns, rows, key, row, current, follow = false, main = false, height = 36 }: Props = $props()

  let body: HTMLTableSectionElement
  let room = $state(0)
  const hidden = $derived(room > 0 ? hiddenColumns(columns, room) : [])
  // Shares of the width are meant for the whole table.
  const widthOf = ({ width }: Column) => (hidden.length > 0 && width?.endsWith('%') ? undefined : width)

  commands(() => {
    if (!main || rows.length === 0) return []
    return [
      { title: 'Next row', keys: 'arrowdown', run: () => move(1), hidden: true },
      { title: 'Previous row', keys: 'arrowup', run: () => move(-1), hidden: true },
    ]
  })

  function move(step: number) {
    const lines = [...body.rows]
    const focused = lines.findIndex((line) => line.contains(document.activeElement))
    const from = focused >= 0 ? focused : rows.findIndex((each) => key(each) === current)
    const next = lines[from < 0 ? 0 : Math.max(0, Math.min(lines.length - 1, from + step))]
    const link = next?.querySelector<HTMLElement>('a, button')
    link?.focus()
    next?.scrollIntoView({ block: 'nearest' })
    if (follow) link?.click()
  }

  function keydown(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (!step || main || event.target instanceof HTMLInputElement) return
    event.preventDefault()
    move(step)
  }

  /** Opens the row's link wherever somebody presses the row, unless it was to select text. */
  function click(event: MouseEvent) {
    if (!(event.target instanceof Element) || event.target.closest('a, button, input, label')) return
    if (getSelection()?.isCollapsed === false) return
    const link = event.target.closest('tr')?.querySelector<HTMLElement>('a, button')
    link?.dispatchEvent(new MouseEvent('click', event))
  }
</script>

<div bind:clientWidth={room}></div>
<!-- svelte-ignore a11y_no_noninteractive_element_interactions, a11y_click_events_have_key_events -->
<table
  aria-label={label}
  data-hidden={hidden.map((index) => index + 1).join(' ')}
  onkeydown={keydown}
  onclick={click}
  style:--row="{height}px"
>
  <colgroup>
    {#each columns as column, index (column.title)}{#if !hidden.includes(index)}<col
          style:width={widthOf(column)}
        />{/if}{/each}
  </colgroup>
  <thead>
    <tr>
      {#each columns as column (column.title)}
        <th scope="col" class={{ right: column.right }}>
          <span class={{ spoken: column.silent }}>{column.title}</span>
        </th>
      {/each}
    </tr>
  </thead>
  <tbody bind:this={body}>
    {#each rows as item (key(item))}
      <tr aria-current={key(item) === current ? 'true' : undefined}>{@render row(item)}</tr>
    {/each}
  </tbody>
</table>

<style>
  table {
    width: 100%;
    border-collapse: collapse;
    table-layout: fixed;
  }
  [data-hidden~='2'] :global(tr > :nth-child(2)),
  [data-hidden~='3'] :global(tr > :nth-child(3)),
  [data-hidden~='4'] :global(tr > :nth-child(4)),
  [data-hidden~='5'] :global(tr > :nth-child(5)),
  [data-hidden~='6'] :global(tr > :nth-child(6)),
  [data-hidden~='7'] :global(tr > :nth-child(7)) {
    display: none;
  }
  th {
    position: sticky;
    top: 0;
    z-index: 1;
    height: 26px;
    padding: 0 8px;
    border-bottom: 1px solid var(--line);
    background: var(--paper);
    color: var(--ink-2);
    font: 600 11px/16px var(--sans);
    text-align: left;
  }
  .right {
    text-align: right;
  }
  tr {
    height: var(--row);
  }
  tbody tr {
    border-bottom: 1px solid var(--line);
    cursor: pointer;
  }
  tbody tr:hover {
    background: var(--surface);
  }
  tbody tr[aria-current] {
    background: var(--tide-soft);
  }
  tbody :global(td) {
    position: relative;
    padding: 0 8px;
    overflow: hidden;
    text-overflow: ellipsis;
    white-space: nowrap;
  }
  tbody :global(td > svg) {
    vertical-align: -2px;
  }
  tbody :global(td:first-child a) {
    outline-offset: -2px;
  }
  /* Links look like text here: the whole row is the link. */
  tbody :global(td > a:first-child) {
    color: var(--ink);
    font-weight: 600;
    text-decoration: none;
  }
</style>
