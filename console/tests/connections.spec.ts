// Connections, and people with their roles and tokens.

import { expect, test } from './page'

test('stored secret stays hidden until somebody replaces it', async ({ page }) => {
  await page.goto('connections/CRM%20production')
  const token = page.getByRole('textbox', { name: 'Token' })
  await expect(token).toBeDisabled()
  await expect(token).toHaveValue(/^•+$/)
  await page.getByRole('button', { name: 'Replace' }).click()
  await page.getByLabel('Token', { exact: true }).last().fill('hunter2')
  await expect(page.getByText('authorization: Bearer ••••••')).toBeVisible()
  await page.getByRole('button', { name: 'Save', exact: true }).click()
  await expect(token).toBeDisabled()
  expect(await page.content()).not.toContain('hunter2')
})

test('another address needs the secret again', async ({ page }) => {
  await page.goto('connections/CRM%20production')
  await page.getByLabel('Base address').fill('https://other.example')
  await expect(page.getByText('Give it again: it is now sent in another way, or to another address.')).toBeVisible()
})

test('what was typed stays while somebody looks at another connection', async ({ page }) => {
  await page.goto('connections/Mail')
  await page.getByLabel('Its name').fill('X-Other')
  await page.getByRole('link', { name: 'Shop' }).click()
  await expect(page.getByText('Has valid tokens')).toBeVisible()
  await expect(page.getByText('not saved')).toBeVisible()
  await page.getByRole('link', { name: 'Mail' }).click()
  await expect(page.getByLabel('Its name')).toHaveValue('X-Other')
  await page.getByRole('button', { name: 'Undo' }).click()
  await expect(page.getByLabel('Its name')).toHaveValue('X-Api-Key')
})

test('connection is created, and its mistakes stand at their fields', async ({ page }) => {
  await page.goto('connections')
  await page.getByRole('link', { name: 'New connection' }).click()
  await page.getByLabel('Name', { exact: true }).fill('Billing')
  await page.getByRole('button', { name: 'Create' }).click()
  await expect(page.getByLabel('Base address')).toHaveAttribute('aria-invalid', 'true')
  await page.getByLabel('Base address').fill('https://billing.example')
  await page.getByRole('radio', { name: 'None' }).check()
  await page.getByRole('button', { name: 'Create' }).click()
  await expect(page).toHaveURL(/connections\/Billing$/)
  await expect(page.getByRole('row', { name: /Billing/ })).toContainText('billing.example')
})

test('test says which part of a request has failed', async ({ page }) => {
  await page.goto('connections/Warehouse')
  await page.getByRole('button', { name: 'Test', exact: true }).click()
  await expect(page.getByText('The server does not accept the secret: the server answered 401')).toBeVisible()
  await page.getByRole('button', { name: 'Authorize' }).click()
  await expect(page.getByText('Has valid tokens')).toBeVisible()
})

test('connection in use cannot be removed, but revoked', async ({ page }) => {
  await page.goto('connections/Shop')
  await expect(page.getByRole('link', { name: 'orders-to-crm' })).toBeVisible()
  await page.getByRole('button', { name: 'Revoke or remove' }).click()
  await expect(page.getByRole('button', { name: 'Remove… (in use)' })).toBeDisabled()
  await page.getByRole('button', { name: /^Revoke:/ }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Revoke' }).click()
  await expect(page.getByText('Disabled: steps that use it fail.')).toBeVisible()
  await expect(page.getByRole('row', { name: /Shop/ })).toContainText('revoked')
})

test('user gets a role and a link', async ({ page }) => {
  await page.goto('access/users/cem')
  await page.getByRole('checkbox', { name: /^auditor/ }).check()
  await page.getByRole('button', { name: 'Save' }).click()
  await expect(page.getByRole('row', { name: /^cem/ })).toContainText('auditor')
  await page.getByRole('button', { name: 'Link to choose a password' }).click()
  await expect(page.getByText('/login/invitation?token=')).toBeVisible()
})

test('user from single sign-on gets a role only with the id at the provider', async ({ page }) => {
  await page.goto('access/users/ben')
  await page.getByRole('checkbox', { name: /^auditor/ }).check()
  await page.getByRole('button', { name: 'Save' }).click()
  await expect(page.getByLabel('Id at the provider')).toHaveAttribute('aria-invalid', 'true')
  await page.getByLabel('Id at the provider').fill('17')
  await page.getByRole('button', { name: 'Save' }).click()
  await expect(page.getByRole('row', { name: /^ben/ })).toContainText('auditor')
})

test('token is shown once', async ({ page }) => {
  await page.goto('access/tokens')
  await page.getByRole('link', { name: 'New token' }).click()
  await page.getByLabel('Name', { exact: true }).fill('orders')
  await page.getByLabel('Account').selectOption('crm-workers')
  await page.getByRole('button', { name: 'Create' }).click()
  await expect(page.getByText('Store the token now.')).toBeVisible()
  await page.getByRole('link', { name: 'orders' }).click()
  await expect(page.getByRole('complementary', { name: 'orders' }).getByText('…9fKw')).toBeVisible()
  expect(await page.content()).not.toContain('tdmu_')
})

test('connection of a database shows its pause, and keeps its settings when it is saved', async ({ page }) => {
  await page.goto('connections/Stock')
  await expect(page.getByText('Paused until')).toBeVisible()
  await page.getByLabel('Open sockets at most').fill('9')
  await page.getByRole('button', { name: 'Save', exact: true }).click()
  await expect(page.getByRole('button', { name: 'Save', exact: true })).toBeDisabled()
  await expect(page.getByLabel('Idempotency table')).not.toHaveValue('')
  await expect(page.getByText('What a request looks like')).toBeHidden()
})
