<script lang="ts">
  import { conflictsOf, merged } from '../../lib/document/merge'
  import { textOf } from '../../lib/document/stored'
  import { ms } from '../../lib/time'
  import Dialog from '../../ui/Dialog.svelte'
  import Time from '../../ui/Time.svelte'
  import type { Draft } from './draft.svelte'

  interface Props {
    draft: Draft
    onclose: () => void
  }
  let { draft, onclose }: Props = $props()

  const theirs = $derived(draft.theirs ? textOf(draft.theirs) : '')
  const conflicts = $derived(conflictsOf(draft.base, draft.text, theirs))
  let choices = $state<Record<string, 'mine' | 'theirs'>>({})
  const choice = (key: string, suggested?: 'mine' | 'theirs') => choices[key] ?? suggested ?? 'mine'

  function settle(text: string) {
    draft.settle(text)
    onclose()
  }

  function merge() {
    settle(merged(theirs, conflicts, ({ part, name, suggested }) => choice(`${part} ${name}`, suggested) === 'mine'))
  }
</script>

<Dialog title="Somebody else has changed this draft" width={860} {onclose} onsubmit={merge}>
  <p class="quiet">
    The other version was saved <Time at={ms(draft.theirs?.updatedAt)} as="ago" />. Nothing of yours is lost: choose for
    each part which version stays.
  </p>
  <table>
    <thead><tr><th scope="col">Part</th><th scope="col">Mine</th><th scope="col">Theirs</th></tr></thead>
    <tbody>
      {#each conflicts as { part, name, mine, theirs: other, members, suggested } (`${part} ${name}`)}
        {const key = $derived(`${part} ${name}`)}
        <tr>
          <th scope="row">{name}</th>
          {#each [['mine', mine], ['theirs', other]] as const as [whose, text] (whose)}
            <td class={{ chosen: choice(key, suggested) === whose }}>
              <label>
                <input
                  type="radio"
                  name={key}
                  checked={choice(key, suggested) === whose}
                  onchange={() => (choices[key] = whose)}
                />
                {#if text === ''}
                  <span class="quiet">not there</span>
                {:else if members.length > 0}
                  <code>
                    {#each members as { path, before, after } (path)}
                      <span class="member">
                        <span class="quiet">{path}</span>
                        {(whose === 'mine' ? after : before) || 'not there'}
                      </span>
                    {/each}
                  </code>
                {:else}
                  <code>{text}</code>
                {/if}
              </label>
            </td>
          {/each}
        </tr>
      {/each}
    </tbody>
  </table>
  {#snippet footer()}
    <button type="button" class="button" onclick={() => settle(theirs)}>Take all of theirs</button>
    <button type="button" class="button" onclick={() => settle(draft.text)}>Take all of mine</button>
    <button type="submit" class="button first">Use this choice</button>
  {/snippet}
</Dialog>

<style>
  table {
    width: 100%;
    margin-top: 12px;
    border-collapse: collapse;
    table-layout: fixed;
  }
  th {
    padding: 6px 8px 6px 0;
    font-weight: 600;
    text-align: left;
    vertical-align: top;
    overflow-wrap: anywhere;
  }
  th:first-child {
    width: 130px;
  }
  tr {
    border-bottom: 1px solid var(--line);
  }
  td {
    padding: 6px 8px;
    vertical-align: top;
  }
  .chosen {
    background: var(--tide-soft);
  }
  label {
    display: flex;
    gap: 8px;
  }
  .member {
    display: block;
  }
  code {
    min-width: 0;
    overflow-wrap: anywhere;
  }
</style>
