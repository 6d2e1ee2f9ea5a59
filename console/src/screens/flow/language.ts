// The languages and the packages of pushed code.

import { isObject } from '../../lib/graph/graph'

/** Returns the language of a file. Follows `crates/types/src/language.rs`: all unknown endings mean Python. */
export function languageOf(file: string): 'Python' | 'JavaScript' | 'TypeScript' {
  return file.endsWith('.ts') ? 'TypeScript' : /\.[cm]?js$/.test(file) ? 'JavaScript' : 'Python'
}

/** Returns the locked packages of a file without their hashes, such as `zod 4.1.0` or `httpx 0.28.1`. */
export function packagesOf(file: string, requirements: string): string[] {
  if (languageOf(file) === 'Python')
    return (requirements.match(/^\w[^\s;\\]*/gm) ?? []).map((line) => line.replace('==', ' '))
  let lock: unknown
  try {
    lock = JSON.parse(requirements)
  } catch {
    return []
  }
  return Object.entries(isObject(lock) && isObject(lock.packages) ? lock.packages : {}).flatMap(([place, one]) =>
    place !== '' && isObject(one) ? `${place.split('node_modules/').at(-1)} ${String(one.version)}` : [],
  )
}
