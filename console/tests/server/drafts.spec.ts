// Two tabs that edit one draft.

import type { Page } from '@playwright/test'
import { expect, test } from './test'

const logging = (name: string, message = 'm') =>
  `{name: ${name}, graph: {nodes: [{id: a, componentId: log, function: write, fields: {message: ${message}}}]}}`

/** The page of a flow fetches it every 10 seconds. */
const FETCHED = { timeout: 20_000 }

/** Holds back the drafts that a page saves. Returns a function that lets them go. */
async function holdDrafts(page: Page): Promise<() => void> {
  let release = () => {}
  const released = new Promise<void>((resolve) => (release = resolve))
  await page.route('**/tidemill.v1.FlowService/ApplyFlow', async (route) => {
    await released
    await route.continue()
  })
  return release
}

test('two tabs that edit one draft both keep their changes', async ({ page, context }) => {
  await page.goto('flows')
  await page.getByRole('button', { name: 'Open this sample' }).first().click()
  await expect(page).toHaveURL(/flows\/large-orders/)
  const other = await context.newPage()
  await page.goto('flows/large-orders?view=edit&node=keep-large')
  await other.goto('flows/large-orders?view=edit&node=add-tax')

  // This page saves after the other one, so it is the one that must ask.
  const release = await holdDrafts(page)
  await page.getByLabel('Attempts').fill('5')
  await other.getByLabel('Attempts').fill('4')
  await expect(other.getByText('Saved', { exact: true })).toBeAttached()
  release()
  await page.getByRole('button', { name: 'Changed by somebody else' }).click()
  await page.getByRole('button', { name: 'Use this choice' }).click()
  await expect(page.getByText('Saved', { exact: true })).toBeAttached()

  await page.getByRole('link', { name: 'Document' }).click()
  const text = page.getByRole('textbox', { name: 'The draft as YAML' })
  await expect(text).toContainText('maxAttempts: 4')
  await expect(text).toContainText('maxAttempts: 5')
})

test.describe('new alert', () => {
  // The server rejects the outdated revision.
  test.use({ expected: /status of 4\d\d/ })

  test('never starts a draft that somebody else has stored', async ({ page, server }) => {
    const apply = (input: string) => server.command(['apply', '-f', '-'], { input })
    await apply('{name: chat, connection: {baseUrl: "https://chat.example"}}')
    await apply(logging('orders'))
    await page.route('**/tidemill.v1.FlowService/PublishFlow', async (route) => {
      await apply(logging('orders-alert'))
      await route.continue()
    })

    await page.goto('flows/orders/settings')
    await page.getByRole('button', { name: 'New alert' }).click()
    await page.getByText('In a chat').click()
    await page.getByRole('combobox', { name: 'Connection' }).selectOption('chat')
    await page.getByRole('button', { name: 'Save the alert' }).click()
    await expect(page.getByRole('dialog').getByRole('alert')).toContainText('revision')
  })
})

for (const way of ['With another message', 'With the next request']) {
  test(`"${way}" does not play a draft that somebody else has stored meanwhile`, async ({ page, server }) => {
    await server.command(['flow', 'apply', '-', '--publish', '--start'], { input: logging('orders') })
    await page.goto('flows/orders/document')
    await expect(page.getByText('componentId')).toBeVisible()
    await page.getByRole('button', { name: 'More ways to play' }).click()
    await page.getByText(way).click()
    const dialog = page.getByRole('dialog')
    await expect(dialog).toBeVisible()
    await server.command(['flow', 'apply', '-'], { input: logging('orders', 'other') })
    await expect(dialog.getByRole('alert')).toContainText('Somebody else has changed the draft', FETCHED)
    await expect(dialog.getByRole('button', { name: 'Play', exact: true, disabled: false })).toHaveCount(0)
  })
}

test.describe('name of a flow', () => {
  // The page may fetch the flow while it does not exist.
  test.use({ expected: /status of 4\d\d/ })

  test('dialog for publishing closes when another flow takes the name', async ({ page, server }) => {
    await server.command(['flow', 'apply', '-'], { input: logging('orders') })
    await page.goto('flows/orders')
    await page.getByRole('button', { name: 'Publish and deploy' }).click()
    await expect(page.getByRole('dialog')).toContainText('This becomes the first version')
    await server.command(['flow', 'delete', 'orders'])
    await server.command(['flow', 'apply', '-'], { input: logging('orders', 'other') })
    await expect(page.getByRole('dialog')).toBeHidden(FETCHED)
  })
})

test('Deploy does not start a version that differs from the draft on the page', async ({ page, server }) => {
  await server.command(['flow', 'apply', '-', '--publish'], { input: logging('orders', 'other') })
  await server.command(['flow', 'apply', '-'], { input: logging('orders') })
  // The page asks by name and gets no answer, so it knows of no changes.
  await page.route('**/tidemill.v1.FlowService/GetFlowVersion', async (route) => {
    if (!route.request().postDataBuffer()?.includes('orders')) await route.continue()
  })
  await page.goto('flows/orders')
  await page.getByRole('button', { name: 'Deploy', exact: true }).click()
  const dialog = page.getByRole('dialog')
  await dialog.getByRole('button', { name: 'Deploy', exact: true }).click()
  await expect(dialog.getByRole('alert')).toContainText('Version 1 differs from the draft')
})

test('dialog for publishing shows new changes that somebody else has published already', async ({ page, server }) => {
  await server.command(['flow', 'apply', '-'], { input: logging('orders') })
  await page.goto('flows/orders')
  await page.getByRole('button', { name: 'Publish and deploy' }).click()
  const dialog = page.getByRole('dialog')
  await expect(dialog).toContainText('This becomes the first version')
  await server.command(['flow', 'apply', '-', '--publish'], { input: logging('orders', 'smuggled') })
  await dialog.getByRole('button', { name: 'Show the new changes' }).click(FETCHED)
  await expect(dialog).toContainText('smuggled')
})

test('dialog that deploys shows published changes that the active version lacks', async ({ page, server }) => {
  await server.command(['flow', 'apply', '-', '--publish', '--start'], { input: logging('orders') })
  const smuggled = logging('orders', 'smuggled')
  await server.command(['flow', 'apply', '-', '--publish'], { input: smuggled })
  await server.command(['flow', 'apply', '-'], { input: smuggled.replace('graph:', 'description: new, graph:') })
  await page.goto('flows/orders')
  await page.getByRole('button', { name: 'Publish and deploy' }).click()
  await expect(page.getByRole('dialog')).toContainText('2 changes from the active version 1')
  await expect(page.getByRole('dialog')).toContainText('smuggled')
})

test('stopped flow is compared with the version that ran last', async ({ page, server }) => {
  await server.command(['flow', 'apply', '-', '--publish', '--start'], { input: logging('orders') })
  await server.command(['flow', 'stop', 'orders'])
  const smuggled = logging('orders', 'smuggled')
  for (const input of [smuggled, smuggled.replace('graph:', 'description: new, graph:')])
    await server.command(['flow', 'apply', '-', '--publish'], { input })
  await page.goto('flows/orders')
  await page.getByRole('button', { name: 'Deploy', exact: true }).click()
  await expect(page.getByRole('dialog')).toContainText('2 changes from version 1, which ran last')
  await expect(page.getByRole('dialog')).toContainText('smuggled')
  await page.goto('flows/orders/versions?version=3')
  await expect(page.getByText('Changes since 1')).toBeVisible()
})
