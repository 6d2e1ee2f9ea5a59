import { expect, test } from './page'

test('keys lead to the places', async ({ page }) => {
  await page.goto('flows')
  await expect(page.getByRole('heading', { name: 'Flows' })).toBeVisible()
  await page.keyboard.press('g')
  await page.keyboard.press('w')
  await expect(page).toHaveURL(/\/workers$/)
  await page.goBack()
  await expect(page.getByRole('link', { name: 'Flows', exact: true })).toHaveAttribute('aria-current', 'page')
})

test('letters do nothing while somebody types', async ({ page }) => {
  await page.goto('flows')
  await expect(page.getByText('orders-to-crm')).toBeVisible()
  await page.keyboard.press('/')
  await page.keyboard.type('gw')
  await expect(page).toHaveURL(/\/flows\?q=gw$/)
  await expect(page.getByText('No flow matches “gw”.')).toBeVisible()
})

test('a flow is found and opened by keyboard', async ({ page }) => {
  await page.goto('workers')
  await expect(page.getByText('crm.upsert')).toBeVisible()
  await page.keyboard.press('Control+k')
  await page.keyboard.type('lead')
  await expect(page.getByRole('option', { name: /lead-intake/, selected: true })).toBeVisible()
  await page.keyboard.press('Enter')
  await expect(page).toHaveURL(/\/flows\/lead-intake/)
})

test('an execution is found by its id and opened', async ({ page }) => {
  await page.goto('workers')
  await expect(page.getByText('crm.upsert')).toBeVisible()
  await page.keyboard.press('Control+k')
  await page.keyboard.type('exe_01kdp3xv7g0010s2m4q6f2k9qd')
  await page.getByRole('option', { name: 'Open this execution' }).click()
  await expect(page).toHaveURL(/\/executions\/exe_01kdp3xv7g0010s2m4q6f2k9qd/)
})

test('arrow keys move through a list, and Enter opens', async ({ page }) => {
  await page.goto('flows')
  await expect(page.getByText('orders-to-crm')).toBeVisible()
  for (const key of ['ArrowDown', 'ArrowDown', 'ArrowUp', 'ArrowDown', 'Enter']) await page.keyboard.press(key)
  await expect(page).toHaveURL(/\/flows\/lead-intake/)
})

test('dialog closes with Escape and gives the focus back', async ({ page }) => {
  await page.goto('flows')
  const button = page.getByRole('button', { name: 'New flow' })
  await button.click()
  await expect(page.getByRole('dialog')).toBeVisible()
  await page.keyboard.press('Escape')
  await expect(page.getByRole('dialog')).toBeHidden()
  await expect(button).toBeFocused()
})

test('page behind a dialog ignores keys', async ({ page }) => {
  await page.goto('flows')
  await page.getByRole('button', { name: 'New flow' }).click()
  await page.getByRole('button', { name: 'Cancel' }).focus()
  await page.keyboard.press('g')
  await page.keyboard.press('w')
  await expect(page.getByRole('dialog')).toBeVisible()
  await expect(page).toHaveURL(/\/flows$/)
})

test('newcomer opens a sample', async ({ page }) => {
  await page.goto('flows?first')
  await page.getByRole('button', { name: 'Open this sample' }).first().click()
  await expect(page).toHaveURL(/\/flows\/large-orders/)
  await expect(page.getByRole('heading', { name: 'large-orders' })).toBeVisible()
})

test('server’s problem stands at its field', async ({ page }) => {
  await page.goto('flows')
  await page.getByRole('button', { name: 'New flow' }).click()
  await page.getByText('From YAML or JSON').click()
  await page.getByLabel('Document').fill('graph: {nodes: [{id: a, componentId: log, function: write}]}')
  await page.getByRole('button', { name: 'Create' }).click()
  await expect(page.getByText('a flow needs a name')).toBeVisible()
  await expect(page.getByLabel('Name', { exact: true })).toHaveAttribute('aria-invalid', 'true')
})

test('address is copied without a secure connection', async ({ page }) => {
  await page.goto('flows/lead-intake/settings')
  expect(await page.evaluate(() => isSecureContext)).toBe(false)
  await page.getByRole('button', { name: 'Copy the address' }).click()
  const description = page.getByLabel('Description').first()
  await description.focus()
  await page.keyboard.press('Control+v')
  await expect(description).toHaveValue(/\/hook\/lead-intake/)
})

test('chosen theme stays after a reload', async ({ page }) => {
  await page.goto('flows')
  await page.getByRole('button', { name: 'You and this page' }).click()
  await page.getByRole('button', { name: 'Dark' }).click()
  await page.reload()
  await expect(page.locator('html')).toHaveAttribute('data-theme', 'dark')
  await expect(page.locator('body')).toHaveCSS('background-color', 'rgb(14, 23, 28)')
})

test('journal is verified in the browser', async ({ page }) => {
  await page.goto('journal?partition=1')
  await page.getByRole('button', { name: 'Verify' }).click()
  await expect(page.getByText(/records, from \d+ on, are whole/)).toBeVisible()
})

test('server without connectors does not offer the sample that needs one', async ({ page }) => {
  await page.goto('flows?first&demo')
  await expect(page.getByText('Ask a person for approval')).toBeVisible()
  await expect(page.getByText('Turn a list into a spreadsheet')).toBeHidden()
})

test('changes begin at the chosen day', async ({ page }) => {
  await page.goto('changes')
  await expect(page.getByText('published version 7').first()).toBeVisible()
  await page.getByLabel('Up to the day').fill('2001-01-01')
  await expect(page.getByText('No change is recorded up to this day')).toBeVisible()
  await page.getByLabel('Up to the day').fill('2999-01-01')
  await expect(page.getByText('published version 7').first()).toBeVisible()
})

test('list of flows counts them, and shows only those with failures on request', async ({ page }) => {
  await page.goto('flows')
  await expect(page.getByText('7 flows')).toBeVisible()
  const failures = page.getByRole('link', { name: /\d failed/ })
  await expect(failures.first()).toBeVisible()
  const failing = await failures.count()
  expect(failing).toBeLessThan(7)
  await page.getByRole('button', { name: 'With failures' }).click()
  await expect(page.getByText(new RegExp(`^${failing} flows?$`))).toBeVisible()
  await expect(page.locator('tbody tr')).toHaveCount(failing)
  await expect(failures).toHaveCount(failing)
})
