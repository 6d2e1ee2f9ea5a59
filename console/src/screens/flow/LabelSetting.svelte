<script lang="ts">
  import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
  import { session } from '../../api/session.svelte'
  import { load } from '../../lib/data.svelte'
  import Field from '../../ui/Field.svelte'
  import type { Draft } from './draft.svelte'
  import { Inputs, setInputs } from './fields/inputs.svelte'
  import Template from './fields/Template.svelte'
  import { lastExecutions } from './last-executions'
  import { firstMessage } from './play'

  interface Props {
    flow: Flow
    draft: Draft
    value: string
    onchange: (value: string) => void
    wrong?: string
  }
  let { flow, draft, value, onchange, wrong }: Props = $props()

  const label = 'Label of each execution'
  const hint = 'From its first message, such as order {% id %}. Lists show it, and the search finds it.'
  const { name, environment } = $derived(flow)
  const last = load(async (signal) => {
    if (!session.can('executions.data', environment)) return undefined
    const [newest] = (await lastExecutions(name, 1, signal)).executions
    return newest && firstMessage(newest.id)
  })
  const inputs = setInputs(
    new Inputs(
      () => draft.undo(),
      () => draft.redo(),
    ),
  )
  $effect(() => {
    inputs.message = last.data
  })
</script>

<!-- @component `label` of a flow, with its result for the newest execution. -->
<Field {label} {hint} {wrong}>
  {#snippet children(field)}<Template {...field} {label} {value} {onchange} />{/snippet}
</Field>
