import { expect, test } from 'vitest'
import { hasOpenWebhook } from './open-webhook'

test.each([{}, { trigger: { webhook: { reply: 'wait' } } }, { trigger: { tool: true, webhook: {} } }])(
  'anybody can start the flow %j',
  (document) => expect(hasOpenWebhook(document)).toBe(true),
)

test.each([
  { trigger: { webhook: false } },
  { trigger: { webhook: { authentication: 'token' } } },
  { trigger: { webhook: { signature: { scheme: 'standardWebhooks' } } } },
  { trigger: { schedule: { cron: '0 * * * *' } } },
  { trigger: { tool: true } },
  { cron: '0 * * * *' },
  { flowSettings: { webhooks: { requireWebhookAuth: true } } },
  { flowSettings: { webhooks: { hmacAuthSecret: '5f' } } },
])('flow %j has no open webhook', (document) => expect(hasOpenWebhook(document)).toBe(false))
