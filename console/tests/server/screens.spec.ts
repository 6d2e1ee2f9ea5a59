// The screens with the data of a real server.

import { expect, findings, node, test } from './test'

/** A flow with a schedule. Its last node fails. */
const GREETINGS = `
name: greetings
trigger: {schedule: {cron: "30 6 * * *"}}
graph:
  nodes:
    - {id: greet, componentId: transform, function: jsonata, fields: {expression: "{'text': 'Hello tide'}"}}
    - {id: shout, componentId: transform, function: jsonata, fields: {expression: "$error('Nobody listens.')"}}
  edges:
    - {source: greet, target: shout}
`

test.beforeEach(async ({ server }) => {
  await server.command(['flow', 'apply', '-', '--publish', '--start'], { input: GREETINGS })
  await server.command(['execution', 'start', 'greetings'])
})

/** Each screen with a text that is there when it is complete. */
const SCREENS = {
  flows: 'Daily at 06:30',
  'flows/greetings': 'Nobody listens.',
  'flows/greetings?view=edit&node=shout': 'Result',
  'flows/greetings/document': 'Nobody listens.',
  executions: 'EXPRESSION_FAILED',
  schedules: 'Daily at 06:30',
  connections: 'A connection is an API',
  workers: 'transform.jsonata',
  environments: 'An environment, such as staging',
  journal: 'flow.published',
  cluster: 'Node 1',
}

test('screens are accessible in light and dark', async ({ page }) => {
  for (const [address, text] of Object.entries(SCREENS)) {
    await page.emulateMedia({ colorScheme: 'light' })
    await page.goto(address)
    await expect(page.getByText(text).first()).toBeVisible()
    expect(await findings(page), address).toBe('')
    // Only the colours differ.
    await page.emulateMedia({ colorScheme: 'dark' })
    expect(await findings(page, ['color-contrast']), `${address} in dark`).toBe('')
  }
})

test('journal of a server is verified in the browser', async ({ page }) => {
  await page.goto('journal')
  await expect(page.getByText('flow.published').first()).toBeVisible()
  await page.getByRole('button', { name: 'Verify' }).click()
  await expect(page.getByText(/are whole/)).toBeVisible()
})

test('first pages need less than 200 KB of code', async ({ page }) => {
  const CODE_MAX = 200 * 1024
  await page.goto('flows/greetings')
  await expect(node(page, 'shout')).toHaveAccessibleName('shout, dead')
  const sizes = await page.evaluate(() => {
    const loaded = performance.getEntriesByType('resource') as PerformanceResourceTiming[]
    const code = loaded.filter(({ name }) => name.endsWith('.js'))
    // As they were sent: packed.
    return [...new Map(code.map(({ name, encodedBodySize }) => [name, encodedBodySize])).values()]
  })
  expect(sizes.length).toBeGreaterThan(1)
  expect(sizes.reduce((sum, size) => sum + size, 0)).toBeLessThan(CODE_MAX)
})
