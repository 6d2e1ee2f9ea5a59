// Everything that changes a flow. It needs the parser of the document, so it is loaded when somebody begins to edit.

export { default as ConflictDialog } from './ConflictDialog.svelte'
export { default as DocumentView } from './DocumentView.svelte'
export { Draft } from './draft.svelte'
export { default as EditView } from './EditView.svelte'
export { default as NameDialog } from './NameDialog.svelte'
export { default as PublishDialog } from './PublishDialog.svelte'
export { default as SaveNote } from './SaveNote.svelte'
export { default as ScheduleDialog } from './ScheduleDialog.svelte'
export { default as Settings } from './Settings.svelte'
export { default as Versions } from './Versions.svelte'
