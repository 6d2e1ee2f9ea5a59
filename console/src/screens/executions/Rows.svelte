<script lang="ts">
  import { type Execution, ExecutionState } from '../../api/generated/tidemill/v1/execution_pb'
  import { shortId } from '../../lib/id'
  import { route } from '../../lib/route.svelte'
  import { ms } from '../../lib/time'
  import StateIcon from '../../ui/StateIcon.svelte'
  import Table, { type Column } from '../../ui/Table.svelte'
  import Time from '../../ui/Time.svelte'
  import { executionState } from '../../ui/state'
  import { TRIGGERS, causeWords, lengthWords, waitWords } from './words'

  interface Props {
    rows: Execution[]
    /** Id of the execution whose details are shown. */
    open: string
    /** Returns the address of an execution. */
    address: (id: string) => string
    /** The rows are of several days. */
    hasDates: boolean
    /** All rows are of the same flow. */
    isOneFlow: boolean
  }
  let { rows, open, address, hasDates, isOneFlow }: Props = $props()

  const COLUMNS: Column[] = $derived([
    { title: 'State', width: '30px', silent: true },
    { title: isOneFlow ? 'Execution' : 'Flow' },
    { title: 'Started', width: hasDates ? '132px' : '76px' },
    { title: 'By', width: '72px' },
    { title: 'Took', width: '88px', right: true },
    { title: 'Steps', width: '92px', right: true },
  ])

  /** Opens another execution beside the list. *Back* then leads to the list, not through all that somebody has seen. */
  function click(event: MouseEvent & { currentTarget: HTMLAnchorElement }) {
    if (open === '' || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return
    event.preventDefault()
    route.open(event.currentTarget, { replace: true })
  }
</script>

<Table label="Executions" columns={COLUMNS} {rows} key={({ id }) => id} current={open} height={28} main follow>
  {#snippet row(one: Execution)}
    {const cause = $derived(causeWords(one))}
    <td><StateIcon state={executionState(one.state)} /></td>
    <td title={[one.label, cause || one.id].filter(Boolean).join(', ')}>
      <a href={address(one.id)} onclick={click}>
        {isOneFlow ? one.label || shortId(one.id) : one.flowName || 'Deleted flow'}
      </a>
      {#if one.label && !isOneFlow}<span class="own">{one.label}</span>{/if}
      {#if cause}<code class="failed">{cause}</code>
      {:else if one.state === ExecutionState.CANCELLED && one.reason}<span class="quiet">{one.reason}</span>
      {:else if waitWords(one)}<span class="live">{waitWords(one)}</span>
      {:else if !isOneFlow && !one.label}<code>{shortId(one.id)}</code>{/if}
    </td>
    <td class="number left"><Time at={ms(one.startedAt)} as={hasDates ? 'moment' : 'clock'} /></td>
    <td class="by">{TRIGGERS[one.trigger]}</td>
    <td class="number">{lengthWords(one)}</td>
    <td class="number">
      {#if one.stepsDead > 0}<span class="failed">{one.stepsDead.toLocaleString('en-US')} dead</span>
      {:else if one.stepsLive > 0}<span class="live">{one.stepsLive.toLocaleString('en-US')} live</span>{/if}
      {one.steps.toLocaleString('en-US')}
    </td>
  {/snippet}
</Table>

<style>
  code {
    margin-left: 5px;
    color: var(--ink-3);
    font-size: 11px;
  }
  .own {
    margin-left: 5px;
  }
  .left {
    text-align: left;
  }
  .by {
    color: var(--ink-2);
  }
  .failed {
    color: var(--failed-ink);
  }
  .live {
    color: var(--running-ink);
  }
</style>
