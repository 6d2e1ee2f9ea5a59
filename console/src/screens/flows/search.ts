import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'

/** Returns whether each word is in the name, the description or a label, which counts as `name=value`. */
export function matches(
  { name, description, labels }: Pick<Flow, 'name' | 'description' | 'labels'>,
  text: string,
): boolean {
  const all = [name, description, ...Object.entries(labels).map((label) => label.join('='))].join('\n').toLowerCase()
  return text
    .toLowerCase()
    .split(/\s+/)
    .every((word) => all.includes(word))
}

const NATURAL = new Intl.Collator('en', { numeric: true })

/** Sorts by name as people do: without regard to case, and `flow-2` before `flow-19`. */
export function byName<T extends { name: string }>(flows: T[]): T[] {
  return flows.toSorted((a, b) => NATURAL.compare(a.name, b.name))
}
