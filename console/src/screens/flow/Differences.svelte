<script lang="ts">
  import type { Difference } from '../../lib/document/difference'

  let { differences }: { differences: Difference[] } = $props()

  const SHOWN = 200
  const SIGNS = { added: '+', removed: '−', changed: '~' }

  /** Returns JSON as it is, but a text without its escapes: expressions are full of quotes. */
  const readable = (json: string) => (json.startsWith('"') ? `“${JSON.parse(json)}”` : json)
</script>

<!-- @component Lists the differences between two versions. -->
<ul>
  {#each differences.slice(0, SHOWN) as { kind, part, name, members } (`${part} ${name}`)}
    <li>
      <span class="sign" title={kind}>
        <span aria-hidden="true">{SIGNS[kind]}</span><span class="spoken">{kind}</span>
      </span>
      <div>
        <b>{name}</b> <span class="quiet">{part === 'flow' ? '' : part}</span>
        {#each members as { path, before, after } (path)}
          <p class="mono">
            {#if path}<span class="path">{path}</span>{/if}
            {#if before}<del>{readable(before)}</del>{/if}
            {#if after}<ins>{readable(after)}</ins>{/if}
          </p>
        {/each}
      </div>
    </li>
  {:else}
    <li class="quiet">Nothing differs.</li>
  {/each}
  {#if differences.length > SHOWN}<li class="quiet">{differences.length - SHOWN} more</li>{/if}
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
    white-space: pre-wrap;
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
