<script lang="ts">
  import type { Run } from '../../lib/run/run'
  import { NOW, type RunStep, isLive, stepAt, timeTaken } from '../../lib/run/step'
  import { LINE_HEIGHT } from '../../lib/run/bars'
  import { Drawing } from '../../lib/run/drawing'
  import { nodeView } from '../../lib/run/node-view'
  import type { RunAt } from '../../lib/run/state-at'
  import { type TimeScale, isSameScale, placeOf, timeAt, timeScale } from '../../lib/run/time-scale'
  import { duration } from '../../lib/run/time-words'
  import StateIcon from '../../ui/StateIcon.svelte'

  interface Props {
    run: Run
    /** Grows when the steps change. */
    round: number
    /** Ids of the nodes, in the order of their lines. */
    nodes: string[]
    start: number
    /** The end of the axis. */
    end: number
    /** The latest time that there is: the present, or the end of the execution. */
    last: number
    /** The time that is shown. */
    shown: number
    /** The chosen moment, or `NOW`. */
    moment: number
    onmoment: (moment: number) => void
    /** The selected node and step. */
    node?: string
    step?: number
    onselect: (node: string, step: number | undefined) => void
    /** State of the nodes. With it, lines have signs and times, and each step of the selected node has its own line. */
    at?: RunAt
  }
  let { run, round, nodes, start, end, last, shown, moment, onmoment, node, step, onselect, at }: Props = $props()

  let width = $state(0)
  let height = $state(0)
  let top = $state(0)
  let list = $state<HTMLElement>()

  let lastScale: TimeScale | undefined
  const scale = $derived.by(() => {
    void round
    const next = timeScale(run, start, end, Math.max(100, width))
    // As long as it is the same object, lines without new steps keep their bars.
    if (!lastScale || !isSameScale(lastScale, next)) lastScale = next
    return lastScale
  })
  const marker = $derived(placeOf(scale, shown))
  /** Bars of steps that run reach the end of the axis. The part after the present is cut off. */
  const latest = $derived(Math.max(placeOf(scale, last), marker))

  /** A node, or one of its steps. */
  interface Entry {
    name: string
    own?: RunStep
  }
  /** Maximum number of lines for steps. If a node has more steps, those that need no attention get none. */
  const OPEN_MAX = 50
  // `at` changes whenever somebody moves the marker. The lines do not.
  const isDetailed = $derived(at !== undefined)
  const entries = $derived.by((): Entry[] => {
    if (!isDetailed || node === undefined) return nodes.map((name) => ({ name }))
    void round
    let steps = run.of(node)
    if (steps.length > OPEN_MAX) {
      steps = steps.filter(
        ({ number, state }) => number === step || state === 'dead' || state === 'failed' || isLive(state),
      )
    }
    const opened = steps.length > 1 ? steps.slice(0, OPEN_MAX).map((own) => ({ name: own.node, own })) : []
    return nodes.flatMap((name): Entry[] => (name === node ? [{ name }, ...opened] : [{ name }]))
  })
  const isOpen = $derived(entries.length > nodes.length)

  /** With more lines, only those that can be seen get bars, so all have the same height. */
  const DRAWN_MAX = 60
  const lineHeight = $derived(isDetailed ? 25 : LINE_HEIGHT)
  const isLong = $derived(entries.length > DRAWN_MAX)
  const [from, to] = $derived(
    isLong ? [Math.floor(top / lineHeight), Math.ceil((top + height) / lineHeight) + 1] : [0, DRAWN_MAX],
  )
  const drawing = new Drawing()
  /** Grows when lines are left for the next frame. */
  let frame = $state(0)
  const lines = $derived.by(() => {
    void round
    void frame
    drawing.begin(run)
    let y = isLong ? from * lineHeight : 0
    return entries.slice(from, to).map(({ name, own }, index) => {
      const steps = own ? [own] : run.of(name)
      const key = keyOf({ name, own })
      const bars = drawing.bars(key, steps, scale, name === node && !isOpen ? step : undefined, isLong)
      const isSelected = name === node && (isOpen ? own !== undefined && own.number === step : true)
      const line = {
        key,
        name,
        own,
        steps,
        span: isDetailed ? spanOf(steps) : undefined,
        bars,
        top: y,
        height: Math.max(bars.height, lineHeight),
        index: from + index,
        isSelected,
      }
      y += line.height
      return line
    })
  })
  const total = $derived(isLong ? entries.length * lineHeight : (lines.at(-1)?.top ?? 0) + (lines.at(-1)?.height ?? 0))

  $effect(() => {
    void lines
    if (!drawing.isLate) return
    const next = requestAnimationFrame(() => (frame += 1))
    return () => cancelAnimationFrame(next)
  })

  function keyOf({ name, own }: Entry): string {
    return own ? `${name} ${own.number}` : name
  }

  const spans = new WeakMap<readonly RunStep[], { began: number; ended: number }>()

  /** The time from the first to the last step of a line. `ended` is infinite while one of them runs. */
  function spanOf(steps: readonly RunStep[]): { began: number; ended: number } {
    const known = spans.get(steps)
    if (known) return known
    const span = { began: Infinity, ended: 0 }
    spans.set(steps, span)
    for (const { created, ended = Infinity } of steps) {
      if (created < span.began) span.began = created
      if (ended > span.ended) span.ended = ended
    }
    return span
  }

  /** Returns how long a line's steps took, and how often a step was tried. */
  function took({ steps, own, span }: (typeof lines)[number]): string {
    if (!span || steps.length === 0) return ''
    if (steps.length > 1) return duration(Math.min(span.ended, last) - span.began)
    const tries = own && own.attempt > 1 ? `${own.attempt} tries ` : ''
    return tries + duration(timeTaken(steps[0], last))
  }

  const COLOURS = ['idle', 'done', 'failed', 'running'] as const

  /** Selects a line, and its step that ran where somebody has pressed. */
  function press(event: MouseEvent, name: string, steps: readonly RunStep[]) {
    const chart = event.currentTarget as HTMLElement
    const time = timeAt(scale, event.clientX - chart.getBoundingClientRect().left - LABEL)
    const distance = (each: RunStep) => Math.max(each.created - time, time - (each.ended ?? Infinity), 0)
    const isOnBars = event.detail > 0 && event.clientX - chart.getBoundingClientRect().left > LABEL
    let nearest = isOnBars ? steps.at(0) : undefined
    for (const each of steps) if (nearest && distance(each) < distance(nearest)) nearest = each
    onselect(name, nearest?.number)
  }

  const LABEL = $derived(isDetailed ? 148 : 112)

  function choose(x: number) {
    const time = timeAt(scale, x)
    // At the right end, the marker follows.
    onmoment(time >= last ? NOW : Math.max(start, time))
  }

  function drag(event: PointerEvent) {
    const axis = event.currentTarget as HTMLElement
    const left = axis.getBoundingClientRect().left
    axis.setPointerCapture(event.pointerId)
    choose(event.clientX - left)
    const move = (next: PointerEvent) => choose(next.clientX - left)
    axis.addEventListener('pointermove', move)
    axis.addEventListener('lostpointercapture', () => axis.removeEventListener('pointermove', move), { once: true })
  }

  function keydown(event: KeyboardEvent) {
    const part = width / (event.shiftKey ? 10 : 100)
    const next = { ArrowLeft: marker - part, ArrowRight: marker + part, Home: 0, End: width }[event.key]
    if (next === undefined) return
    event.preventDefault()
    event.stopPropagation()
    choose(next)
  }

  function walk(event: KeyboardEvent, index: number) {
    const next = { ArrowDown: index + 1, ArrowUp: index - 1 }[event.key]
    if (next === undefined) return
    event.preventDefault()
    const entry = entries[next]
    if (entry === undefined) return
    // The lines of the steps appear and disappear with the selection, so a line's number can change.
    const key = CSS.escape(keyOf(entry))
    onselect(entry.name, entry.own?.number)
    if (isLong) list?.scrollTo({ top: next * lineHeight - height / 2 })
    requestAnimationFrame(() => list?.querySelector<HTMLElement>(`[data-line="${key}"]`)?.focus())
  }
</script>

<div class={['timeline', { detailed: at }]} style:--label="{LABEL}px">
  <!-- The axis takes the keys of a slider: the marker moves over it. -->
  <div
    class="axis"
    bind:clientWidth={width}
    role="slider"
    tabindex="0"
    aria-label="Moment that is shown"
    aria-valuemin={0}
    aria-valuemax={Math.round(end - start)}
    aria-valuenow={Math.round(shown - start)}
    aria-valuetext={duration(shown - start)}
    onpointerdown={drag}
    onkeydown={keydown}
  >
    {#each scale.ticks as tick (tick.x)}<span class="tick" style:left="{tick.x}px">{tick.label}</span>{/each}
    {#each scale.pieces.filter((piece) => piece.isGap) as gap (gap.from)}
      <span
        class="gap"
        style:left="{gap.left}px"
        style:width="{gap.right - gap.left}px"
        title="Nothing happened for {duration(gap.to - gap.from)}"
      >
        ⋯
      </span>
    {/each}
    <svg
      class="marker"
      width="11"
      height="10"
      viewBox="0 0 11 10"
      style:transform="translateX({marker - 5.5}px)"
      aria-hidden="true"
    >
      <path d="M.5 0h10v6L5.5 10 .5 6z" />
    </svg>
  </div>
  <div class="lines" bind:this={list} bind:clientHeight={height} onscroll={() => (top = list?.scrollTop ?? 0)}>
    <div class="all" style:height="{total}px">
      {#each lines as line (line.key)}
        <button
          type="button"
          class={['line', { selected: line.isSelected, own: line.own }]}
          data-line={line.key}
          tabindex={line.isSelected || (node === undefined && line.index === 0) ? 0 : -1}
          aria-current={line.isSelected ? 'true' : undefined}
          style:top="{line.top}px"
          style:height="{line.height}px"
          onclick={(event) => press(event, line.name, line.steps)}
          onkeydown={(event) => walk(event, line.index)}
        >
          {#if at}
            <span class="title">
              <StateIcon
                state={(line.own ? stepAt(line.own, moment) : nodeView(at.nodes.get(line.name), shown).state) ?? 'none'}
              />
              {#if line.own}step {line.own.number}{:else}<span class="one-line">{line.name}</span>{/if}
              {#if line.steps.length > 1}<small>×{line.steps.length.toLocaleString('en-US')}</small>{/if}
            </span>
          {:else}
            <span class="title one-line">{line.name}</span>
          {/if}
          <svg
            class="bars"
            {width}
            height={line.bars.height}
            aria-hidden="true"
            style:clip-path={end > last ? `inset(0 ${width - latest}px 0 0)` : undefined}
          >
            <path class="waiting" d={line.bars.paths.waiting} />
            {#each COLOURS as colour (colour)}
              {#if line.bars.paths[colour]}<path
                  class={[colour, { pale: line.bars.chosen }]}
                  d={line.bars.paths[colour]}
                />{/if}
            {/each}
            {#if line.bars.chosen}
              <path class="waiting" d={line.bars.chosen.waiting} />
              {#each COLOURS as colour (colour)}
                {#if line.bars.chosen[colour]}<path class={colour} d={line.bars.chosen[colour]} />{/if}
              {/each}
            {/if}
          </svg>
          {#if line.span}<span class="took">{took(line)}</span>{/if}
        </button>
      {/each}
    </div>
  </div>
  {#if moment !== NOW}<span class="later" style:transform="translateX({marker}px)"></span>{/if}
  <span class="now" style:transform="translateX({marker}px)"></span>
</div>

<style>
  .timeline {
    position: relative;
    display: flex;
    flex-direction: column;
    flex: 1;
    min-height: 0;
    overflow: hidden;
    contain: strict;
  }
  .axis {
    position: relative;
    flex: none;
    height: 22px;
    margin: 0 16px 4px var(--label);
    border-bottom: 1px solid var(--line);
    cursor: ew-resize;
    touch-action: none;
    user-select: none;
  }
  .tick {
    position: absolute;
    bottom: 0;
    height: 19px;
    padding: 2px 0 0 5px;
    border-left: 1px solid var(--line-2);
    color: var(--ink-2);
    font: 11px/16px var(--mono);
    white-space: nowrap;
  }
  .gap {
    position: absolute;
    bottom: 0;
    background: var(--surface);
    color: var(--ink-3);
    text-align: center;
  }
  .marker {
    position: absolute;
    bottom: 0;
    left: 0;
    fill: var(--tide);
  }
  .now {
    position: absolute;
    inset: 22px auto 0 var(--label);
    width: 1px;
    background: var(--tide);
    pointer-events: none;
    will-change: transform;
  }
  /* Pales the time after the shown moment. Moving one layer costs less than drawing many bars anew. */
  .later {
    position: absolute;
    inset: 27px 0 0 var(--label);
    background: var(--surface);
    opacity: 0.72;
    pointer-events: none;
    will-change: transform;
  }
  .lines {
    flex: 1;
    min-height: 0;
    overflow: hidden auto;
  }
  .all {
    position: relative;
  }
  .line {
    position: absolute;
    right: 0;
    left: 0;
    display: flex;
    align-items: center;
    padding: 0;
    border: 0;
    background: none;
    color: var(--ink-2);
    font: 12px/16px var(--sans);
    text-align: left;
    cursor: pointer;
  }
  .line:focus-visible {
    outline-offset: -2px;
  }
  .line:hover {
    background: var(--paper);
  }
  .line.selected {
    background: var(--tide-soft);
    color: var(--ink);
    font-weight: 600;
  }
  .title {
    flex: none;
    width: var(--label);
    padding: 0 8px 0 12px;
  }
  .detailed .axis {
    margin-right: 118px;
  }
  .detailed .line {
    color: var(--ink);
    font-size: 13px;
    font-weight: 500;
  }
  .detailed .own {
    font-weight: 400;
  }
  .detailed .title {
    display: flex;
    align-items: center;
    gap: 7px;
    padding-left: 16px;
  }
  .detailed .own .title {
    padding-left: 36px;
  }
  small {
    color: var(--ink-3);
    font: 12px/16px var(--mono);
  }
  .took {
    flex: 1;
    padding-right: 16px;
    color: var(--ink-2);
    font: 12px/16px var(--mono);
    text-align: right;
  }
  .waiting {
    fill: none;
    stroke: var(--idle);
    stroke-width: 1;
    opacity: 0.7;
  }
  .running {
    fill: var(--running);
  }
  .done {
    fill: var(--done);
  }
  .failed {
    fill: var(--failed);
  }
  .idle {
    fill: var(--idle);
  }
  .pale {
    opacity: 0.55;
  }
</style>
