// Checks the names of options, because plain JavaScript has no compiler that would.

import { WARNED_OPTIONS_MAX } from './limits.js'

const warned = new Set<string>()

export const printWarning = (text: string): void => console.warn(`tidemill: ${text}`)

/**
 * Throws if an option looks like a known one that is missing. Any other unknown one only causes a warning, because
 * correct code may pass a larger object, such as its whole configuration.
 */
export function checkOptions(options: object, known: readonly string[]): void {
  if (typeof options === 'string' || Array.isArray(options)) throw new TypeError('the options must be an object')
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || known.includes(name)) continue
    const start = name.replace(/[_-]/g, '').toLowerCase()
    const meant = known.find((one) => start.length > 2 && one.toLowerCase().startsWith(start) && !(one in options))
    if (meant) throw new TypeError(`there is no option \`${name}\`: write \`${meant}\``)
    if (warned.has(name) || warned.size === WARNED_OPTIONS_MAX) continue
    warned.add(name)
    printWarning(`the unknown option \`${name}\` has no effect`)
  }
}
