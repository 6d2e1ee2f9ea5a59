// A webhook flow: its draft is played with a real request, and its executions are found by their labels.

import { expect, findings, node, test, write } from './test'

const ORDERS = `
name: orders
graph:
  nodes:
    - {id: greet, componentId: transform, function: jsonata, fields: {expression: "{'old': id}"}}
`

test('draft is played with the next request, and labels find the executions', async ({ page, server }) => {
  const send = (id: number) => page.request.post(`${server.url}/hook/orders`, { data: { id } })
  const dialog = page.getByRole('dialog')
  async function playNext() {
    await page.getByRole('button', { name: 'More ways to play' }).click()
    await page.getByText('With the next request').click()
  }
  await server.command(['flow', 'apply', '-'], { input: ORDERS })
  await page.goto('flows/orders/settings')
  await page.getByLabel('Label of each execution').fill('order {% id %}')
  await playNext()
  await expect(dialog).toContainText('This flow is not active')
  await dialog.getByRole('button', { name: 'Publish and deploy …' }).click()
  await dialog.getByRole('button', { name: 'Publish and deploy', exact: true }).click()
  await expect(page.getByRole('link', { name: 'Active version 1' })).toBeVisible()
  await expect(await send(48212)).toBeOK()

  await page.goto('flows/orders?view=edit&node=greet')
  await write(page, "{'text': 'Hello ' & id}")
  await playNext()
  await expect(dialog).toContainText('Waiting for a request')
  expect(await findings(page)).toBe('')
  await send(48213)
  await expect(node(page, 'greet')).toHaveAccessibleName('greet, succeeded')
  await node(page, 'greet').click()
  await expect(page.getByText('Hello 48213')).toBeVisible()
  await expect(page.getByText('order 48213')).toBeVisible()

  await page.goto('executions')
  await expect(page.getByText('order 48213').first()).toBeVisible()
  await page.getByRole('searchbox', { name: 'Search executions' }).fill('48212')
  await expect(page.getByText('in the label, at any time')).toBeVisible()
  await expect(page.getByText('order 48213')).toHaveCount(0)
  await page.getByRole('link', { name: 'orders', exact: true }).click()
  await expect(page.getByRole('region', { name: 'Execution', exact: true })).toContainText('order 48212')
})
