import { execFileSync } from 'node:child_process'
import { readFileSync, readdirSync } from 'node:fs'
import { expect, it } from 'vitest'
import { shellWord } from './shell'

it('a shell passes every name on unchanged', () => {
  expect(shellWord('orders@staging')).toBe('orders@staging')
  for (const name of ['a b', "it's", '$(echo a)', '`echo a`', 'a; echo b', '*', '~', '\\', '"', ''])
    expect(execFileSync('sh', ['-c', `printf '[%s]' ${shellWord(name)}`], { encoding: 'utf8' })).toBe(`[${name}]`)
})

it('no command contains a text that is not quoted', () => {
  // The server makes these, or allows only harmless characters in them.
  const harmless = /^(shellWord\(|id\b|invitation\b|authorityHash\b|environment\b)/
  const folder = new URL('../screens/', import.meta.url)
  const files = readdirSync(folder, { recursive: true, encoding: 'utf8' })
  const parts = files
    .filter((file) => /(?<!\.test)\.(ts|svelte)$/.test(file))
    .flatMap((file) => readFileSync(new URL(file, folder), 'utf8').match(/["`>]tidemill [a-z][^"`<\n]*/g) ?? [])
    .flatMap((command) => command.split('{').slice(1))
  expect(parts.length).toBeGreaterThan(5)
  expect(parts.filter((part) => !harmless.test(part))).toEqual([])
})
