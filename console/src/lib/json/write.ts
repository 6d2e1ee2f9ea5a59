// Writes JSON without losing digits.

/** The server's YAML parser ends a line at these characters. The console's parser does not. */
export const HIDDEN_BREAKS = /[\u0085\u2028\u2029]|\r(?!\n)/g

/** Returns JSON on one line, with all digits of large integers. It is valid in a YAML document too. */
export function writeJson(value: unknown, space = ''): string {
  const digits: string[] = []
  const json = JSON.stringify(
    value,
    (_, member: unknown) => {
      if (typeof member !== 'bigint') return member
      digits.push(String(member))
      return `\u0000${digits.length - 1}`
    },
    space,
  )
  // `JSON.stringify` returns no text for `undefined`.
  const text = json && escapeBreaks(json)
  return digits.length === 0 ? text : text.replace(/"\\u0000(\d+)"/g, (_, index: string) => digits[Number(index)])
}

/** Escapes the hidden line breaks of a text. They must stand in double quotes. */
export function escapeBreaks(text: string): string {
  return text.replace(HIDDEN_BREAKS, (sign) => `\\u${sign.charCodeAt(0).toString(16).padStart(4, '0')}`)
}
