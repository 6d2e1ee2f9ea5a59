<script lang="ts">
  import { href, route } from '../../lib/route.svelte'
  import Chip from '../../ui/Chip.svelte'

  const isAgents = $derived(route.path.startsWith('environments/agents'))
</script>

<!-- @component Leads to the two lists of this place. -->
<Chip href={href('environments')} chosen={!isAgents}>Versions</Chip>
<Chip href={href('environments/agents')} chosen={isAgents}>Agents</Chip>
