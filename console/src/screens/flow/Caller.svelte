<script lang="ts">
  import type { Execution } from '../../api/generated/tidemill/v1/execution_pb'
  import { shortId } from '../../lib/id'
  import { href } from '../../lib/route.svelte'

  let { execution }: { execution: Execution } = $props()
</script>

<!-- @component Leads from a called execution to the step that has called it. -->
called by
<a class="mono" href={href(`executions/${execution.parentExecutionId}`, { step: execution.parentStep })}>
  {shortId(execution.parentExecutionId)}
</a>
