// Nothing reaches another system without a question, and the page says what the server has.

import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import type { Page } from '@playwright/test'
import { expect, node, test } from './test'

const button = (page: Page, name: string | RegExp) => page.getByRole('button', { name, exact: true })

const orders = (path: string) => `
name: orders
description: Posts to the warehouse
labels: {team: sales}
graph:
  nodes:
    - {id: post, componentId: http, function: request, connection: shop, fields: {method: POST, path: ${path}, body: "{% $ %}"}}
`

test('failed orders are repaired, and each reaches the shop only after a question', async ({ page, server }) => {
  /** The orders that `/new` has accepted. `/old` rejects them, and `/lost` never answers. */
  const accepted: number[] = []
  const shop = createServer(async (request, response) => {
    const { order } = JSON.parse(await text(request)) as { order: number }
    if (request.url === '/lost') return response.destroy()
    if (request.url === '/new') accepted.push(order)
    response.writeHead(request.url === '/new' ? 204 : 422).end()
  })
  await once(shop.listen(0, '127.0.0.1').unref(), 'listening')
  const connection = { baseUrl: `http://127.0.0.1:${(shop.address() as AddressInfo).port}`, networks: ['127.0.0.0/8'] }
  await server.command(['apply', '-f', '-'], { input: JSON.stringify({ name: 'shop', connection }) })
  const deploy = (path: string) =>
    server.command(['flow', 'apply', '-', '--publish', '--start'], { input: orders(path) })
  const start = async (order: number) => {
    const id = /exe_\w+/.exec(await server.command(['execution', 'start', 'orders', '--data', `{"order": ${order}}`]))
    await page.goto(`flows/orders?execution=${id?.[0]}`)
    return page.url()
  }
  const failed = async (order: number) => {
    const address = await start(order)
    await expect(node(page, 'post')).toHaveAccessibleName(/^post, .*, dead/)
    return address
  }
  const dialog = page.getByRole('dialog')
  await deploy('/old')
  const oldest = await failed(101)
  await failed(102)
  await deploy('/new')

  // Play takes the message of the execution on the page, not the newest one.
  await page.goto(oldest)
  await button(page, 'Play').click()
  await expect(dialog).toContainText('Version 2 runs for real')
  await expect(dialog.getByRole('textbox')).toContainText('101')
  await page.keyboard.press('Escape')
  await button(page, 'Run again from here').click()
  await expect(dialog).toContainText('It continues on version 1, without the changes of version 2.')
  await page.keyboard.press('Escape')
  await page.getByText('Edit', { exact: true }).click()
  await button(page, 'Play').click()
  await expect(dialog.getByLabel('Data')).toHaveValue(/"order": 101/)
  await dialog.getByRole('button', { name: 'Cancel' }).click()

  await page.goto('executions')
  await page.getByRole('button', { name: /post HTTP_STATUS/ }).click()
  for (const said of ['2 executions started anew', '0 executions started anew, 2 started before, or gone']) {
    await button(page, 'Start all 2 anew with version 2').click()
    await button(page, 'Start up to 2 executions anew').click()
    await expect(page.getByRole('main').getByText(said, { exact: true })).toBeVisible()
  }
  await expect.poll(() => accepted.toSorted()).toEqual([101, 102])
  await button(page, 'Run all 2 again').click()
  await button(page, 'Run up to 2 executions again').click()
  await expect(
    page.getByRole('main').getByText(/^0 executions run again, 2 left out because the message/),
  ).toBeVisible()
  await page.getByRole('link', { name: 'orders', exact: true }).first().click()
  await expect(page.getByText('Its message was started anew with version 2')).toBeVisible()

  await deploy('/lost')
  await failed(103)
  await button(page, 'Run again from here').click()
  await expect(dialog).toContainText('it may happen twice')
  await expect(dialog.getByLabel('Data')).toHaveValue(/103/)
  await page.keyboard.press('Escape')

  await server.command(['connection', 'pause', 'shop', '--for', '1h'])
  await start(104)
  await node(page, 'post').click()
  await expect(page.getByText('The connection shop is paused.')).toBeVisible()

  await page.goto('changes?q=published')
  await page.getByRole('link', { name: 'Show the difference' }).last().click()
  await expect(page.getByRole('complementary', { name: 'Version 2' })).toContainText('/old')
  await page.goto('flows?q=team%3Dsales+warehouse')
  await expect(page.getByRole('link', { name: 'orders' })).toBeVisible()
  shop.close()
})

const BESIDE_A_WAIT = `
name: beside
graph:
  nodes:
    - {id: begin, componentId: log, function: write}
    - {id: post, componentId: http, function: request, connection: shop, fields: {method: POST, path: /orders}}
    - {id: paid, componentId: wait, function: message, waitFor: {signal: paid, key: one}}
  edges: [{source: begin, target: post}, {source: begin, target: paid}]
`

test('a dead step runs again while its execution waits', async ({ page, server }) => {
  let requests = 0
  const shop = createServer((_, response) => response.writeHead(++requests === 1 ? 422 : 204).end())
  await once(shop.listen(0, '127.0.0.1').unref(), 'listening')
  const connection = { baseUrl: `http://127.0.0.1:${(shop.address() as AddressInfo).port}`, networks: ['127.0.0.0/8'] }
  await server.command(['apply', '-f', '-'], { input: JSON.stringify({ name: 'shop', connection }) })
  await server.command(['flow', 'apply', '-', '--publish', '--start'], { input: BESIDE_A_WAIT })
  const id = /exe_\w+/.exec(await server.command(['execution', 'start', 'beside']))
  await page.goto(`flows/beside?execution=${id?.[0]}&node=post`)
  await button(page, 'Run again from here').click()
  await expect.poll(() => requests).toBe(2)
  shop.close()
})

// The console names the month only of a distant time.
const DISTANT_MONTH = new Date().getMonth() < 6 ? 10 : 4
const YEARLY = `
name: yearly
trigger: {schedule: {cron: "30 6 15 ${String(DISTANT_MONTH)} *"}}
graph:
  nodes:
    - {id: note, componentId: log, function: write}
`

test('head tells the draft from what runs, and text that is not JSON stays', async ({ page, server }) => {
  await server.command(['flow', 'apply', '-', '--publish', '--start'], { input: YEARLY })
  const stored = (name = 'yearly') => server.command(['flow', 'get', name, '--output', 'json'])
  await page.goto('flows/yearly/settings')
  await button(page, /next /).click()
  await page.getByText('Hourly').click()
  await button(page, 'Save schedule').click()
  await expect(button(page, /next .*(Apr|Oct).*Draft: (Every hour|Hourly)/)).toBeVisible()
  await expect.poll(stored).toContain('0 * * * *')

  const settings = page.getByRole('textbox', { name: 'flowSettings' })
  await settings.click()
  await page.keyboard.type('{shop: 7')
  await expect(button(page, '1 problem')).toBeVisible()
  await page.reload()
  await expect(settings).toHaveText('{shop: 7}')
  await expect(button(page, 'Publish and deploy')).toBeDisabled()
  await settings.click()
  await page.keyboard.press('Control+a')
  await page.keyboard.insertText('{"shop": 4711}')
  await expect.poll(stored).toContain('4711')

  const choose = async (name: string) => {
    await button(page, 'More about this flow').click()
    await button(page, name).click()
  }
  await choose('Pause the schedule')
  await expect(button(page, /paused/)).toBeVisible()
  await choose('Rename…')
  await page.getByRole('dialog').getByLabel('Name').fill('hourly')
  await page.keyboard.press('Enter')
  await expect(page).toHaveURL(/flows\/hourly/)
  await choose('Stop the flow…')
  await page.getByRole('dialog').getByRole('button', { name: 'Stop' }).click()
  await expect(button(page, /^Not scheduled yet/)).toBeVisible()
  await choose('Duplicate…')
  await button(page, 'Duplicate').click()
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('hourly-copy')
  expect(await stored('hourly-copy')).toContain('4711')
})
