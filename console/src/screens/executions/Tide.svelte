<script lang="ts">
  import { counted } from '../../lib/run/time-words'
  import { clock } from '../../lib/time'
  import { type Range, labelsOf } from './range'
  import { type Bar, drawn, sumOf } from './tide'

  interface Props {
    bars: Bar[]
    range: Range
    /** Somebody has dragged over this time. */
    onchoose: (from: number, to: number) => void
  }
  let { bars, range, onchoose }: Props = $props()

  const HEIGHT = 62
  let width = $state(0)
  const tide = $derived(drawn(bars, Math.max(100, width), HEIGHT))
  const labels = $derived(labelsOf(range))

  /** Indexes of the first and the last bar below the pointer. */
  let dragged = $state<[number, number]>()
  let pointed = $state<number>()
  const marked = $derived(dragged ?? (pointed === undefined ? undefined : [pointed, pointed]))
  const sum = $derived(sumOf(bars))
  const hint = $derived.by(() => {
    if (!marked) return ''
    const [from, to] = [Math.min(...marked), Math.max(...marked)]
    const { running, succeeded, failed, cancelled } = sumOf(bars.slice(from, to + 1))
    const parts = [
      counted(succeeded, 'succeeded', 'succeeded'),
      failed > 0 ? `${failed.toLocaleString('en-US')} failed` : '',
      running > 0 ? `${running.toLocaleString('en-US')} running` : '',
      cancelled > 0 ? `${cancelled.toLocaleString('en-US')} cancelled` : '',
    ]
    return `${clock(bars[from]?.at ?? 0).slice(0, 5)}: ${parts.filter(Boolean).join(', ')}`
  })

  function barAt(event: PointerEvent): number {
    const area = event.currentTarget as HTMLElement
    const place = (event.clientX - area.getBoundingClientRect().left) / area.clientWidth
    return Math.max(0, Math.min(bars.length - 1, Math.floor(place * bars.length)))
  }

  function press(event: PointerEvent) {
    if (event.button !== 0) return
    const area = event.currentTarget as HTMLElement
    area.setPointerCapture(event.pointerId)
    dragged = [barAt(event), barAt(event)]
  }

  function move(event: PointerEvent) {
    pointed = barAt(event)
    if (dragged) dragged = [dragged[0], pointed]
  }

  function release() {
    if (!dragged) return
    const [from, to] = [Math.min(...dragged), Math.max(...dragged)]
    dragged = undefined
    onchoose(bars[from].at, bars[to].at + range.minutes * 60_000)
  }
</script>

<!--
@component
The executions of a time range as a tide: what went well above the line, what has failed below it. The menu beside it does
the same as dragging, for people without a pointer.
-->
<!-- svelte-ignore a11y_no_noninteractive_element_interactions -->
<div
  class="tide"
  role="img"
  aria-label="{counted(sum.succeeded, 'execution')} succeeded, {sum.failed.toLocaleString('en-US')} failed"
  bind:clientWidth={width}
  onpointerdown={press}
  onpointermove={move}
  onpointerup={release}
  onpointercancel={() => (dragged = undefined)}
  onpointerleave={() => (pointed = undefined)}
  title="Drag to choose a time"
>
  <svg {width} height={HEIGHT} aria-hidden="true">
    {#if marked}
      {const step = $derived(width / bars.length)}
      <rect
        class="marked"
        x={Math.min(...marked) * step}
        y="0"
        width={(Math.abs(marked[1] - marked[0]) + 1) * step}
        height={HEIGHT}
      />
    {/if}
    <path class="done" d={tide.done} />
    <path class="idle" d={tide.idle} />
    <path class="running" d={tide.running} />
    <path class="failed" d={tide.failed} />
    <path class="line" d="M0 {tide.line + 0.5}H{width}" />
  </svg>
  <p>
    {#if hint}
      {hint}
    {:else}
      {#each labels as { place, text } (place)}<span style:left="{place * 100}%">{text}</span>{/each}
    {/if}
  </p>
</div>

<style>
  .tide {
    flex: none;
    margin: 0 16px;
    cursor: crosshair;
    touch-action: none;
    user-select: none;
  }
  svg {
    display: block;
  }
  .done {
    fill: var(--done);
    opacity: 0.6;
  }
  .idle {
    fill: var(--idle);
    opacity: 0.6;
  }
  .running {
    fill: var(--running);
  }
  .failed {
    fill: var(--failed);
  }
  .line {
    stroke: var(--idle);
  }
  .marked {
    fill: var(--tide-soft);
  }
  p {
    position: relative;
    height: 20px;
    color: var(--ink-2);
    font: 11px/20px var(--mono);
  }
  span {
    position: absolute;
  }
</style>
