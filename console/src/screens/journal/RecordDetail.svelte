<script lang="ts">
  import type { JournalRecord } from '../../api/generated/tidemill/v1/journal_pb'
  import { idText } from '../../lib/id'
  import { href } from '../../lib/route.svelte'
  import { utc } from '../../lib/time'
  import Copy from '../../ui/Copy.svelte'
  import { hex } from './chain'

  interface Props {
    record: JournalRecord
    hash: Uint8Array
  }
  let { record, hash }: Props = $props()

  const execution = $derived(idText('exe', record.executionId))
  const flow = $derived(idText('flw', record.flowId))
  const facts = $derived(
    [
      ['Time', utc(Number(record.atUs / 1000n))],
      ['By', record.actor],
      ['Request id', record.requestId],
      ['Version', record.version ? `${record.version}` : ''],
      ['Node', record.node],
      ['Step', record.step ? `${record.step - 1}` : ''],
      ['Attempt', record.attempt ? `${record.attempt}` : ''],
      ['Detail', record.detail],
      ['Number', record.number ? `${record.number}` : ''],
      ['Hash of the data', hex(record.payloadHash)],
      ['Hash in the chain', hex(hash)],
    ].filter(([, value]) => value),
  )
</script>

<dl>
  {#if execution}
    <div>
      <dt>Execution</dt>
      <dd><a href={href(`executions/${execution}`)}>{execution}</a> <Copy text={execution} what="the id" /></dd>
    </div>
    <div>
      <dt></dt>
      <dd><a href={href('journal', { execution })}>All its records</a></dd>
    </div>
  {/if}
  {#if flow}
    <div>
      <dt>Flow</dt>
      <dd><a href={href(`flows/${flow}`)}>{flow}</a> <Copy text={flow} what="the id" /></dd>
    </div>
  {/if}
  {#each facts as [name, value] (name)}
    <div>
      <dt>{name}</dt>
      <dd>{value}</dd>
    </div>
  {/each}
</dl>

<style>
  div {
    padding: 5px 0;
  }
  dt {
    color: var(--ink-2);
  }
  dd {
    font: 12px/19px var(--mono);
    overflow-wrap: anywhere;
  }
</style>
