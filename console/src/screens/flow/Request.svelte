<script lang="ts">
  import { create } from '@bufbuild/protobuf'
  import { type Message, MessageSchema } from '../../api/generated/tidemill/v1/common_pb'
  import { sentRequest } from '../../lib/run/request'
  import Messages from './Messages.svelte'

  interface Props {
    message: Message
    /** Name of the step, for files. */
    name: string
  }
  let { message, name }: Props = $props()

  const sent = $derived(sentRequest(message))
  const answer = $derived(
    sent.answer === undefined ? [] : [create(MessageSchema, { data: new TextEncoder().encode(sent.answer) })],
  )
</script>

<!-- @component The last request that the step of `http` or of a connector has sent. Secrets are hidden. -->
<h3>Request</h3>
<code>{sent.line}</code>
<p class="quiet">{sent.end}</p>
<Messages title={sent.isConnector ? 'Fields' : 'Sent body'} messages={[message]} none="" file="{name}-request.json" />
{#if answer.length > 0}
  <Messages title="Answer" messages={answer} none="" file="{name}-answer.json" />
{/if}

<style>
  h3 {
    margin: 14px 0 2px;
  }
  code {
    overflow-wrap: anywhere;
  }
</style>
