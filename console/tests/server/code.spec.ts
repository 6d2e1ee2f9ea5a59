// JavaScript code with durable steps, written in the editor.

import { expect, findings, node, test } from './test'

const SOURCE = `export default async function (request, settings, ctx) {
  const receipt = await ctx.step('charge', () => 7)
  await ctx.sleep('cooling off', { days: 14 })
  return { receipt }
}`

// The server rejects a trial until the person has agreed.
test.use({ expected: /status of 4\d\d/ })

test('code is added by mouse, and its sleep is no failure', async ({ page }) => {
  const press = (name: string | RegExp) => page.getByRole('button', { name, exact: true }).last().click()
  await page.goto('flows')
  await press('Empty flow')
  await page.getByLabel('Name', { exact: true }).fill('charge')
  await press('Create')
  await press(/^Add node/)
  await page.getByRole('option', { name: 'JavaScript' }).click()
  await expect(page.getByLabel('File', { exact: true })).toHaveValue('code.js')
  await expect(page.getByLabel('Versions of Python')).toBeHidden()
  await page.getByRole('textbox', { name: 'Code', exact: true }).fill(SOURCE)
  expect(await findings(page)).toBe('')
  await press('Play')
  await press('Send them')
  await expect(node(page, 'javascript')).toHaveAccessibleName('javascript, code.js, sleeps')
  await node(page, 'javascript').click()
  await expect(page.getByText('Sleeps in “cooling off”')).toBeVisible()
  await expect(page.getByText('2 durable steps')).toBeVisible()
  await expect(page.getByText('REBOUND')).toBeHidden()
  await page.getByRole('link', { name: 'Code', exact: true }).click()
  await expect(page.getByText('JavaScript, draft')).toBeVisible()
})
