// The screens with the data of a real server.

import { statSync } from 'node:fs'
import { basename } from 'node:path'
import { WINDOWS, expect, findings, misfits, node, test } from './test'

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
  changes: 'published version 1',
  journal: 'flow.published',
  cluster: 'the only node answers',
}

test('screens are accessible in light and dark, and fit each window', async ({ page }) => {
  test.slow()
  for (const [address, text] of Object.entries(SCREENS)) {
    await page.emulateMedia({ colorScheme: 'light' })
    await page.setViewportSize(WINDOWS[0])
    await page.goto(address)
    await expect(page.getByText(text).first()).toBeVisible()
    expect(await findings(page), address).toBe('')
    // Only the colours differ.
    await page.emulateMedia({ colorScheme: 'dark' })
    expect(await findings(page, ['color-contrast']), `${address} in dark`).toBe('')
    for (const size of WINDOWS) {
      await page.setViewportSize(size)
      await expect.poll(() => misfits(page), `${address} at ${size.width} px`).toBe('')
    }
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
  const files = await page.evaluate(() => {
    const loaded = performance.getEntriesByType('resource') as PerformanceResourceTiming[]
    const code = loaded.filter(({ name }) => name.endsWith('.js'))
    // As they were sent: packed.
    return [...new Map(code.map(({ name, encodedBodySize }) => [name, encodedBodySize]))]
  })
  // The files of a folder are sent unpacked.
  const folder = process.env.CONSOLE_DIR
  const sizes = files.map(([name, size]) => (folder ? statSync(`${folder}/assets/${basename(name)}.gz`).size : size))
  expect(sizes.length).toBeGreaterThan(1)
  expect(sizes.reduce((sum, size) => sum + size, 0)).toBeLessThan(CODE_MAX)
})
