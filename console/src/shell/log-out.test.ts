import { afterEach, beforeEach, expect, it, vi } from 'vitest'

const DRAFT = { text: 'name: private', base: '', revision: 1n, unfinished: [] }

/** Like the browser's storage, it has its keys as properties. */
function storage(): Record<string, string> {
  const items: Record<string, string> = Object.create({
    getItem: (key: string) => items[key] ?? null,
    setItem: (key: string, value: string) => (items[key] = value),
    removeItem: (key: string) => delete items[key],
  })
  return items
}

const assign = vi.fn()

beforeEach(() => {
  assign.mockClear()
  vi.stubGlobal('location', Object.assign(new URL('http://console.test/console/'), { assign }))
  vi.stubGlobal('localStorage', storage())
  vi.stubGlobal('sessionStorage', storage())
})

afterEach(() => vi.unstubAllGlobals())

async function logIn(principal: string) {
  const { session } = await import('../api/session.svelte')
  session.principal = principal
  return {
    session,
    ...(await import('../lib/ask.svelte')),
    ...(await import('../screens/flow/kept-drafts')),
    ...(await import('../screens/flow/used-messages')),
    ...(await import('./log-out')),
  }
}

it('log out removes the drafts and messages of this person', async () => {
  ;(await logIn('user:adam')).keep('flw_1', DRAFT)
  const { keep, keepMessage, logOut, asked } = await logIn('user:ada')
  keep('flw_1', DRAFT)
  keep('flw_2', DRAFT)
  keepMessage('flw_1', '{}')
  const done = logOut()
  asked.answer(true)
  await done
  expect(Object.keys(localStorage)).toEqual(['tidemill-draft user:adam flw_1'])
  expect([Object.keys(sessionStorage), assign.mock.calls]).toEqual([[], [['/login']]])
})

it('log out asks nothing without unsaved drafts', async () => {
  await (await logIn('user:ada')).logOut()
  expect(assign).toHaveBeenCalledWith('/login')
})

it('drafts stay when the person refuses, and when the login expires', async () => {
  const { keep, kept, logOut, asked, session } = await logIn('user:ada')
  keep('flw_1', DRAFT)
  const done = logOut()
  asked.answer(false)
  await done
  session.end()
  expect([kept('flw_1'), assign.mock.calls]).toEqual([DRAFT, []])
})

it('another account gets neither drafts nor messages', async () => {
  const { keep, keepMessage } = await logIn('user:ada')
  keep('flw_1', DRAFT)
  keepMessage('flw_1', '{}')
  const { kept, lastMessage } = await logIn('user:ben')
  expect([kept('flw_1'), lastMessage('flw_1')]).toEqual([undefined, ''])
})
