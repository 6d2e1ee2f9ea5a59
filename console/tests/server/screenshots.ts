// Takes the pictures in docs/console: `make screenshots`. Before that, the flows of an invented shop run for a quarter
// of an hour by the clock of their server, which takes about a minute.

import { execFile } from 'node:child_process'
import { mkdtemp, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import type { Page } from '@playwright/test'
import { small } from './png'
import { Server } from './servers'
import { NAMES_OF_FLOWS, SECRETS, Shop } from './shop'
import { expect, node, plainTest as test } from './test'

const FOLDER = '../docs/console'
const BYTES_MAX = 150_000
/** The minutes in which the flows run, before now. */
const MINUTES = [13, 12, 11, 10, 8, 7, 6, 4, 3, 2, 1]

test.use({ viewport: { width: 1280, height: 800 }, timezoneId: 'Europe/Berlin' })

test('pictures', async ({ page }) => {
  test.setTimeout(900_000)
  const folder = await mkdtemp(join(tmpdir(), 'tidemill-clock-'))
  const shop = await Shop.open()
  const past = await clock(folder)
  const server = await Server.start([], await past(MINUTES[0]))
  try {
    await server.command(['apply', '-f', '-'], { input: shop.documents, variables: SECRETS })
    for (const flow of NAMES_OF_FLOWS) {
      await server.command(['flow', 'publish', flow])
      await server.command(['flow', 'start', flow])
    }
    for (const minute of MINUTES) {
      if (minute !== MINUTES[0]) await server.run(await past(minute))
      await trade(server, shop, minute)
      await server.kill()
    }
    await server.run()
    shop.isFlawed = true
    await server.command(['execution', 'start', 'orders-to-crm'])
    await takeAll(page, `${server.url}/console/`)
  } finally {
    await page.close()
    await server.stop()
    shop.close()
    await rm(folder, { recursive: true })
  }
})

test('picture of environments', async ({ page }) => {
  const server = await Server.start()
  const publish = (name: string, version: number) => {
    const node = `{id: step-${version}, componentId: transform, function: jsonata, fields: {expression: '$'}}`
    return server.command(['flow', 'apply', '-', '--publish'], { input: `{name: ${name}, graph: {nodes: [${node}]}}` })
  }
  try {
    await server.command(['apply', '-f', '-'], { input: '{name: staging, environment: {}}' })
    // The number of versions of each flow, and how many of them have reached `default`.
    const flows = { 'lead-intake': [3, 3], 'orders-to-crm': [8, 8], returns: [2, 1], 'stock-nightly': [1, 0] }
    for (const [name, [newest, released]] of Object.entries(flows)) {
      for (let version = 1; version <= newest; version += 1) {
        await publish(name, version)
        if (version <= released) await server.command(['flow', 'start', name])
      }
      await server.command(['flow', 'start', `${name}@staging`])
    }
    await server.command(['deploy', 'orders-to-crm', '--back', '--reason', 'doubles invoices'])
    await page.goto(`${server.url}/console/environments?flow=orders-to-crm`)
    await expect(page.getByText('doubles invoices')).toBeVisible()
    await take(page, 'environments')
  } finally {
    await page.close()
    await server.stop()
  }
})

/**
 * Returns a function that sets the clock of the next server back by some minutes, and returns the variables for it.
 * Uses the library with which the fault campaigns change clocks.
 */
async function clock(folder: string): Promise<(minutes: number) => Promise<Record<string, string>>> {
  const [library, words] = [join(folder, 'faults.so'), join(folder, 'words')]
  const source = '../tests/src/campaign/faults.c'
  await promisify(execFile)('cc', ['-shared', '-fPIC', '-o', library, source, '-ldl', '-lpthread'])
  return async (minutes) => {
    const settings = Buffer.alloc(32)
    settings.writeBigInt64LE(BigInt(-minutes) * 60_000_000_000n)
    await writeFile(words, settings)
    return { LD_PRELOAD: library, TM_FAULTS: words }
  }
}

/** Lets the flows run as in a busy minute. Some executions fail. */
async function trade(server: Server, shop: Shop, minute: number): Promise<void> {
  shop.isFlawed = minute % 5 === 2
  const send = (flow: string, data: object) => {
    const headers = { 'content-type': 'application/json' }
    return fetch(`${server.url}/hook/${flow}`, { method: 'POST', headers, body: JSON.stringify(data) })
  }
  const leads = Array.from({ length: 4 + ((minute * 7) % 9) }, (_, index) => {
    const mail = index === 0 && minute % 4 === 0 ? undefined : `lead-${minute}-${index}@mail.example`
    return send('lead-intake', { name: `Lead ${minute * 20 + index}`, mail })
  })
  const parcels = Array.from({ length: minute % 4 }, (_, index) =>
    send('returns', { parcel: 7700 + minute * 4 + index }),
  )
  // A failed execution ends this command with an error.
  const orders = server.command(['execution', 'start', 'orders-to-crm', '--wait']).catch(() => '')
  await Promise.all([...leads, ...parcels, orders])
}

async function takeAll(page: Page, address: string): Promise<void> {
  await page.goto(`${address}flows/orders-to-crm`)
  await expect(node(page, 'push')).toHaveAccessibleName(/^push, .*dead/)
  await expect(page.getByText('Jonas Abel').first()).toBeVisible()
  await take(page, 'flow')
  await page.emulateMedia({ colorScheme: 'dark' })
  await take(page, 'flow-dark')
  await page.emulateMedia({ colorScheme: 'light' })

  await page.getByRole('button', { name: /^Every 15 min, Mon–Fri/ }).click()
  await expect(page.getByText('*/15 * * * 1-5')).toBeVisible()
  await take(page, 'schedule')

  await page.goto(`${address}flows/orders-to-crm?view=edit&node=price`)
  // A part of the result.
  await expect(page.getByText('net', { exact: true })).toBeVisible()
  await take(page, 'edit')

  await page.goto(`${address}executions?from=15m`)
  await page.getByRole('link', { name: 'orders-to-crm' }).first().click()
  await expect(page.getByText('Jonas Abel').first()).toBeVisible()
  await take(page, 'executions')

  await page.goto(`${address}connections/CRM`)
  // The fields that matter are above these.
  await page.getByText('Description, certificates and limits').click()
  await page.getByRole('button', { name: 'Test', exact: true }).click()
  await expect(page.getByText('the server answered 200')).toBeVisible()
  await take(page, 'connections')

  await page.goto(`${address}flows`)
  await expect(page.getByRole('link', { name: 'stock-nightly' })).toBeVisible()
  await take(page, 'flows')
}

/** Takes a picture when the page no longer changes. */
async function take(page: Page, name: string): Promise<void> {
  // Nothing below the pointer should look different.
  await page.mouse.move(0, 0)
  await page.waitForFunction(() => !document.querySelector('[aria-busy]'))
  let [last, picture] = [await page.screenshot(), await page.screenshot()]
  while (!last.equals(picture)) [last, picture] = [picture, await page.screenshot()]
  const packed = small(picture)
  expect(packed.length, `size of ${name}.png`).toBeLessThan(BYTES_MAX)
  await writeFile(`${FOLDER}/${name}.png`, packed)
}
