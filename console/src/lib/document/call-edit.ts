// Changes `subflow` nodes so that they stay valid: some of their fields exclude each other.

import type { FlowNode } from '../graph/graph'
import type { Path } from './flow-text'
import { changeNode } from './graph-edit'

/** Lets a node call its flow for each item of a list, or once. */
export function setLoop(text: string, node: FlowNode, isLoop: boolean): string {
  if (isLoop) return remove(changeNode(text, node, ['fields', 'each'], valueOf('items')), node, [['fields', 'data']])
  return remove(text, node, [['fields', 'each'], ['fields', 'batch'], ['fields', 'maxFailures'], ['concurrency']])
}

/** Lets a node wait for the end of the called flow, or only for its start. */
export function setWait(text: string, node: FlowNode, waits: boolean): string {
  if (waits) return remove(text, node, [['fields', 'wait']])
  return remove(changeNode(text, node, ['fields', 'wait'], false), node, [['fields', 'output']])
}

function remove(text: string, node: FlowNode, paths: Path[]): string {
  return paths.reduce((before, path) => changeNode(before, node, path, undefined), text)
}

/** Returns the value of a field that is one expression. */
export function valueOf(expression: string): string {
  return `{% ${expression} %}`
}

/** Returns the expression of a value such as `{% orders %}`, or `undefined` if the value is more than one expression. */
export function expressionOf(value: unknown): string | undefined {
  const inner = typeof value === 'string' ? /^\{% ?([^]*?) ?%\}$/.exec(value)?.[1] : undefined
  return inner?.includes('%}') ? undefined : inner
}
