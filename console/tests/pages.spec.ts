import { WINDOWS, expect, findings, misfits, test } from './page'

const FAILED = 'flows/orders-to-crm?execution=exe_01kdp3xv7g0010s2m4q6f2k9qd'

/** Each page with a text that is there when it is complete. */
const PAGES = {
  flows: 'orders-to-crm',
  'flows?first': 'Open this sample',
  'flows/signup/code?code': 'def workflow',
  'flows?q=nothing': 'Show all',
  'flows/orders-to-crm': 'warehouse.reserve',
  [FAILED]: 'Jonas Abel',
  [`${FAILED}&view=edit&node=price`]: '514.62',
  [`${FAILED}&view=edit&edge=edge%20price%20greet`]: 'Condition',
  'flows/orders-to-crm/document': 'transform',
  'flows/orders-to-crm/executions': 'INVALID_CONTACT',
  'flows/orders-to-crm/versions?version=7': 'Changes since 6',
  'flows/lead-intake/settings': '/hook/lead-intake',
  executions: 'Why they failed',
  'executions/exe_01kdp3xv7g0010s2m4q6f2k9qd': 'Jonas Abel',
  'executions?q=lead%201': 'in the label',
  'executions?q=nothing': 'Last 24 hours',
  connections: 'needs authorization',
  'connections/Shop': 'What a request looks like',
  'connections?new=1': 'Flows use this name',
  access: 'Ada Bauer',
  'access/users/cem': 'Locked out',
  'access/roles/releaser': 'webhooks',
  'access/tokens?new=1': 'By which you find it again',
  'access/tokens/crm-1': 'Last used',
  schedules: 'Daily at 02:30',
  'schedules?flow=flw_invoice-sync': 'Last 24 hours',
  workers: 'erp.listPaid',
  'workers?show=workers': 'crm-2',
  environments: 'An environment, such as staging',
  'environments/agents': 'An agent sends the requests',
  changes: 'published version 7',
  journal: 'flow.published',
  cluster: 'node 3 does not answer',
  'errors/TM0107': 'Otherwise steps would wait unnoticed',
  about: 'Svelte Flow',
  nowhere: 'There is no such page',
}

for (const colorScheme of ['light', 'dark'] as const) {
  test.describe(colorScheme, () => {
    test.use({ colorScheme })
    for (const [address, text] of Object.entries(PAGES)) {
      test(`${address} is accessible, and fits each window`, async ({ page }) => {
        await page.goto(address)
        // A closed menu may have the same text.
        await expect(page.getByText(text).filter({ visible: true }).first()).toBeVisible()
        expect(await findings(page)).toBe('')
        // Light has all windows. Dark differs only in its colours, so it has the narrowest.
        for (const size of colorScheme === 'light' ? WINDOWS : WINDOWS.slice(-1)) {
          await page.setViewportSize(size)
          await expect.poll(() => misfits(page), `at ${size.width} px`).toBe('')
        }
        expect(await findings(page), 'in the narrowest window').toBe('')
      })
    }
  })
}
