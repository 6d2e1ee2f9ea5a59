import { createRouterTransport } from '@connectrpc/connect'
import { afterEach, expect, it, vi } from 'vitest'
import { AccessService } from './generated/tidemill/v1/access_pb'

const ADA = { principal: 'user:ada', tenant: 'sales' }

afterEach(() => {
  vi.unstubAllGlobals()
  vi.resetModules()
})

it.each([
  [ADA, false],
  [{ ...ADA, principal: 'user:ben' }, true],
  [{ ...ADA, tenant: 'support' }, true],
])('page keeps its content only for the same account: %j', async (next, isOther) => {
  const reload = vi.fn()
  vi.stubGlobal('location', Object.assign(new URL('http://console.test/console/'), { reload }))
  const [{ useTransport }, { session }] = [await import('./client'), await import('./session.svelte')]
  let me = ADA
  useTransport(createRouterTransport((router) => router.service(AccessService, { whoAmI: () => me })))
  await session.begin()
  session.end()
  me = next
  await session.check()
  expect([reload.mock.calls.length > 0, session.ended]).toEqual([isOther, isOther])
  expect(session).toMatchObject(ADA)
})
