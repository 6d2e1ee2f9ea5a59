<script lang="ts">
  import { type Difference, readable, visible } from '../../lib/document/difference'

  let { differences }: { differences: Difference[] } = $props()

  const SIGNS = { added: '+', removed: '−', changed: '~' }
</script>

<!-- @component Lists the differences between two versions. It has no limit: harmless changes could push a harmful one beyond it. -->
<ul>
  {#each differences as { kind, part, name, members }, at (at)}
    <li>
      <span class="sign" title={kind}>
        <span aria-hidden="true">{SIGNS[kind]}</span><span class="spoken">{kind}</span>
      </span>
      <div>
        <b>{visible(name)}</b> <span class="quiet">{part === 'flow' ? '' : part}</span>
        {#each members as { path, before, after }, line (line)}
          <p class="mono">
            {#if path}<span class="path">{visible(path)}</span>{/if}
            {#if before}<del>{readable(before)}</del>{/if}
            {#if after}<ins>{readable(after)}</ins>{/if}
          </p>
        {/each}
      </div>
    </li>
  {:else}
    <li class="quiet">Nothing differs.</li>
  {/each}
</ul>

<style>
  li {
    display: flex;
    gap: 10px;
    padding: 5px 0;
    border-bottom: 1px solid var(--line);
  }
  li:last-child {
    border: 0;
  }
  .sign {
    width: 14px;
    color: var(--tide);
    font: 600 14px/19px var(--mono);
    text-align: center;
  }
  div {
    min-width: 0;
  }
  p {
    overflow-wrap: anywhere;
  }
  .path {
    margin-right: 6px;
    color: var(--ink-2);
  }
  del,
  ins {
    white-space: break-spaces;
    unicode-bidi: isolate;
  }
  del {
    color: var(--ink-3);
  }
  ins {
    padding: 0 3px;
    border-radius: 3px;
    background: var(--tide-soft);
    text-decoration: none;
  }
</style>
