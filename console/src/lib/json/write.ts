// Writes JSON without losing digits.

/** JSON allows these characters in a text, but the server's YAML parser rejects them or gives them a meaning. */
export const UNPRINTABLE = /[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]/g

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
  const text = json && escapeUnprintable(json)
  return digits.length === 0 ? text : text.replace(/"\\u0000(\d+)"/g, (_, index: string) => digits[Number(index)])
}

/** Escapes the unprintable characters of a text. They must stand in double quotes. */
export function escapeUnprintable(text: string): string {
  return text.replace(UNPRINTABLE, (sign) => `\\u${sign.charCodeAt(0).toString(16).padStart(4, '0')}`)
}
