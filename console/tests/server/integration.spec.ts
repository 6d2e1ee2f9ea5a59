// The commonest integration, built by mouse: fetch open orders each hour, keep those over 100, post each to a CRM.

import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import type { Page } from '@playwright/test'
import { expect, findings, misfits, test } from './test'

const TOKEN = 'shop-token-4711'
const ORDERS = [
  { id: 1, status: 'open', total: 80, customer: { mail: 'ada@example.com' } },
  { id: 2, status: 'open', total: 250, customer: { mail: 'ben@example.com' } },
  { id: 3, status: 'paid', total: 900, customer: { mail: 'cem@example.com' } },
  { id: 4, status: 'open', total: 100.5, customer: { mail: 'dora@example.com' } },
]

/** Starts an API that lists the orders for the holder of the token, and notes all that is posted to it. */
async function startApi() {
  const posted: { url?: string; token?: string; body: unknown }[] = []
  const server = createServer(async (request, response) => {
    const { url, method, headers } = request
    const status = new URL(url ?? '', 'http://api').searchParams.get('status')
    if (method === 'POST') posted.push({ url, token: headers.authorization, body: JSON.parse(await text(request)) })
    const isAllowed = method === 'POST' || headers.authorization === `Bearer ${TOKEN}`
    response.writeHead(isAllowed ? 200 : 401, { 'content-type': 'application/json' })
    const orders = ORDERS.filter((order) => !status || order.status === status)
    response.end(JSON.stringify(isAllowed && method === 'GET' ? { orders } : {}))
  })
  await once(server.unref().listen(0, '127.0.0.1'), 'listening')
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, posted }
}

const press = (page: Page, name: string | RegExp) => page.getByRole('button', { name, exact: true }).last().click()

async function add(page: Page, words: string, title: string) {
  await press(page, /^Add node/)
  await page.getByPlaceholder('What should it do?').fill(words)
  await page.getByRole('option', { name: title }).click()
}

async function pasteAddress(page: Page, text: string) {
  await page.getByLabel('Address', { exact: true }).evaluate((input, text) => {
    const clipboardData = new DataTransfer()
    clipboardData.setData('text/plain', text)
    input.dispatchEvent(new ClipboardEvent('paste', { clipboardData, bubbles: true, cancelable: true }))
  }, text)
}

/** Checks the page with axe, as narrow as a phone and then wide again. */
async function checkAccess(page: Page) {
  for (const width of [390, 1440]) {
    await page.setViewportSize({ width, height: 900 })
    expect(await findings(page), `at ${width} px`).toBe('')
    await expect.poll(() => misfits(page), `at ${width} px`).toBe('')
  }
}

// The server rejects unfinished drafts, and a trial until the person has agreed.
test.use({ expected: /status of 4\d\d/ })

test('open orders over 100 are posted to another system, without a line of YAML', async ({ page, server }) => {
  const [shop, crm] = [await startApi(), await startApi()]
  const input = page.getByRole('region', { name: 'Input' })
  await page.goto('flows')
  await press(page, 'Empty flow')
  await page.getByLabel('Name', { exact: true }).fill('orders')
  await press(page, 'Create')

  await add(page, 'GET', 'HTTP request')
  await pasteAddress(page, `curl '${shop.url}/orders?status=open' \\\n  -H 'Authorization: Bearer ${TOKEN}'`)
  await page.getByLabel('Name', { exact: true }).fill('shop')
  await checkAccess(page)
  await press(page, 'Create')
  await expect(page.getByRole('combobox', { name: 'Connection' })).toHaveValue('shop')
  await press(page, 'Play only this node')
  await press(page, 'Send them')
  await expect(page.getByRole('region', { name: 'Output' })).toContainText('Succeeded')

  await add(page, 'filter', 'Filter')
  await input
    .getByRole('button', { name: /^status .?open/ })
    .first()
    .click()
  await page.getByPlaceholder('Value', { exact: true }).fill('1')
  await expect(page.getByText('status is a text, so it never equals 1')).toBeVisible()
  await checkAccess(page)
  await page.getByPlaceholder('Value', { exact: true }).fill('')
  await input.getByRole('button', { name: 'total 80' }).click()
  await page.getByLabel('Test', { exact: true }).selectOption('is more than')
  await page.getByPlaceholder('Value', { exact: true }).click()
  await page.keyboard.type('100')
  await expect(page.getByText('Keeps 2 of 3 items')).toBeVisible()
  await checkAccess(page)

  await add(page, 'post', 'HTTP request')
  await page.getByLabel('Address', { exact: true }).fill(`${crm.url}/deals/`)
  await input.getByRole('button', { name: 'id 2' }).click()
  await page.getByLabel('Name', { exact: true }).fill('crm')
  await press(page, 'Create')
  await expect(page.getByText(`${crm.url}/deals/2`)).toBeVisible()
  await page.getByLabel('Body', { exact: true }).selectOption('Fields, as JSON')
  const body = page.getByRole('group', { name: 'Fields of the body' })
  await input.getByRole('button', { name: 'total 250' }).dragTo(body.getByPlaceholder('value'))
  await body.getByPlaceholder('value').last().click()
  await input.getByRole('button', { name: /^mail/ }).click()
  await expect(body.getByText('ben@example.com')).toBeVisible()
  await checkAccess(page)

  await add(page, 'every hour', 'Schedule')
  await page.getByText('Automatic', { exact: true }).click()
  await page.getByText('Hourly', { exact: true }).click()
  await press(page, 'Save schedule')

  await page.getByRole('link', { name: 'Settings' }).click()
  await press(page, 'New alert')
  await page.getByText('In a chat').click()
  await page.getByRole('combobox', { name: 'Connection' }).selectOption('crm')
  await checkAccess(page)
  await press(page, 'Save the alert')
  await expect(page.getByText('It watches this flow after the next')).toBeVisible()

  // Until here, nothing may have reached the other system.
  expect(crm.posted).toEqual([])
  await press(page, 'Publish and deploy')
  await page.getByRole('dialog').getByRole('button', { name: 'Publish and deploy' }).click()
  await expect(page.getByRole('link', { name: 'Active version 1' })).toBeVisible()
  const stored = await server.command(['flow', 'get', 'orders', '--output', 'json'])
  expect(stored).toMatch(/"0 \* \* \* \*/)
  expect(stored + (await page.evaluate(() => JSON.stringify([localStorage, sessionStorage])))).not.toContain(TOKEN)

  // The full hour may come during the test. The schedule then sends the same requests.
  await server.command(['execution', 'start', 'orders', '--wait'])
  expect(new Set(crm.posted.map((request) => JSON.stringify(request)))).toEqual(
    new Set([
      JSON.stringify({ url: '/deals/2', body: { mail: 'ben@example.com', total: 250 } }),
      JSON.stringify({ url: '/deals/4', body: { mail: 'dora@example.com', total: 100.5 } }),
    ]),
  )
})

test('branch, database, mail, signal and agent are set up by mouse', async ({ page, server }) => {
  const input = page.getByRole('region', { name: 'Input' })
  const field = (name: string) => page.getByRole('textbox', { name, exact: true })
  await page.goto('flows')
  await press(page, 'Empty flow')
  await field('Name').fill('all')
  await press(page, 'Create')

  await add(page, 'set', 'Set fields')
  await page.getByText('Write an example').click()
  await field('Example as JSON').fill('{"id": 7, "total": "120.50"}')
  await input.getByRole('button', { name: 'id 7' }).click()
  await input.getByRole('button', { name: /^total/ }).click()

  await add(page, 'if', 'Go on only if')
  await page.getByRole('option', { name: 'Write to a database' }).click()
  await input.getByRole('button', { name: /^total/ }).click()
  await expect(page.getByText('This message goes on.')).toBeVisible()
  await press(page, 'Add a node for all other messages')
  await page.getByRole('option', { name: 'Wait for a signal' }).click()
  await field('Name of the signal').fill('paid')

  await page.getByRole('button', { name: /^sql/ }).click()
  await field('Key columns').fill('id')
  await press(page, 'New connection')
  await field('Name').fill('db')
  await field('Base address').fill('postgres://10.1.2.3/shop')
  await field('User name').fill('ada')
  await page.getByLabel('Without TLS').check()
  await press(page, 'Create')
  await expect(page.getByText('Try the address and the login.')).toBeVisible()
  await expect(page.getByRole('dialog').getByRole('heading', { name: 'db' })).toBeVisible()
  await page.keyboard.press('Escape')

  await add(page, 'email', 'Send a mail')
  await field('To').fill('ada@example.com, ben@example.com')
  await press(page, 'New connection')
  await field('Name').fill('office')
  await field('Base address').fill('smtp://mail.example.com')
  await page.getByRole('radio', { name: 'OAuth 2' }).check()
  await page.getByLabel('Provider', { exact: true }).selectOption('Google')
  await field('Mailbox').fill('ada@example.com')
  await field('Client id').fill('tidemill')
  await press(page, 'Create')
  await expect(page.getByRole('button', { name: 'Authorize' })).toBeVisible()
  await page.keyboard.press('Escape')

  const stored = async (...command: string[]) =>
    (await server.command([...command, '--output', 'json'])).replace(/\s|\\n|\\/g, '')
  await expect.poll(() => stored('flow', 'get', 'all')).toContain('"connection":"office"')
  const flow = await stored('flow', 'get', 'all')
  for (const part of [
    '"total":(total)',
    '$not($number(total)=120.5)',
    '"signal":"paid"',
    '"key":["id"]',
    '"ben@example.com"]',
  ])
    expect(flow).toContain(part)
  expect(await stored('get', 'connection', 'db')).toMatch(/10\.1\.2\.3\/32/)

  await page.goto('environments/agents')
  await press(page, 'New agent')
  await field('Name').fill('hall')
  await press(page, 'Invite')
  await expect(page.getByText(/^tidemill agent join http\S+ tdmj_/)).toBeVisible()
  expect(await findings(page)).toBe('')
})
