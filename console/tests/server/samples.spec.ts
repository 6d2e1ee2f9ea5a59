// The samples of an empty server, and the tour.

import type { Page } from '@playwright/test'
import { SAMPLES } from '../../src/screens/flows/samples'
import { expect, node, test } from './test'

async function play(page: Page) {
  await page.getByRole('button', { name: 'Play', exact: true }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Play' }).click()
}

test('each sample does its work at once, and the tour comes once', async ({ page, server }) => {
  const tour = page.getByRole('region', { name: 'Tour' })
  await page.goto('flows')
  await page.getByRole('button', { name: 'Open this sample' }).first().click()
  await expect(tour).toContainText('1 of 4')
  await play(page)
  await expect(node(page, 'add-tax')).toHaveAccessibleName('add-tax, succeeded, 3 steps')
  await expect(node(page, 'excel')).toHaveAccessibleName('excel, xlsx, succeeded')
  await node(page, 'excel').click()
  const download = page.waitForEvent('download')
  await page.getByRole('button', { name: 'Download' }).click()
  expect((await download).suggestedFilename()).toBe('orders.xlsx')
  await expect(tour).toContainText('2 of 4')
  await expect(page.getByText('orders over 100')).toBeVisible()
  for (const name of ['Next', 'Next', 'Done']) await tour.getByRole('button', { name }).press('Enter')
  await expect(tour).toBeHidden()

  await server.command(['flow', 'delete', 'large-orders'])
  await page.goto('flows')
  await page.getByRole('button', { name: 'Open this sample' }).nth(1).click()
  await play(page)
  await page.getByRole('radio', { name: 'Yes' }).check()
  await page.getByRole('button', { name: 'Send the answer' }).click()
  await expect(node(page, 'accept')).toHaveAccessibleName('accept, succeeded')
  await node(page, 'accept').click()
  await expect(page.getByText('We refund 240 to Ada Bauer.')).toBeVisible()
  await expect(tour).toBeHidden()

  await server.command(['flow', 'apply', '-', '--publish', '--start'], { input: SAMPLES[2].document })
  const ask = (data: object) => page.request.post(`${server.url}/hook/shipping-price`, { data })
  expect(await (await ask({ kilograms: 2.5, express: true })).json()).toEqual({ price: 16, currency: 'EUR' })
  expect((await ask({ kilograms: 31 })).status()).toBe(422)
})
