// Calls and waits with a real server. Nothing here continues before the test answers.

import { expect, node, test } from './test'

const FLOWS = `
name: orders
graph:
  nodes:
    - {id: all, componentId: subflow, function: run, fields: {flow: refund, each: "{% [{'shop': 1}, {'shop': 1}] %}"}}
---
name: refund
trigger: {webhook: false}
input: {shop: integer}
graph:
  nodes:
    - {id: approve, componentId: wait, function: message, waitFor: {form: {amount: number}}}
    - {id: pay, componentId: transform, function: jsonata, fields: {expression: "amount > 0 ? $ : $error('Too little.')"}}
  edges:
    - {source: approve, target: pay}
`

test('calls of a loop get their answers in the console', async ({ page, server }) => {
  await server.command(['flow', 'apply', '-', '--publish', '--start'], { input: FLOWS })
  await server.command(['execution', 'start', 'orders'])
  const asking = async () => (await server.command(['execution', 'list', '--waiting'])).match(/exe_/g)?.length
  await expect.poll(asking).toBe(2)
  const answer = async (amount: string) => {
    await page.getByLabel('amount').fill(amount)
    await expect(page.getByRole('region', { name: 'Answer' })).toContainText('Address')
    const sent = page.waitForRequest((request) => Boolean(request.postDataBuffer()?.includes('"amount"')))
    await page.getByRole('button', { name: 'Send the answer' }).click()
    expect((await sent).postDataBuffer()?.includes('tmq_'), 'the answer has the key of the step').toBe(true)
    await expect(page.getByRole('region', { name: 'Answer' })).toContainText('Answered by')
  }

  await page.goto('executions')
  const waiting = page.getByRole('row', { name: 'waits for an answer' }).getByRole('link')
  await expect(waiting).toHaveCount(2)
  const [first, second] = await waiting.evaluateAll((links) => links.map((link) => (link as HTMLAnchorElement).href))
  await page.goto(first)
  await answer('5')
  await page.goto('flows/orders')
  await expect(node(page, 'all')).toHaveAccessibleName(/running, 1 of 2 calls ended$/)

  await page.goto(second)
  await answer('0')
  await page.goto('flows/orders')
  await expect(node(page, 'all')).toHaveAccessibleName(/dead, 2 of 2 calls ended, 1 failed$/)
  await page.getByRole('region', { name: 'Calls' }).getByRole('listitem').getByRole('link').click()
  await expect(page).toHaveURL(second)
  await expect(page.getByText('called by')).toBeVisible()
})
