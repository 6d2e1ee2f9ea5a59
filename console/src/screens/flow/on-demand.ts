// Parts that few flows and executions need. They are loaded when they appear, so that the first pages stay small.

export { default as LogText } from './LogText.svelte'
export { default as NextRequest } from './NextRequest.svelte'
export { default as PlayDialog } from './PlayDialog.svelte'
export { default as Request } from './Request.svelte'
export { default as StepAnswer } from './StepAnswer.svelte'
export { default as StepCalls } from './StepCalls.svelte'
export { default as Tour } from './Tour.svelte'
export { default as TurnNote } from './TurnNote.svelte'
