// Environments with a real server: their own page, and what the other pages do with `staging`.

import type { Page } from '@playwright/test'
import { expect, findings, node, test } from './test'

/** Returns a flow whose only node has this id. */
function orders(id: string): string {
  const fields = `{expression: "{'by': '${id}'}"}`
  return `{name: orders, graph: {nodes: [{id: ${id}, componentId: transform, function: jsonata, fields: ${fields}}]}}`
}

const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true })

test('version goes from staging to default, is taken back, and returns only if somebody insists', async ({
  page,
  server,
}) => {
  const publish = (id: string) => server.command(['flow', 'apply', '-', '--publish'], { input: orders(id) })
  await publish('one')
  await server.command(['flow', 'start', 'orders'])
  await publish('two')
  const dialog = page.getByRole('dialog')
  const [staging, production] = ['staging', 'default'].map((name) => page.getByRole('region', { name }))

  await page.goto('environments')
  await button(page, 'New environment').click()
  await dialog.getByLabel('Name').fill('staging')
  await page.keyboard.press('Enter')
  await page.getByRole('link', { name: 'orders' }).click()
  await staging.getByRole('button', { name: 'Deploy…' }).click()
  await button(page, 'Deploy version 2').click()
  await expect(staging).toContainText('Version 2')

  // Nobody has tried version 3. Somebody else starts it while the dialog is open.
  await publish('three')
  await expect(page.getByText('newest version: 3')).toBeVisible()
  await production.getByRole('button', { name: 'Deploy…' }).click()
  await expect(dialog).toContainText('Version 2 replaces version 1 in default.')
  await expect(dialog).toContainText('New nodes: two.')
  await server.command(['flow', 'start', 'orders'])
  await button(page, 'Deploy version 2').click()
  await expect(dialog.getByRole('alert')).toContainText('version 3 has been started last, not 1')
  await button(page, 'Check again').click()
  await expect(dialog).toContainText('Version 2 replaces version 3 in default.')
  await button(page, 'Deploy version 2').click()
  await expect(production).toContainText('Version 2')

  await production.getByRole('button', { name: 'Take back…' }).click()
  await expect(dialog).toContainText('Version 3 replaces version 2 in default.')
  await expect(button(page, 'Take back version 2')).toBeDisabled()
  await dialog.getByLabel('Reason').fill('doubles invoices')
  await page.keyboard.press('Enter')
  await expect(production).toContainText(/Version 2 was taken back by .*doubles invoices/)
  await expect(production).toContainText('Version 3')
  expect(await findings(page)).toBe('')

  await production.getByRole('button', { name: 'Deploy…' }).click()
  await dialog
    .getByLabel('Version', { exact: true })
    .selectOption({ label: 'Version 2, active in staging, taken back' })
  await expect(dialog).toContainText('doubles invoices')
  await expect(button(page, 'Deploy version 2')).toBeDisabled()
  await page.emulateMedia({ colorScheme: 'dark' })
  expect(await findings(page)).toBe('')
  await dialog.getByLabel('although it was taken back').check()
  await button(page, 'Deploy version 2').click()
  await expect(production).not.toContainText('taken back')

  await page.setViewportSize({ width: 390, height: 844 })
  await staging.getByRole('button', { name: 'Stop…' }).click()
  await button(page, 'Stop').click()
  await expect(staging.getByRole('button', { name: 'Start…' })).toBeInViewport({ ratio: 1 })
  await expect(production).toContainText('Version 2')
})

test.describe('with a login', () => {
  test.use({ login: true })

  test('Deploy on the page of a flow lends no private flows to the version of staging', async ({ page, server }) => {
    const token = await server.command(['admin', 'create', 'ada', '--data-dir', server.folder])
    const run = (args: string[], input?: string) =>
      server.command(args, { input, variables: { TIDEMILL_TOKEN: token } })
    await run(['apply', '-f', '-'], '{name: staging, environment: {}}')
    await run(['apply', '-f', '-'], '{name: bob, user: {grants: [{role: developer}]}}')
    // A missing flow counts like a private one.
    const call = '{id: a, componentId: subflow, function: run, fields: {flow: payroll}}'
    await run(['flow', 'apply', '-', '--publish'], `{name: orders, graph: {nodes: [${call}]}}`)
    await run(['flow', 'start', 'orders@staging'])
    await page.goto(await run(['user', 'invite', 'bob']))
    for (const field of await page.locator('input[type="password"]').all()) await field.fill('correct horse battery')
    await button(page, 'Set the password').click()
    await expect(page.getByLabel('Environment', { exact: true })).toBeVisible()

    const confirm = page.getByRole('dialog').getByRole('button', { name: 'Deploy', exact: true })
    for (const path of ['flows/orders', 'flows/orders/versions?version=1']) {
      // The invitation has another host than the other addresses, and the login holds only there.
      await page.goto(new URL(`/console/${path}`, page.url()).href)
      if (path.includes('versions')) await expect(page.getByText('This is the first version.')).toBeVisible()
      await button(page, 'Deploy').last().click()
      await confirm.click()
      await expect(page.getByText('"payroll" with your rights').first()).toBeVisible()
    }
  })

  test('person with a grant for staging works there, and is offered nothing in default', async ({ page, server }) => {
    const token = await server.command(['admin', 'create', 'ada', '--data-dir', server.folder])
    const run = (args: string[], input?: string) =>
      server.command(args, { input, variables: { TIDEMILL_TOKEN: token } })
    await run(['apply', '-f', '-'], '{name: staging, environment: {}}')
    await run(['apply', '-f', '-'], '{name: bob, user: {grants: [{role: developer, environments: [staging]}]}}')
    await run(['apply', '-f', '-'], '{name: crm@staging, connection: {baseUrl: "https://crm.example"}}')
    await run(['flow', 'apply', '-', '--publish', '--start'], orders('one'))
    await run(['execution', 'start', 'orders', '--wait'])
    await page.goto(await run(['user', 'invite', 'bob']))
    for (const field of await page.locator('input[type="password"]').all()) await field.fill('correct horse battery')
    await button(page, 'Set the password').click()

    // The flow has never run in staging, so it has no id there.
    await expect(page.getByLabel('Environment', { exact: true })).toHaveValue('staging')
    await page.getByRole('link', { name: 'orders@staging' }).click()
    await page.getByRole('link', { name: 'Settings' }).click()
    await expect(page.getByText('/hook/orders@staging')).toBeVisible()
    await page.getByLabel('Description').fill('Changed in staging')
    await button(page, 'Play').click()
    await expect(node(page, 'one')).toHaveAccessibleName('one, succeeded')
    await button(page, 'Publish and deploy').click()
    await expect(page.getByRole('dialog')).toContainText('orders in staging, version 2')
    await page.getByRole('dialog').getByRole('button', { name: 'Publish and deploy' }).click()
    await expect(page.getByText('Active version 2')).toBeVisible()

    await run(['execution', 'start', 'orders@staging', '--wait'])
    await page.getByRole('navigation', { name: 'Console' }).getByRole('link', { name: 'Executions' }).click()
    await page.getByRole('link', { name: 'orders@staging' }).first().click()
    // Somebody gets a link to it, and the list beside it shows another environment.
    await expect(page).toHaveURL(/executions\/exe_/)
    await page.goto(`${page.url()}?environment=default`)
    await expect(page.getByRole('region', { name: 'Execution' })).toContainText('orders@staging')
    await page.getByRole('link', { name: 'Open in graph' }).click()
    await expect(page.getByRole('heading', { level: 1 })).toHaveText('orders@staging')
    await expect(page).toHaveURL(/\?execution=exe_/)
    await expect(node(page, 'one')).toHaveAccessibleName('one, succeeded')

    await page.getByLabel('Environment', { exact: true }).selectOption('default')
    await expect(page.getByText('Active version 1')).toBeVisible()
    await expect(page.getByRole('button', { name: /^(Play|Deploy)$/ })).toHaveCount(0)

    await page.getByRole('link', { name: 'Environments' }).click()
    await page.getByRole('link', { name: 'orders' }).click()
    await expect(page.getByRole('region', { name: 'staging' }).getByRole('button')).toHaveText(['Deploy…', 'Stop…'])
    await expect(page.getByRole('region', { name: 'default' })).toContainText('Version 1')
    await expect(page.getByRole('region', { name: 'default' }).getByRole('button')).toHaveCount(0)
    await expect(button(page, 'New environment')).toHaveCount(0)

    await page.getByRole('link', { name: 'Connections' }).click()
    await expect(page.getByRole('link', { name: 'crm@staging' })).toBeVisible()
  })
})
