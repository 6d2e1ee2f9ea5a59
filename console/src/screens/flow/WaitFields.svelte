<script lang="ts">
  import { listResources } from '../../api/resources'
  import { session } from '../../api/session.svelte'
  import { load } from '../../lib/data.svelte'
  import { setValue } from '../../lib/document/edit'
  import type { Path } from '../../lib/document/flow-text'
  import { APPROVAL, switchWait } from '../../lib/document/graph-edit'
  import { type FlowNode, isObject } from '../../lib/graph/graph'
  import Field from '../../ui/Field.svelte'
  import Icon from '../../ui/Icon.svelte'
  import Segments from '../../ui/Segments.svelte'
  import type { Draft } from './draft.svelte'
  import Template from './fields/Template.svelte'
  import FormEditor from './FormEditor.svelte'
  import MappedField from './MappedField.svelte'

  interface Props {
    draft: Draft
    node: FlowNode
    /** The node's `waitFor`. */
    value: unknown
    /** Changes a member of the node. */
    onchange: (path: Path, value: unknown) => void
    problem: (path: string) => string | undefined
  }
  let { draft, node, value, onchange, problem }: Props = $props()

  const id = $props.id()
  const wait = $derived(isObject(value) ? value : {})
  const onlyWaits = $derived(node.component === 'wait' && node.function === 'message')

  const from = $derived<unknown[]>(Array.isArray(wait.from) ? wait.from : [])
  const roles = $derived(from.map((entry) => String(isObject(entry) ? entry.role : entry)))
  const waits = $derived(node.waits)
  const known = load(async (signal) => (waits && session.can('access.read') ? listResources('role', signal) : []))
  let role = $state('')

  function change(key: string, member: unknown) {
    // Removing the last key would remove `waitFor` too, and the node would no longer wait.
    const isLast = member === undefined && Object.keys(wait).every((each) => each === key)
    if (isLast) onchange(['waitFor'], {})
    else onchange(['waitFor', key], member)
  }
  function changeForm(form: Record<string, unknown>, isRenamed: boolean) {
    if (isRenamed) draft.change(setValue(draft.text, ['graph', 'nodes', node.index, 'waitFor', 'form'], form))
    else change('form', form)
  }
  const isSignal = $derived(wait.signal !== undefined)
  /** The members of the other kinds of answers, which the document must not have. */
  let aside: Record<string, unknown> = {}
  function setKind(kind: string) {
    const switched = switchWait(wait, kind, aside)
    aside = switched.aside
    onchange(['waitFor'], switched.wait)
  }
  function addRole() {
    const name = role.trim()
    if (name !== '' && !roles.includes(name)) change('from', [...from, { role: name }])
    role = ''
  }
</script>

<!-- @component `waitFor` of a node. -->
{#if !onlyWaits || !node.waits}
  <label class="check">
    <input
      type="checkbox"
      checked={node.waits}
      onchange={(event) => onchange(['waitFor'], event.currentTarget.checked ? APPROVAL : undefined)}
    />
    Wait for an answer that comes later
  </label>
{/if}
{#if node.waits}
  {#if node.component === 'http'}
    <p class="quiet">Send the address for the answer with the request: <code>{'{% $callbackUrl %}'}</code></p>
  {/if}
  <h3>The answer</h3>
  <div class="form">
    <Segments
      label="Kind of the answer"
      options={[
        { value: 'form', label: 'A form' },
        { value: 'json', label: 'Any JSON' },
        { value: 'signal', label: 'A signal' },
      ]}
      value={isSignal ? 'signal' : isObject(wait.form) ? 'form' : 'json'}
      onchange={setKind}
    />
    {#if isObject(wait.form)}<div><FormEditor value={wait.form} onchange={changeForm} /></div>{/if}
  </div>
  {#if isSignal}
    <Field label="Name of the signal" wrong={problem('waitFor/signal')}>
      {#snippet children(field)}
        <input {...field} value={wait.signal} oninput={(event) => change('signal', event.currentTarget.value)} />
      {/snippet}
    </Field>
    <Field
      label="Key"
      hint="Tells this execution from others, such as the number of its order"
      wrong={problem('waitFor/key')}
    >
      {#snippet children(field)}
        <Template
          {...field}
          label="Key"
          value={String(wait.key ?? '')}
          onchange={(key) => change('key', key || undefined)}
          isMain
        />
      {/snippet}
    </Field>
  {:else}
    <Field
      label="Roles that may answer"
      hint={roles.length === 0 ? 'Without a role, anybody who has the address of the step may answer.' : undefined}
      wrong={problem('waitFor/from')}
    >
      {#snippet children(field)}
        {#if roles.length > 0}
          <ul>
            {#each roles as name, index (index)}
              <li>
                <button
                  type="button"
                  class="button small"
                  data-removes
                  aria-label="Remove the role {name}"
                  onclick={() => change('from', from.length === 1 ? undefined : from.toSpliced(index, 1))}
                >
                  <span class="one-line">{name}</span>
                  <Icon name="close" size={12} />
                </button>
              </li>
            {/each}
          </ul>
        {/if}
        <span class="role">
          <!-- A role that is typed but not added would leave the step open, so leaving the field adds it too. -->
          <input {...field} list={id} bind:value={role} onchange={addRole} />
          <button type="button" class="button" onclick={addRole}>Add role</button>
        </span>
        <datalist {id}>
          {#each known.data ?? [] as { name } (name)}<option value={name}></option>{/each}
        </datalist>
      {/snippet}
    </Field>
  {/if}
  <Field label="Wait at most" hint="Then WAIT_TIMEOUT or WAIT_OUTCOME_UNKNOWN" wrong={problem('waitFor/within')}>
    {#snippet children(field)}
      <input
        {...field}
        placeholder="7d"
        value={wait.within ?? ''}
        oninput={(event) => change('within', event.currentTarget.value || undefined)}
      />
    {/snippet}
  </Field>
  <MappedField
    label="Output"
    hint="By default, the answer: $response.body"
    value={wait.output}
    onchange={(next) => change('output', next)}
  />
{/if}

<style>
  h3 {
    margin: 8px 0 4px;
  }
  .form {
    display: flex;
    flex-direction: column;
    gap: 10px;
    margin-bottom: 12px;
  }
  ul,
  .role {
    display: flex;
    gap: 6px;
  }
  ul {
    flex-wrap: wrap;
  }
  li,
  li button {
    max-width: 100%;
  }
  .role input {
    flex: 1;
    min-width: 0;
  }
  code {
    white-space: nowrap;
  }
</style>
