// The list of executions, and one of them beside it. The recorded execution has a dead step, 18, of the node `push`.

import type { Page } from '@playwright/test'
import { expect, test } from './page'

const FAILED = 'exe_01kdp3xv7g0010s2m4q6f2k9qd'

/** Returns the rows of the list without its head. */
function rows(page: Page) {
  return page.getByRole('table', { name: 'Executions' }).locator('tbody tr')
}

test('failed execution shows first what is wrong, and its step with the input beside the output', async ({ page }) => {
  await page.goto(`executions/${FAILED}`)
  const detail = page.getByRole('region', { name: 'Execution' })
  await expect(detail.getByText('failed, 1 of 23 steps is dead')).toBeVisible()
  await expect(detail.getByText('crm.example answered 422')).toBeVisible()
  const [input, output] = [detail.getByText('Jonas Abel'), detail.getByText('None: it did not succeed.')]
  const [left, right] = [await input.boundingBox(), await output.boundingBox()]
  expect(right?.x).toBeGreaterThan((left?.x ?? 0) + (left?.width ?? 0))
})

test('dead step runs again, and the row follows', async ({ page }) => {
  await page.goto(`executions/${FAILED}?state=failed`)
  await page.getByRole('button', { name: 'Run 1 dead step again' }).click()
  await expect(page.getByRole('region', { name: 'Execution' }).getByText('succeeded', { exact: true })).toBeVisible()
})

test('cause filters the list and runs all of its executions again', async ({ page }) => {
  await page.goto('executions')
  const cause = page.getByRole('button', { name: /push INVALID_CONTACT/ }).first()
  const count = Number(await cause.locator('b').textContent())
  await cause.click()
  await expect(page).toHaveURL(/cause=orders-to-crm%2Fpush%2FINVALID_CONTACT/)
  await expect(rows(page)).toHaveCount(count)
  await page.getByRole('button', { name: `Run all ${count} again` }).click()
  await page
    .getByRole('dialog')
    .getByRole('button', { name: `Run up to ${count} executions again` })
    .click()
  await expect(page.getByText(`${count} executions run again`, { exact: true }).first()).toBeVisible()
  await expect(page.getByText(/^No .*execution matches/)).toBeVisible()
})

test('arrow keys move, the details follow, and Back leads to the list', async ({ page }) => {
  await page.goto('executions?state=failed')
  await expect(rows(page).first()).toBeVisible()
  for (const key of ['ArrowDown', 'ArrowDown', 'ArrowDown']) await page.keyboard.press(key)
  await expect(rows(page).nth(2)).toHaveAttribute('aria-current', 'true')
  await expect(page.getByRole('region', { name: 'Execution' }).getByText(/is dead/)).toBeVisible()
  await page.goBack()
  await expect(page).toHaveURL(/\/executions\?state=failed$/)
  await expect(page.getByRole('region', { name: 'Execution' })).toBeHidden()
})

test('time is chosen by dragging over the tide, and stays in the address', async ({ page }) => {
  await page.goto('executions')
  const tide = page.getByRole('img', { name: /executions succeeded/ })
  const box = await tide.boundingBox()
  if (!box) throw new Error('there is no tide')
  await page.mouse.move(box.x + box.width / 2, box.y + 20)
  await page.mouse.down()
  await page.mouse.move(box.x + box.width / 2 + 60, box.y + 20)
  await page.mouse.up()
  await expect(page).toHaveURL(/from=20.*Z&to=20.*Z/)
  await page.reload()
  await expect(page.getByRole('button', { name: /^Time: \d\d:\d\d – \d\d:\d\d/ })).toBeVisible()
})

test('time is chosen by keyboard', async ({ page }) => {
  await page.goto('executions')
  await page.getByRole('button', { name: 'Time: Last hour' }).press('Enter')
  await page
    .getByRole('button', { name: /failed$/ })
    .first()
    .press('Enter')
  await expect(page).toHaveURL(/from=20.*Z&to=20.*Z/)
  await expect(rows(page).first()).toBeVisible()
})

test('search takes a flow, a part of an id, an error and a request', async ({ page }) => {
  await page.goto('executions')
  const search = page.getByRole('searchbox', { name: 'Search executions' })
  for (const [text, meaning] of [
    ['returns', 'Executions of returns'],
    ['TIMEOUT', 'Failed with TIMEOUT'],
    ['6f2k9qd', 'With “6f2k9qd” in the id, the label or the error'],
  ]) {
    await search.fill(text)
    await expect(page.getByText(meaning)).toBeVisible()
    await expect(rows(page).first()).toBeVisible()
  }
  await expect(rows(page)).toHaveCount(1)
  await search.fill(FAILED)
  await expect(page).toHaveURL(new RegExp(`executions/${FAILED}$`))
})

test('new execution waits above the list until somebody wants to see it', async ({ page }) => {
  await page.goto(`executions/${FAILED}`)
  const first = await rows(page).first().getByRole('link').getAttribute('href')
  await page.getByRole('button', { name: 'Start anew with version 7' }).first().click()
  await page.getByRole('dialog').getByRole('button', { name: 'Start anew' }).click()
  await expect(page).not.toHaveURL(new RegExp(FAILED))
  const waiting = page.getByRole('button', { name: '1 new' })
  await expect(waiting).toBeVisible()
  expect(await rows(page).first().getByRole('link').getAttribute('href')).toBe(first)
  await waiting.click()
  await expect(rows(page).first()).toHaveAttribute('aria-current', 'true')
})
