// Flows that call, repeat and wait. Their recorded executions stand still, so no test depends on the time.

import type { Page } from '@playwright/test'
import { expect, findings, node, test } from './page'

const id = (name: string) => `exe_${name.padStart(26, '0')}`
const graph = (flow: string, execution: string) => `flows/${flow}?calls&execution=${id(execution)}`

/** Opens the draft as YAML, and returns its editor. */
async function yaml(page: Page) {
  await page.getByRole('link', { name: 'Document' }).click()
  return page.getByRole('textbox', { name: 'The draft as YAML' })
}

async function add(page: Page, name: string) {
  await page.getByRole('button', { name: 'Add node' }).click()
  await page.getByRole('option', { name }).click()
}

test('loop shows its progress, and a call leads to its execution and back', async ({ page }) => {
  await page.goto(graph('sync-customers', 'running'))
  await expect(node(page, 'sync')).toHaveAccessibleName(
    'sync, calls sync-customer for each item, running, 42 of 120 calls ended, 1 failed',
  )
  await node(page, 'fetch').click()
  await page.getByRole('link', { name: 'exe_fetched' }).click()
  await page.getByRole('region', { name: 'Execution', exact: true }).getByRole('link', { name: 'exe_running' }).click()
  await expect(page).toHaveURL(new RegExp(`executions/${id('running')}\\?step=0`))
  await expect(page.getByRole('region', { name: 'Calls' })).toContainText('exe_fetched')
})

test('failed item leads to its execution', async ({ page }) => {
  await page.goto(graph('sync-customers', 'failing'))
  const items = page.getByRole('region', { name: 'Calls' }).getByRole('listitem')
  await expect(items).toHaveText([/Item 3\s*push: HTTP_500\s*exe_called3/, /Item 9\s*SUBFLOW_REJECTED/])
  await items.getByRole('link').click()
  await expect(page.getByText('crm.example answered 500')).toBeVisible()
})

test('loop is added by mouse', async ({ page }) => {
  await page.goto('flows/sync-customer?calls&view=edit')
  await add(page, 'subflow.run')
  await page.getByLabel('Flow to call').selectOption('refund')
  await page.getByRole('radio', { name: 'For each item' }).check()
  await page.getByLabel('Items in a call').fill('50')
  await page.getByLabel('Calls that may fail').fill('5%')
  await page.getByLabel('Wait until the called flow has ended').uncheck()
  await expect(node(page, 'subflow')).toHaveAccessibleName(/^subflow, calls refund for each item/)
  await expect(await yaml(page)).toContainText(
    /flow: refund,?\s*each: "\{% items %\}",?\s*batch: 50,?\s*maxFailures: "?5%"?,?\s*wait: false/,
  )
})

test('form of a waiting step is answered', async ({ page }) => {
  await page.goto(graph('refund', 'askedme'))
  await expect(node(page, 'approve')).toHaveAccessibleName('approve, waits for an answer')
  const answer = page.getByRole('region', { name: 'Answer' })
  await expect(answer).toContainText(/role accounting\s+may answer, until \w/)
  await answer.getByRole('button', { name: 'Send the answer' }).click()
  await expect(answer.getByText('Choose yes or no.')).toBeVisible()
  await answer.getByRole('radio', { name: 'No' }).check()
  await answer.getByLabel('reason').fill('Too late')
  await page.keyboard.press('Control+Enter')
  await expect(answer).toContainText('Answered by user:ada')
  await expect(answer).toContainText(/approved.*false.*reason.*Too late/s)
  await expect(node(page, 'approve')).toHaveAccessibleName('approve, succeeded')
  await expect(page.getByRole('dialog', { name: 'Play' })).toBeHidden()
})

test('person without the role gets no form', async ({ page }) => {
  await page.goto(`executions/${id('askedhr')}?calls`)
  await expect(page.getByText('You may not answer')).toBeVisible()
  await expect(page.getByRole('button', { name: 'Send the answer' })).toBeHidden()
})

test('wait is added by mouse, and a renamed field keeps its place', async ({ page }) => {
  await page.goto('flows/sync-customer?calls&view=edit')
  await add(page, 'wait.message')
  await page.getByRole('button', { name: 'Add a field' }).click()
  await page.getByLabel('field2 is optional').check()
  await page.getByLabel('Name of field 1').fill('pay')
  await page.getByLabel('Roles that may answer').fill('accounting')
  await page.getByLabel('Wait at most').fill('3d')
  await expect(page.getByRole('button', { name: 'Remove the role accounting' })).toBeVisible()
  await expect(await yaml(page)).toContainText(
    /pay: boolean,?\s*field2:[\s{]*type: string,?\s*optional: true.*role: accounting.*within: 3d/s,
  )
})

test('node still waits when the last key of its `waitFor` is removed', async ({ page }) => {
  await page.goto('flows/sync-customer?calls&view=edit&node=push')
  await page.getByLabel('Wait for an answer').check()
  await page.getByRole('radio', { name: 'Any JSON' }).check()
  await expect(await yaml(page)).toContainText('waitFor: {}')
})

test('flow with an input is played with its form', async ({ page }) => {
  await page.goto(graph('refund', 'askedme'))
  await page.getByRole('button', { name: 'Play', exact: true }).click()
  const dialog = page.getByRole('dialog', { name: 'Play' })
  await expect(dialog.getByLabel('order')).toHaveValue('48213')
  await dialog.getByLabel('amount').fill('much')
  await dialog.getByRole('button', { name: 'Play' }).click()
  await expect(dialog.getByText('Enter a number')).toBeVisible()
  await dialog.getByLabel('amount').fill('77.25')
  await dialog.getByRole('button', { name: 'Play' }).click()
  await expect(page.getByText('started by hand')).toBeVisible()
  await node(page, 'approve').click()
  await expect(page.getByRole('complementary', { name: 'approve' })).toContainText(/48213.*77\.25.*north/s)
})

test('closed webhook has no address, and opens again as it was', async ({ page }) => {
  await page.goto('flows/sync-customer/settings?calls')
  const accept = page.getByLabel('Accept webhook requests')
  await expect(accept).not.toBeChecked()
  await page.getByRole('button', { name: 'No schedule' }).click()
  await expect(page.getByText('Its webhook is closed.')).toBeVisible()
  await expect(page.getByText('/hook/')).toHaveCount(0)
  await page.keyboard.press('Escape')
  await accept.check()
  await expect(page.getByText('/hook/sync-customer')).toBeVisible()
  await page.getByLabel('Who may send').selectOption('token')
  await accept.uncheck()
  await accept.check()
  await expect(page.getByLabel('Who may send')).toHaveValue('token')
  await accept.uncheck()
  await expect(await yaml(page)).toContainText('webhook: false')
})

test('short `concurrency` keeps its number when it gets a key', async ({ page }) => {
  await page.goto('flows/sync-customer/settings?calls')
  await page.getByLabel('Key', { exact: true }).fill('{% id %}')
  await page.getByLabel('If a new one cannot run at once').selectOption('queueOne')
  await expect(await yaml(page)).toContainText(/max: 5,?\s*key: "\{% id %\}",?\s*overlap: queueOne/)
})

test('transform sends a message for each item', async ({ page }) => {
  await page.goto('flows/lead-intake?view=edit&node=check')
  await page.getByLabel('Send a message for each item').check()
  await expect(await yaml(page)).toContainText('items: true')
})

test('execution that waits for its turn leads to the one before it', async ({ page }) => {
  await page.goto(graph('sync-customer', 'waiting'))
  await page.getByText('This execution waits for its turn').getByRole('link', { name: 'exe_pushing' }).click()
  await expect(page).toHaveURL(new RegExp(`executions/${id('pushing')}`))
})

/** Each page with a text that is there when it is complete. */
const PAGES = {
  [graph('sync-customers', 'failing')]: 'push: HTTP_500',
  [graph('refund', 'askedme')]: 'Shall we pay?',
  [graph('sync-customer', 'called3')]: 'crm.example answered 500',
  [`executions/${id('waiting')}?calls`]: 'exe_pushing',
  'flows/sync-customers?calls&view=edit&node=sync': 'Calls that may fail',
  'flows/refund?calls&view=edit&node=approve': 'Roles that may answer',
  'flows/refund/settings?calls': 'Add a field',
  'flows/sync-customer/settings?calls': 'For each key',
}

for (const [address, text] of Object.entries(PAGES)) {
  test(`${address} is accessible in light and dark`, async ({ page }) => {
    await page.goto(address)
    await expect(page.getByText(text).filter({ visible: true }).first()).toBeVisible()
    expect(await findings(page)).toBe('')
    await page.emulateMedia({ colorScheme: 'dark' })
    expect(await findings(page, ['color-contrast'])).toBe('')
  })
}

test('step names its signal, and its node keeps the signal and the key', async ({ page }) => {
  await page.goto(`executions/${id('payment')}?calls`)
  await expect(page.getByText('The step waits for the signal paid')).toBeVisible()
  await page.goto('flows/payment?calls&view=edit&node=paid')
  await page.getByLabel('Wait at most').fill('3d')
  await expect(page.getByLabel('Roles that may answer')).toBeHidden()
  await expect(await yaml(page)).toContainText(/key: .\{% order %\}.*signal: paid.*within: 3d/s)
})
