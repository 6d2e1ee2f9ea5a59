import { expect, test } from 'vitest'
import { languageOf, packagesOf } from './language'

test('name of the file decides about the language', () => {
  const files = ['a.js', 'a.mjs', 'a.cjs', 'a.ts', 'a.py', 'a.json']
  expect(files.map(languageOf).join(' ')).toBe('JavaScript JavaScript JavaScript TypeScript Python Python')
})

test('packages are listed in the same way for all languages', () => {
  const requirements = 'anyio==4.6.0 \\\n    --hash=sha256:1f\n    # via httpx\ncolorama==0.4.6 ; os_name == "nt"\n'
  expect(packagesOf('a.py', requirements)).toEqual(['anyio 4.6.0', 'colorama 0.4.6'])
  const packages = {
    '': {},
    'node_modules/zod': { version: '4.1.0' },
    'node_modules/a/node_modules/@b/c': { version: '1.0.0' },
  }
  expect(packagesOf('a.ts', JSON.stringify({ packages }))).toEqual(['zod 4.1.0', '@b/c 1.0.0'])
  for (const wrong of ['', 'null', '{"packages": [1]}']) expect(packagesOf('a.js', wrong)).toEqual([])
})
