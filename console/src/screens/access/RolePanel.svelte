<script lang="ts">
  import { untrack } from 'svelte'
  import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
  import { session } from '../../api/session.svelte'
  import { ask } from '../../lib/ask.svelte'
  import { ResourceForm } from '../../lib/resource-form.svelte'
  import ErrorNote from '../../ui/ErrorNote.svelte'
  import Field from '../../ui/Field.svelte'
  import Panel from '../../ui/Panel.svelte'
  import SaveBar from '../../ui/SaveBar.svelte'
  import { byArea, permissionsOf, roleOf } from './accounts'

  interface Props {
    /** Unset for a new role. */
    resource: Resource | undefined
    /** All roles. The built-in ones have all permissions that there are. */
    all: Resource[]
    onchange: () => void
    oncreate: (name: string) => void
    onclose: () => void
  }
  let { resource, all, onchange, oncreate, onclose }: Props = $props()

  const name = untrack(() => resource?.name ?? '')
  const editing = new ResourceForm({
    kind: 'role',
    resource: () => resource,
    read: roleOf,
    write: ({ description, permissions }) => ({ case: 'role', value: { description, permissions } }),
  })
  const { save, remove, change } = editing
  const { form } = $derived(editing)
  const isBuiltIn = $derived(resource?.revision === 0n)
  const canWrite = $derived(session.can('access.write') && !isBuiltIn)
  const areas = $derived(
    byArea(
      permissionsOf(
        all.map((role) => role.name),
        all,
      ),
    ),
  )

  async function submit() {
    const saved = await save.run()
    onchange()
    if (saved && !resource) oncreate(saved.name)
  }

  async function askRemove() {
    if (!(await ask({ title: `Remove ${name}?`, text: 'No account may have this role.', verb: 'Remove' }))) return
    if (!(await remove.run())) return
    onchange()
    onclose()
  }
</script>

<!-- @component A role: a set of permissions. -->
<Panel title={name || 'New role'} width={420} {onclose}>
  {#if isBuiltIn}<p class="quiet">Built in: it always exists, and nobody can change it.</p>{/if}
  <fieldset disabled={!canWrite}>
    {#if !resource}
      <Field label="Name" error={save.error} pointer="/name">
        {#snippet children(field)}
          <input {...field} value={form.name} oninput={(event) => change({ name: event.currentTarget.value })} />
        {/snippet}
      </Field>
    {/if}
    <Field label="Description" error={save.error} pointer="/role/description">
      {#snippet children(field)}
        <input
          {...field}
          value={form.description}
          oninput={(event) => change({ description: event.currentTarget.value })}
        />
      {/snippet}
    </Field>
    <h3>Permissions</h3>
    <dl>
      {#each areas as [area, permissions] (area)}
        <div>
          <dt>{area}</dt>
          <dd>
            {#each permissions as permission (permission)}
              {const isOwn = $derived(session.can(permission) || form.permissions.includes(permission))}
              <label title={isOwn ? permission : 'You cannot give what you do not have'}>
                <input
                  type="checkbox"
                  disabled={!isOwn}
                  checked={form.permissions.includes(permission)}
                  onchange={({ currentTarget: { checked } }) => {
                    const others = form.permissions.filter((each) => each !== permission)
                    change({ permissions: checked ? [...others, permission].sort() : others })
                  }}
                />
                <span class="spoken">{area}</span>
                {permission.split('.')[1]}
              </label>
            {/each}
          </dd>
        </div>
      {/each}
    </dl>
  </fieldset>
  {#if resource && canWrite}
    <button type="button" class="button" onclick={askRemove} disabled={remove.running}>Remove…</button>
    <ErrorNote action={remove} />
  {/if}
  {#snippet footer()}<SaveBar {editing} onsave={submit} isNew={!resource} {canWrite} />{/snippet}
</Panel>

<style>
  fieldset {
    margin: 8px 0 16px;
  }
  dl div {
    display: flex;
    align-items: baseline;
    padding: 3px 0;
    border-bottom: 1px solid var(--line);
  }
  dt {
    flex: none;
    width: 96px;
    color: var(--ink-2);
  }
  dd {
    display: flex;
    flex-wrap: wrap;
    gap: 2px 14px;
  }
  label {
    display: inline-flex;
    align-items: center;
    gap: 6px;
    min-height: 24px;
  }
</style>
