import { expect, test } from './test'

// Without a login, the first request fails, and the browser logs this.
test.use({ login: true, expected: /status of 401/ })

test('person chooses a password, uses the console, and logs out', async ({ page, server }) => {
  await page.goto(`${server.url}/console/flows`)
  await expect(page).toHaveURL(/\/login\?next=/)
  await page.goto(await server.command(['admin', 'create', 'ada', '--link', '--data-dir', server.folder]))
  for (const field of await page.locator('input[type="password"]').all()) await field.fill('correct horse battery')
  await page.getByRole('button', { name: 'Set the password' }).click()
  await expect(page).toHaveURL(/\/console\/flows/)
  // The browser would send a cookie to all other ports too.
  expect(await page.context().cookies()).toEqual([])
  // This page redirects to the login, whose script comes back with the stored token.
  await page.goto(new URL('/login/code', page.url()).href)
  await expect(page.getByLabel('Code from the command line')).toBeVisible()
  await page.goto(new URL('/console/flows', page.url()).href)
  await page.getByRole('button', { name: 'You and this page' }).click()
  await page.getByRole('link', { name: 'Log out…' }).click()
  await page.getByRole('button', { name: 'Log out' }).click()
  await expect(page.getByLabel('Password')).toBeVisible()
  await expect(page).toHaveURL(/\/login$/)
  await page.goto(`${server.url}/console/flows`)
  await expect(page).toHaveURL(/\/login\?next=/)
})
