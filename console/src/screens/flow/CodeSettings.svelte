<script lang="ts">
  import { code } from '../../api/rare-clients'
  import { environments } from '../../api/environments.svelte'
  import type { Resource } from '../../api/generated/tidemill/v1/resource_pb'
  import { session } from '../../api/session.svelte'
  import { load } from '../../lib/data.svelte'
  import { ResourceForm } from '../../lib/resource-form.svelte'
  import Field from '../../ui/Field.svelte'
  import Icon from '../../ui/Icon.svelte'
  import Panel from '../../ui/Panel.svelte'
  import SaveBar from '../../ui/SaveBar.svelte'
  import { type Setting, formOf, pointerTo, setByRuns, settingsFrom } from './code'

  interface Props {
    /** The settings of a flow, with the name of the flow. */
    resource: Resource
    /** Id of the flow node that runs the code. */
    node: string
    onchange: () => void
  }
  let { resource, node, onchange }: Props = $props()

  const editing = new ResourceForm({
    kind: 'code',
    resource: () => resource,
    read: formOf,
    write: (form) => ({ case: 'code', value: settingsFrom(form) }),
  })
  const { save, change } = editing
  const { settings } = $derived(editing.form)
  const { name: flow } = $derived(resource)
  // People with grants for some environments may change the settings only there.
  const isOwn = $derived(session.environments.length === 0 || session.can('flows.control', environments.of(flow)))
  const canWrite = $derived(session.can('flows.write') && isOwn)

  const effective = load(async (signal) => (await code.getCodeSettings({ flow, node }, { signal })).settings, {
    every: 10_000,
    of: () => `${flow} ${node}`,
  })
  const ofRuns = $derived(setByRuns(effective.data ?? []))
  const others = $derived([...ofRuns].filter(([name]) => settings.every((setting) => setting.name !== name)))

  function replace(index: number, text: string) {
    change({ settings: settings.with(index, { ...settings[index], text }) })
  }

  let added = $state('')
  function add(isSecret: boolean) {
    const name = added.trim()
    if (name === '') return
    const setting: Setting = { name, text: '', isSecret }
    change({ settings: [...settings.filter((each) => each.name !== name), setting] })
    added = ''
  }

  function hint({ name, text, isSecret }: Setting): string | undefined {
    const value = ofRuns.get(name)
    if (value !== undefined) return `Set by a run: ${value}. A change replaces that.`
    if (ofRuns.has(name)) return 'A run has removed it. A change brings it back.'
    const isStored = resource.sealed.includes(`settings.${name}.secret`)
    return isSecret && isStored && text === '' ? 'Stored encrypted, and never shown again.' : undefined
  }

  async function submit() {
    await save.run()
    onchange()
  }
</script>

<!-- @component The settings that the pushed code of a flow gets. -->
<Panel title="Settings" width={384}>
  <fieldset disabled={!canWrite}>
    {#each settings as setting, index (setting.name)}
      {const pointer = $derived(pointerTo(setting.name))}
      <Field
        label={setting.name}
        hint={hint(setting)}
        wrong={save.error?.at(pointer) ?? save.error?.at(`${pointer}/value`)}
      >
        {#snippet children(field)}
          <span class="setting">
            {#if setting.isSecret}
              <input
                {...field}
                type="password"
                autocomplete="new-password"
                placeholder="••••••••"
                value={setting.text}
                oninput={(event) => replace(index, event.currentTarget.value)}
              />
            {:else}
              <textarea
                {...field}
                class="mono"
                rows={Math.min(8, setting.text.split('\n').length)}
                spellcheck="false"
                value={setting.text}
                oninput={(event) => replace(index, event.currentTarget.value)}></textarea>
            {/if}
            <button
              type="button"
              class="button plain small square"
              data-removes
              aria-label="Remove {setting.name}"
              onclick={() => change({ settings: settings.toSpliced(index, 1) })}
            >
              <Icon name="close" size={14} />
            </button>
          </span>
        {/snippet}
      </Field>
    {:else}
      <p class="quiet">The code gets no settings.</p>
    {/each}
    {#if canWrite}
      <div class="setting new">
        <input
          class="mono"
          aria-label="Name of a new setting"
          placeholder="name"
          bind:value={added}
          onkeydown={(event) => event.key === 'Enter' && add(false)}
        />
        <button type="button" class="button small" disabled={added.trim() === ''} onclick={() => add(false)}>
          Add value
        </button>
        <button type="button" class="button small" disabled={added.trim() === ''} onclick={() => add(true)}>
          Add secret
        </button>
      </div>
    {/if}
  </fieldset>
  {#if others.length > 0}
    <h3>Set by runs only</h3>
    <dl>
      {#each others as [name, value] (name)}
        <dt class="one-line" title={name}>{name}</dt>
        <dd class="mono">{value}</dd>
      {/each}
    </dl>
  {/if}
  {#snippet footer()}
    <SaveBar {editing} onsave={submit} isNew={false} {canWrite} />
  {/snippet}
</Panel>

<style>
  .setting {
    display: flex;
    align-items: center;
    gap: 6px;
  }
  .new {
    margin-top: 12px;
  }
  input,
  textarea {
    flex: 1;
    min-width: 0;
  }
  h3 {
    margin: 18px 0 4px;
  }
  dl {
    display: grid;
    grid-template-columns: 110px 1fr;
    gap: 2px 8px;
  }
  dt {
    color: var(--ink-2);
  }
  dd {
    overflow-wrap: anywhere;
  }
</style>
