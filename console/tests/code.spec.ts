// The tab of a flow that runs Python code.

import { expect, test } from './page'

test('code stands beside its settings and the logs of its runs', async ({ page }) => {
  await page.goto('flows/signup/code?code')
  await expect(page.getByText('def workflow(_request, settings):')).toBeVisible()
  await expect(page.getByText('/hook/signup')).toBeVisible()
  await expect(page.getByText('Set by a run: 48213.')).toBeVisible()
  await page.locator('button.run[aria-expanded=false]').first().click()
  await expect(page.getByText('Python 3.11.7')).toBeVisible()
})

test('settings are changed, and secrets are never shown', async ({ page }) => {
  await page.goto('flows/signup/code?code')
  const region = page.getByRole('textbox', { name: 'region', exact: true })
  await expect(region).toHaveValue('eu')
  await region.fill('us')
  await page.getByLabel('token', { exact: true }).fill('hunter2')
  await page.getByRole('button', { name: 'Save', exact: true }).click()
  await expect(page.getByText('Stored encrypted, and never shown again.')).toBeVisible()
  await expect(region).toHaveValue('us')
  expect(await page.content()).not.toContain('hunter2')
})

test('only flows with code have the tab', async ({ page }) => {
  await page.goto('flows/orders-to-crm')
  await expect(page.getByRole('link', { name: 'Document' })).toBeVisible()
  await expect(page.getByRole('link', { name: 'Code', exact: true })).toBeHidden()
})

test('phone shows the code as well as its settings', async ({ page }) => {
  await page.setViewportSize({ width: 390, height: 844 })
  await page.goto('flows/signup/code?code')
  await expect(page.getByRole('textbox', { name: 'region', exact: true })).toBeVisible()
  await expect(page.getByText('def workflow(_request, settings):')).toBeVisible()
})
