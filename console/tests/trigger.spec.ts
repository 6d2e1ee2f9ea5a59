// The forms that change a trigger never open a webhook unasked, and never damage the document.

import type { Page } from '@playwright/test'
import { expect, test } from './page'

const SIGNED = '{webhook: {signature: {scheme: github, secret: shop}}}'

const tab = (page: Page, name: string) => page.getByRole('link', { name, exact: true }).click()

async function write(page: Page, trigger: string) {
  await page.goto('flows/lead-intake/document')
  // When `fill` replaces coloured text, Chromium writes a style that the content security policy refuses.
  await page.locator('.cm-content').press('Control+a')
  await page.keyboard.press('Backspace')
  await page.keyboard.insertText(
    `name: lead-intake\ngraph: {nodes: [{id: note, componentId: log, function: write}]}\ntrigger: ${trigger}\n`,
  )
}

test('tool has no webhook until somebody gives it one', async ({ page }) => {
  await write(page, '{tool: true}')
  await tab(page, 'Settings')
  const accept = page.getByLabel('Accept webhook requests')
  await expect(accept).not.toBeChecked()
  await accept.check()
  await expect(page.getByLabel('Who may send')).toHaveValue('token')
  await page.getByLabel('Who may send').selectOption('open')
  await expect(accept).toBeChecked()
  await tab(page, 'Document')
  await expect(page.locator('.cm-content')).toContainText('webhook: {}')
})

test('webhook whose settings are forgotten opens only for holders of a token', async ({ page }) => {
  await write(page, SIGNED)
  await tab(page, 'Settings')
  await page.getByLabel('Accept webhook requests').uncheck()
  await tab(page, 'Document')
  await expect(page.locator('.cm-content')).toContainText('webhook: false')
  await tab(page, 'Settings')
  await page.getByLabel('Accept webhook requests').check()
  await expect(page.getByLabel('Who may send')).toHaveValue('token')
})

test('secret that is typed anew stays a `secret`', async ({ page }) => {
  await write(page, SIGNED)
  await tab(page, 'Settings')
  await page.getByLabel('Secret', { exact: true }).fill('')
  await page.getByLabel('Secret', { exact: true }).fill('other')
  await tab(page, 'Document')
  await expect(page.locator('.cm-content')).toContainText(/secret: "?other/)
})

test('schedule is not saved into a document with a syntax error', async ({ page }) => {
  await write(page, '{webhook: [')
  await page.getByRole('button', { name: 'No schedule' }).click()
  await page.getByText('Automatic', { exact: true }).click()
  await expect(page.getByRole('button', { name: 'Save schedule' })).toBeDisabled()
  await expect(page.getByRole('dialog')).toContainText('syntax error')
})

test('flow whose schedule is set to manual gets no webhook', async ({ page }) => {
  await page.goto('flows/orders-to-crm/settings')
  await page.getByRole('button', { name: /^Every 15 min, Mon–Fri/ }).click()
  const dialog = page.getByRole('dialog', { name: 'Schedule' })
  await dialog.getByText('Manual', { exact: true }).click()
  await expect(dialog).toContainText('Its webhook is closed.')
  await dialog.getByRole('button', { name: 'Save schedule' }).click()
  await expect(page.getByLabel('Accept webhook requests')).not.toBeChecked()
})

test('schedule runs on the days that are ticked', async ({ page }) => {
  await page.goto('flows/orders-to-crm/settings')
  await page.getByRole('button', { name: /^Every 15 min, Mon–Fri/ }).click()
  const dialog = page.getByRole('dialog', { name: 'Schedule' })
  await dialog.getByLabel('On', { exact: true }).selectOption('Some days')
  const days = dialog.getByRole('group', { name: 'Days' })
  await expect(days.getByLabel('Mon')).toBeChecked()
  for (const day of ['Wed', 'Sun', 'Mon']) await days.getByText(day).click()
  await expect(days.getByLabel('Mon')).not.toBeChecked()
  await expect(dialog.getByText('*/15 * * * 0,3', { exact: true })).toBeVisible()
})
