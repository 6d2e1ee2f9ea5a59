// A change reaches the flow that the person has meant, also when the page turns to another one.

import type { Page } from '@playwright/test'
import { expect, node, test } from './page'

const EXECUTION = 'exe_01kdp3xv7g0010s2m4q6f2k9qd'

/** Opens the settings of `returns`, with those of `lead-intake` one step back in the same page. */
async function secondFlow(page: Page) {
  await page.goto('flows/lead-intake/settings')
  await expect(page.getByLabel('Description')).toBeVisible()
  await page.evaluate(() => {
    history.pushState(null, '', '/console/flows/returns/settings')
    dispatchEvent(new PopStateEvent('popstate'))
  })
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('returns')
}

test('going back answers a question with no, and forgets what was typed', async ({ page }) => {
  await secondFlow(page)
  const remove = page.getByRole('main').getByRole('button', { name: 'Delete', exact: true })
  await remove.click()
  await page.getByLabel('Type returns to confirm').fill('returns')
  await page.goBack()
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('lead-intake')
  await expect(page.getByRole('dialog')).toHaveCount(0)
  await page.goForward()
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('returns')
  await remove.click()
  await expect(page.getByLabel('Type returns to confirm')).toHaveValue('')
})

test('dialog of one flow does not open for the next', async ({ page }) => {
  await secondFlow(page)
  await page.getByLabel('Description').fill('Changed')
  await page.getByRole('button', { name: /^Publish/ }).click()
  await expect(page.getByRole('dialog')).toBeVisible()
  await page.goBack()
  await expect(page.getByLabel('Description')).toHaveValue('Takes leads from the website')
  await expect(page.getByRole('dialog')).toHaveCount(0)
})

test('execution of another flow is shown under its own', async ({ page }) => {
  await page.goto(`flows/lead-intake?execution=${EXECUTION}`)
  await expect(page).toHaveURL(`flows/orders-to-crm?execution=${EXECUTION}`)
  await expect(node(page, 'push')).toHaveAccessibleName('push, dead, 5 steps, 1 dead')
})

test('execution of a deleted flow is shown, but its message goes to no other flow', async ({ page }) => {
  await page.goto('flows/orders-to-crm/settings')
  await page.getByRole('main').getByRole('button', { name: 'Delete', exact: true }).click()
  await page.getByLabel('Type orders-to-crm to confirm').fill('orders-to-crm')
  await page.keyboard.press('Enter')
  await expect(page).toHaveURL('flows')
  // Recorded flows have their names in their ids, so another flow stands for the one that was created again.
  const address = `flows/lead-intake?execution=${EXECUTION}`
  await page.evaluate((address) => {
    history.pushState(null, '', `/console/${address}`)
    dispatchEvent(new PopStateEvent('popstate'))
  }, address)
  await expect(page.getByText('belongs to a flow that was deleted')).toBeVisible()
  await expect(node(page, 'push')).toHaveAccessibleName('push, dead, 5 steps, 1 dead')
  await expect(page.getByRole('button', { name: 'Play', exact: true })).toBeDisabled()
  await expect(page.getByRole('button', { name: /^Start anew/ })).toBeDisabled()
  await expect(page).toHaveURL(address)
  await page.getByRole('link', { name: 'Document' }).click()
  await expect(page).toHaveURL('flows/lead-intake/document')
})

test('alert keeps its name when its request is repeated', async ({ page }) => {
  await page.goto('flows/lead-intake/settings?lossy')
  await page.getByRole('button', { name: 'New alert' }).click()
  await page.getByText('In a chat').click()
  await page.getByRole('combobox', { name: 'Connection' }).selectOption({ index: 1 })
  await page.getByRole('button', { name: 'Save the alert' }).click()
  await expect(page.getByRole('dialog')).toHaveCount(0)
  await page.getByRole('link', { name: 'Document' }).click()
  await expect(page.locator('.cm-content')).toContainText(/alert: lead-intake-alert(?!-)/)
})
