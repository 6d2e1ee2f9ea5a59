import { workers } from '../../api/client'
import { SAMPLES, type Sample } from './samples'

/** Returns the samples that this server can run. */
export async function offeredSamples(signal: AbortSignal): Promise<Sample[]> {
  const { functions } = await workers.listComponents({}, { signal })
  const has = (name: string) => functions.some(({ component, builtIn }) => builtIn && component === name)
  return SAMPLES.filter(({ needs = [] }) => needs.every(has))
}
