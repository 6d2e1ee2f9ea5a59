// An agent with a real server and a real machine.

import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, findings, node, test } from './test'

const STOCK = `
name: stock
graph:
  nodes:
    - {id: read, componentId: http, function: request, connection: erp, fields: {method: GET, path: /items}}
`

test('agent is checked, and a step says that it is absent', async ({ page, server }) => {
  const api = createServer((_, response) => response.end()).listen(0, '127.0.0.1')
  await once(api, 'listening')
  const stopMachine = await server.machine('warehouse', 'server-1')
  try {
    const baseUrl = `http://127.0.0.1:${(api.address() as AddressInfo).port}`
    const input = `{name: erp, connection: {agent: warehouse, baseUrl: "${baseUrl}"}}`
    await server.command(['apply', '-f', '-'], { input })
    await server.command(['flow', 'apply', '-', '--publish', '--start'], { input: STOCK })

    // The form must keep the agent.
    await page.goto('connections/erp')
    await expect(page.getByLabel('Requests are sent from')).toHaveValue('warehouse')
    await page.getByLabel('Test with the path').fill('/items')
    await page.getByRole('button', { name: 'Save', exact: true }).click()
    await expect(page.getByRole('button', { name: 'Test', exact: true })).toBeVisible()

    await page.getByRole('link', { name: 'Environments' }).click()
    await page.getByRole('link', { name: 'Agents' }).click()
    await page.getByRole('link', { name: 'warehouse' }).click()
    const machines = page.getByRole('region', { name: 'Machines' })
    const connections = page.getByRole('region', { name: 'Connections' })
    await expect(machines).toContainText('server-1 Connected')
    await page.getByRole('button', { name: 'Check' }).click()
    await expect(connections).toContainText(/server-1: .*\/items: the server answered 200/)
    expect(await findings(page)).toBe('')

    stopMachine()
    await expect(machines).toContainText('server-1 Absent, last seen')
    await page.getByRole('button', { name: 'Check' }).click()
    await expect(connections).toContainText('The agent cannot send it')

    await server.command(['execution', 'start', 'stock'])
    await page.goto('flows/stock')
    await node(page, 'read').click()
    await expect(page.getByText(/waits for the agent warehouse, which\s+was last seen/)).toBeVisible()
    await page.getByRole('link', { name: 'Show the agent' }).click()
    await expect(page.getByText('1 step waits.')).toBeVisible()
  } finally {
    stopMachine()
    api.closeAllConnections()
    api.close()
  }
})
