// Tests of pages with a real server. Each one has a server of its own.

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import type { Page } from '@playwright/test'
import { headers } from '../../headers'
import { WINDOWS, expect, findings, misfits, node, test as base } from '../page'
import { Server } from './servers'

export { WINDOWS, expect, findings, misfits, node }

interface Fixtures {
  /** People need to log in. */
  login: boolean
  /** A new server. Addresses without a host, such as `flows`, lead to its console. */
  server: Server
}

/** For tests that start their servers themselves. */
export const plainTest = base.extend({
  // With `CONSOLE_DIR=dist`, pages use that build instead of the one in the binary, so the binary need not be built again.
  context: async ({ context }, use) => {
    const folder = process.env.CONSOLE_DIR
    if (folder)
      await context.route('**/console/**', (route) => {
        const file = join(folder, new URL(route.request().url()).pathname.replace('/console/', ''))
        // Playwright does not see the target of a redirect. That page comes from the binary, and asks for its own files.
        if (file.endsWith('.css') && !existsSync(file)) return route.fulfill({ contentType: 'text/css' })
        if (file.endsWith('.js') && !existsSync(file))
          return route.fulfill({ contentType: 'text/javascript', body: 'location.reload()' })
        return route.fulfill({
          path: /\.\w+$/.test(file) && existsSync(file) ? file : join(folder, 'index.html'),
          headers,
        })
      })
    await use(context)
  },
})

export const test = plainTest.extend<Fixtures>({
  login: [false, { option: true }],
  server: async ({ login }, use) => {
    const server = await Server.start(login ? ['--login'] : [])
    await use(server)
    await server.stop()
  },
  // Pages need this address, so they close before the server stops.
  baseURL: async ({ server }, use) => {
    await use(`${server.remoteUrl}/console/`)
  },
})

/** Replaces the expression of the selected node. */
export async function write(page: Page, expression: string) {
  await page.getByRole('textbox', { name: 'Expression' }).click()
  await page.keyboard.press('Control+a')
  await page.keyboard.insertText(expression)
}
