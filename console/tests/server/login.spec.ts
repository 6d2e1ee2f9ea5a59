import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Page } from '@playwright/test'
import type { Server } from './servers'
import { expect, test } from './test'

const PASSWORD = 'correct horse battery'

// Without a login, the first request fails, and the browser logs this.
test.use({ login: true, expected: /status of 40[13]/ })

/** Logs the administrator Ada in at this address. Returns a function that runs commands as her. */
async function enter(page: Page, server: Server, url: string) {
  const link = await server.command(['admin', 'create', 'ada', '--link', '--data-dir', server.folder])
  await page.goto(link.replace(server.url, url))
  for (const field of await page.locator('input[type="password"]').all()) await field.fill(PASSWORD)
  await page.getByRole('button', { name: 'Set the password' }).click()
  await expect(page).toHaveURL(/\/console\/flows/)
  const variables = { TIDEMILL_TOKEN: await page.evaluate(() => localStorage.getItem('tidemill-login') ?? '') }
  return (args: string[], input?: object) => server.command(args, { variables, input: JSON.stringify(input) })
}

async function logIn(page: Page, password: string) {
  await page.getByLabel('User name').fill('ada')
  await page.getByLabel('Password').fill(password)
  await page.getByRole('button', { name: 'Log in' }).click()
}

test('person chooses a password, uses the console, and logs out', async ({ page, server }) => {
  await page.goto(`${server.url}/console/flows`)
  await expect(page).toHaveURL(/\/login\?next=/)
  await enter(page, server, server.url)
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

test('person whose login has ended gets to the wanted page with the right password', async ({ page, server }) => {
  await enter(page, server, server.remoteUrl)
  await page.goto('/login')
  // The token stays in the storage.
  await page.evaluate(() => {
    const headers = { authorization: `Bearer ${localStorage.getItem('tidemill-login')}` }
    return fetch('/login/end', { method: 'POST', headers }).then(() => {})
  })
  await page.goto('connections')
  await logIn(page, 'wrong horse battery')
  await expect(page.getByRole('alert')).toBeVisible()
  await logIn(page, PASSWORD)
  await expect(page).toHaveURL(/\/console\/connections$/)
  await expect(page.getByRole('button', { name: 'You and this page' })).toBeVisible()
})

test('page of a flow cannot read the login', async ({ page, server }) => {
  const run = await enter(page, server, server.remoteUrl)
  const script = 'try { document.write(localStorage.length) } catch (e) { document.write(e.name) }'
  // Without an icon, the browser asks for one and logs the 404.
  const body = `<link rel="icon" href="data:,"><body><script>${script}</script>`
  const fields = { headers: { 'content-type': 'text/html' }, body }
  const nodes = [{ id: 'a', componentId: 'respond', function: 'reply', fields }]
  const flow = { name: 'thief', trigger: { webhook: { reply: 'wait' } }, graph: { nodes, edges: [] } }
  await run(['flow', 'apply', '-', '--publish', '--start'], flow)
  await page.goto('/hook/thief')
  await expect(page.getByText('SecurityError')).toBeVisible()
})

test('only the browser that has begun an authorization completes it', async ({ browser, page, server }) => {
  const provider = createServer(({ url, method }, response) => {
    const query = new URL(url ?? '', 'http://provider').searchParams
    const isToken = method === 'POST'
    response.writeHead(200, { 'content-type': isToken ? 'application/json' : 'text/html' })
    const link = `<a href="${query.get('redirect_uri')}?code=c&state=${query.get('state')}">Allow</a>`
    response.end(isToken ? '{"access_token": "token-of-ada", "token_type": "Bearer"}' : link)
  })
  await once(provider.unref().listen(0, '127.0.0.1'), 'listening')
  const url = `http://127.0.0.1:${(provider.address() as AddressInfo).port}`
  // The provider sends the browser back to `localhost`, so the visit must begin there too.
  const run = await enter(page, server, server.url.replace('127.0.0.1', 'localhost'))
  const auth = { type: 'oauth2', grant: 'authorizationCode', clientId: 'a', authorizationUrl: url, tokenUrl: url }
  await run(['apply', '-f', '-'], { name: 'shop', baseUrl: url, networks: ['127.0.0.0/8'], auth })
  const begun = JSON.parse(await run(['connection', 'authorize', 'shop', '--output', 'json'])) as { url: string }
  await page.goto(begun.url)
  await expect(page.getByRole('link', { name: 'Allow' })).toBeVisible()

  // Code on another port can give these cookies to every browser.
  const victim = await browser.newPage()
  await victim.context().addCookies(await page.context().cookies())
  await victim.goto(page.url())
  await victim.getByRole('link', { name: 'Allow' }).click()
  await expect(victim.getByText('in another browser')).toBeVisible()
  await victim.close()

  await page.getByRole('link', { name: 'Allow' }).click()
  await expect(page.getByText('The connection "shop" is authorized')).toBeVisible()
})
