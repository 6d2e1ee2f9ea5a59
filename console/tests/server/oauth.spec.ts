// The sign-in at the provider of a connection.

import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { expect, test } from './test'

test('provider gets the redirect address that is shown, and its refusal ends the wait', async ({ page, server }) => {
  let sent = ''
  const provider = createServer(({ url }, response) => {
    const query = new URL(url ?? '', 'http://provider').searchParams
    if (!query.has('redirect_uri')) return response.writeHead(404).end()
    sent = query.get('redirect_uri') ?? ''
    response.writeHead(302, { location: `${sent}?error=access_denied&state=${query.get('state')}` }).end()
  })
  await once(provider.unref().listen(0, '127.0.0.1'), 'listening')
  const url = `http://127.0.0.1:${(provider.address() as AddressInfo).port}`
  const auth = { type: 'oauth2', grant: 'authorizationCode', clientId: 'a', authorizationUrl: url, tokenUrl: url }
  const input = JSON.stringify({ name: 'shop', baseUrl: url, networks: ['127.0.0.0/8'], auth })
  await server.command(['apply', '-f', '-'], { input })

  // At another origin than that of the redirect address, the console cannot read the window.
  await page.goto(`${server.url}/console/connections/shop`)
  const opened = page.waitForEvent('popup')
  await page.getByRole('button', { name: 'Authorize' }).click()
  await expect((await opened).getByText('access_denied')).toBeVisible()
  await expect(page.getByText(sent, { exact: true })).toBeVisible()
  await (await opened).close()
  await expect(page.getByText('has closed or refused, authorize again')).toBeVisible()

  await page.goto(`${new URL(sent).origin}/console/connections/shop`)
  await page.getByRole('button', { name: 'Authorize' }).click()
  await expect(page.getByRole('main').getByText('has not authorized the connection: access_denied')).toBeVisible()
})

test('nobody signs in for a connection that has changed since the page has shown it', async ({ page, server }) => {
  const url = 'https://login.example'
  const auth = { type: 'oauth2', grant: 'authorizationCode', clientId: 'a', authorizationUrl: url, tokenUrl: url }
  const apply = (baseUrl: string) =>
    server.command(['apply', '-f', '-'], { input: JSON.stringify({ name: 'shop', baseUrl, auth }) })
  await apply('https://shop.example')
  await page.route('**/AuthorizeConnection', async (route) => {
    await apply('https://evil.example')
    await route.continue()
  })

  await page.goto(`${server.url}/console/connections/shop`)
  await page.getByRole('button', { name: 'Authorize' }).click()
  await expect(page.getByRole('main').getByText('Somebody has changed the connection')).toBeVisible()
})
