/** Returns a text as one word of a shell command. Other people choose names, and a shell must not run a part of them. */
export function shellWord(text: string): string {
  return /^[\w.:/,@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`
}
