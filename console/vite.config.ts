import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import { svelte } from '@sveltejs/vite-plugin-svelte'
import type { Plugin } from 'vite'
import { type ViteUserConfig, defineConfig } from 'vitest/config'
import { headers } from './headers.ts'
import { licences } from './licences.ts'

/** Small parts that the first pages need. */
const SHELL =
  /node_modules\/svelte\/|src\/ui\/(Chip|Copy|Data|EnvironmentChoice|Panel|Segments|StateIcon|Time)\.svelte$|src\/lib\/(graph\/(graph|built-ins)|json\/tree|run\/time-words)\.ts$/

/** The server sends files as they are packed here, so it need not pack anything itself. */
function pack(): Plugin {
  return {
    name: 'pack',
    apply: 'build',
    writeBundle({ dir = '' }) {
      const files = readdirSync(dir, { recursive: true, encoding: 'utf8' })
      for (const file of files.filter((file) => /\.(html|js|css|svg|txt)$/.test(file))) {
        const path = join(dir, file)
        // Smaller blocks pack better here: code and the base64 of the API's descriptors each get their own Huffman table.
        writeFileSync(`${path}.gz`, gzipSync(readFileSync(path), { level: 9, memLevel: 6 }))
      }
    },
  }
}

export default defineConfig(({ mode }): ViteUserConfig => ({
  base: '/console/',
  plugins: [svelte({ configFile: false }), licences(), pack()],
  build: {
    outDir: mode === 'mock' ? 'dist-mock' : 'dist',
    // All of these know `light-dark()` and `popover`.
    target: ['chrome123', 'firefox125', 'safari17.5'],
    // The policy forbids `data:` for everything but pictures, and a small file is as good.
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    rolldownOptions: {
      checks: { pluginTimings: false },
      // One file packs better than many small ones.
      output: { codeSplitting: { groups: [{ name: 'shell', test: SHELL }] } },
    },
  },
  worker: { format: 'es' },
  server: {
    // The console shows docs/errors.
    fs: { allow: ['..'] },
    // `npm run dev` shows the console of this folder with the data of a server that runs here.
    proxy: { '^/(tidemill\\.v1\\..*|login.*)': process.env.TIDEMILL_HTTP ?? 'http://127.0.0.1:7480' },
  },
  // The tests open the console under a name, because browsers trust pages of the own machine more than others.
  preview: { headers, allowedHosts: true },
  // The default of 5 s is too short on a machine that also builds.
  test: { include: ['src/**/*.test.ts'], testTimeout: 120_000 },
}))
