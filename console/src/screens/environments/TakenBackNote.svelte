<script lang="ts">
  import type { TakenBack } from '../../api/generated/tidemill/v1/flow_pb'
  import { ms } from '../../lib/time'
  import Time from '../../ui/Time.svelte'
  import { who } from './deployments'

  let { takenBack }: { takenBack: TakenBack } = $props()

  const { version, by, reason, at } = $derived(takenBack)
</script>

<!-- @component Says who has taken a version back, when, and why. -->
<p>
  <b>Version {version} was taken back</b> by {who(by)} (<Time at={ms(at)} />){reason ? `: “${reason}”` : '.'}
</p>

<style>
  p {
    margin-top: 8px;
    padding: 6px 10px;
    border-left: 3px solid var(--line-2);
    background: var(--paper);
    overflow-wrap: anywhere;
  }
</style>
