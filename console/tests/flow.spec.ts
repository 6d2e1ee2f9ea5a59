// A flow's page: what ran, playing, editing, publishing. The recorded execution has a dead step, 18, of the node `push`.

import { WINDOWS, expect, findings, misfits, node, test } from './page'

const FAILED = 'flows/orders-to-crm?execution=exe_01kdp3xv7g0010s2m4q6f2k9qd'

test('failed execution shows first what it died of', async ({ page }) => {
  await page.goto(FAILED)
  await expect(node(page, 'push')).toHaveAccessibleName('push, dead, 5 steps, 1 dead')
  const panel = page.getByRole('complementary', { name: 'push' })
  await expect(panel.getByText('Dead, the error is final')).toBeVisible()
  await expect(panel.getByText('crm.example answered 422')).toBeVisible()
  await expect(panel.getByText('Jonas Abel')).toBeVisible()
})

test('dead step runs again from where it died', async ({ page }) => {
  await page.goto(FAILED)
  await page.getByRole('button', { name: 'Run again from here' }).click()
  await expect(node(page, 'push')).toHaveAccessibleName('push, succeeded, 5 steps')
  await expect(page.getByText('Succeeded ·')).toBeVisible()
})

test('flow is played, and its nodes follow', async ({ page }) => {
  await page.goto('flows/orders-to-crm')
  await expect(node(page, 'push')).toBeVisible()
  await page.keyboard.press('Control+Enter')
  await expect(page.getByRole('dialog').getByRole('textbox')).toBeVisible()
  await page.keyboard.press('Control+Enter')
  await expect(node(page, 'report')).toHaveAccessibleName('report, GET /reports, not reached')
  await expect(node(page, 'push')).toHaveAccessibleName(/^push, .*\d of \d done/)
  await expect(node(page, 'push')).toHaveAccessibleName('push, dead, 5 steps, 1 dead')
})

test('running execution is cancelled', async ({ page }) => {
  await page.goto('flows/orders-to-crm')
  await page.getByRole('button', { name: 'Play', exact: true }).click()
  await page.getByRole('dialog').getByRole('button', { name: 'Play' }).click()
  await page.getByRole('main').getByRole('button', { name: 'Cancel' }).and(page.locator('.first')).click()
  await expect(page.getByText('Cancelled ·')).toBeVisible()
})

test('earlier moment shows the steps as they were', async ({ page }) => {
  await page.goto(FAILED)
  const moment = page.getByRole('slider', { name: 'Moment that is shown' })
  await moment.focus()
  await page.keyboard.press('Home')
  await expect(node(page, 'split')).toHaveAccessibleName('split, not reached')
  await page.keyboard.press('End')
  await expect(node(page, 'split')).toHaveAccessibleName('split, succeeded')
})

test('arrow keys walk along the edges, and the panel follows', async ({ page }) => {
  await page.goto(FAILED)
  await node(page, 'push').focus()
  await page.keyboard.press('ArrowUp')
  await expect(node(page, 'price')).toBeFocused()
  await expect(page.getByRole('complementary', { name: 'price' })).toBeVisible()
  await page.keyboard.press('Escape')
  await expect(page.getByRole('complementary')).toBeHidden()
})

test('flow is built by keyboard alone', async ({ page }) => {
  await page.goto('flows/orders-to-crm?view=edit')
  await node(page, 'greet').focus()
  await page.keyboard.press('Enter')
  await page.keyboard.press('a')
  await page.getByRole('combobox', { name: 'Find a function' }).fill('log')
  await page.keyboard.press('Enter')
  await expect(node(page, 'log')).toBeFocused()
  await expect(page.getByRole('button', { name: 'Draft, 2 changes' })).toBeVisible()
  await page.keyboard.press('Delete')
  await expect(node(page, 'log')).toBeHidden()
  await page.keyboard.press('Control+z')
  await expect(node(page, 'log')).toBeVisible()
})

test('text and picture are one draft, and comments stay', async ({ page }) => {
  await page.goto('flows/orders-to-crm/document')
  const text = page.getByRole('textbox', { name: 'The draft as YAML' })
  await text.click()
  await page.keyboard.press('Control+Home')
  await page.keyboard.type('# Ask Ada first.\n')
  await page.getByRole('link', { name: 'Graph' }).click()
  await page.getByText('Edit', { exact: true }).click()
  await node(page, 'fetch').click()
  const id = page.getByLabel('Id', { exact: true })
  await id.fill('orders')
  await id.press('Enter')
  await expect(node(page, 'orders')).toBeVisible()
  await page.getByRole('link', { name: 'Document' }).click()
  await expect(text).toContainText('# Ask Ada first.')
  await expect(text).toContainText('{source: orders, target: split}')
})

test('expression shows its result for a real message', async ({ page }) => {
  await page.goto(`${FAILED}&view=edit&node=price`)
  await expect(page.getByText('514.62')).toBeVisible()
  const expression = page.getByRole('textbox', { name: 'Expression' })
  await expression.click()
  await page.keyboard.press('Control+a')
  await page.keyboard.type('$sum([order, 1')
  await expect(page.getByText('48210')).toBeVisible()
})

test('problem stands at its node, and nothing is lost by a reload', async ({ page }) => {
  await page.goto('flows/orders-to-crm/document')
  const text = page.getByRole('textbox', { name: 'The draft as YAML' })
  await text.click()
  await page.keyboard.press('Control+End')
  await page.keyboard.type('    - {source: push, target: nowhere}\n')
  await expect(page.getByText('there is no node "nowhere"').first()).toBeVisible()
  await page.reload()
  await expect(text).toContainText('nowhere')
  await expect(page.getByRole('button', { name: '1 problem' })).toBeVisible()
})

test('schedule is changed in words and written as cron', async ({ page }) => {
  await page.goto('flows/orders-to-crm')
  await page.getByRole('button', { name: /^Every 15 min, Mon–Fri/ }).click()
  const dialog = page.getByRole('dialog', { name: 'Schedule' })
  await dialog.getByText('Daily').click()
  await dialog.getByLabel('At', { exact: true }).fill('06:30')
  await expect(dialog.getByText('30 6 * * *')).toBeVisible()
  await dialog.getByRole('button', { name: 'Save schedule' }).click()
  await expect(page.getByRole('button', { name: /^Every 15 min.*next.*Draft: Daily at 06:30/ })).toBeVisible()
})

test('changes are shown before they are published', async ({ page }) => {
  await page.goto('flows/orders-to-crm?view=edit&node=push')
  await page.getByLabel('Attempts').fill('7')
  await page.getByRole('button', { name: 'Publish and deploy' }).click()
  const dialog = page.getByRole('dialog')
  await expect(dialog.getByText('retry.maxAttempts')).toBeVisible()
  await dialog.getByRole('button', { name: 'Publish and deploy' }).click()
  await expect(page.getByRole('link', { name: 'Active version 8' })).toBeVisible()
})

test('copied nodes are pasted with ids of their own', async ({ page }) => {
  await page.goto('flows/orders-to-crm?view=edit')
  await node(page, 'greet').click()
  await page.keyboard.press('Control+c')
  await page.keyboard.press('Control+v')
  await expect(node(page, 'greet-2')).toBeVisible()
})

test('double click on Remove removes one node, and Undo brings it back', async ({ page }) => {
  await page.goto('flows/orders-to-crm?view=edit&node=greet')
  await expect(page.locator('[data-node]')).toHaveCount(9)
  await page.getByRole('button', { name: 'Remove', exact: true }).dblclick()
  await expect(page.getByRole('main').getByText('Removed greet.')).toBeVisible()
  await expect(page.locator('[data-node]')).toHaveCount(8)
  await page.getByRole('button', { name: 'Undo' }).click()
  await expect(node(page, 'greet')).toBeVisible()
})

test('click that was meant for a drawer does not remove the node below it', async ({ page }) => {
  await page.goto('flows/orders-to-crm?view=edit&node=push')
  const remove = page.getByRole('button', { name: 'Remove', exact: true })
  const below = await remove.elementHandle()
  await page.getByRole('button', { name: 'New connection' }).click()
  // An event has the time of its creation, so a slow machine does not delay this click.
  const late = await page.evaluateHandle(() => new MouseEvent('click', { detail: 1, bubbles: true, cancelable: true }))
  await page.getByRole('dialog').getByRole('button', { name: 'Close' }).click()
  await expect(page.getByRole('dialog')).toBeHidden()
  expect(await below?.evaluate((button, click) => button.dispatchEvent(click), late), 'delivered').toBe(false)
  await expect(node(page, 'push')).toBeVisible()
  await expect(async () => {
    await remove.click()
    expect(await page.getByRole('button', { name: 'Undo' }).count()).toBe(1)
  }).toPass()
})

test('low window with an open node scrolls as one page', async ({ page }) => {
  await page.setViewportSize({ width: 700, height: 425 })
  await page.goto(`${FAILED}&view=edit&node=price`)
  await expect(page.getByText('514.62').first()).toBeVisible()
  const scrolling = await page
    .locator('main, main .messages, main aside > .content')
    .evaluateAll((boxes) => boxes.filter((box) => box.scrollHeight > box.clientHeight).map(({ tagName }) => tagName))
  expect(scrolling).toEqual(['MAIN'])
})

test('editor opens at the node that has failed, and the tabs keep its execution', async ({ page }) => {
  await page.goto(`${FAILED}&step=18`)
  await expect(page.getByText('Jonas Abel')).toBeVisible()
  await page.getByText('Edit', { exact: true }).click()
  await expect(page.getByLabel('Id', { exact: true })).toHaveValue('push')
  await page.getByRole('link', { name: 'Document' }).click()
  await page.getByRole('link', { name: 'Graph' }).click()
  await expect(page).toHaveURL(/execution=exe_01kdp3xv7g0010s2m4q6f2k9qd/)
})

test('reader is offered no change', async ({ page }) => {
  const changes = /^(Add|Remove|Play|Publish|Deploy|Save|Run|Start|Stop|Delete|More about)/
  await page.goto('flows/orders-to-crm?reader&view=edit&node=price')
  await expect(page.getByLabel('Id', { exact: true })).toBeDisabled()
  await expect(page.getByRole('textbox', { name: 'Expression' })).toHaveAttribute('aria-readonly', 'true')
  await expect(page.getByRole('button', { name: changes })).toHaveCount(0)
  await page.getByRole('button', { name: /^Every 15 min/ }).click()
  await expect(page.getByLabel('Time zone')).toBeDisabled()
  await expect(page.getByRole('button', { name: changes })).toHaveCount(0)
})

test('panel replaces the graph on a phone, and the keyboard follows', async ({ page }) => {
  await page.setViewportSize(WINDOWS[3])
  await page.goto('flows/orders-to-crm?view=edit')
  await node(page, 'fetch').focus()
  await page.keyboard.press('Enter')
  await expect(page.getByRole('complementary', { name: 'fetch' })).toBeFocused()
  await page.keyboard.press('Escape')
  await expect(node(page, 'fetch')).toBeFocused()
})

test('dialogs fit each window', async ({ page }) => {
  await page.goto(FAILED)
  for (const name of [/^Every 15 min/, /^Play$/, /^Start anew/]) {
    await page.getByRole('button', { name }).click()
    // The content that the dialog fetches is there.
    await expect(page.getByRole('dialog').locator('table, textarea, .cm-content').first()).toBeVisible()
    for (const size of WINDOWS.toReversed()) {
      await page.setViewportSize(size)
      await expect.poll(() => misfits(page), `${name} at ${size.width} px`).toBe('')
    }
    expect(await findings(page)).toBe('')
    await page.keyboard.press('Escape')
  }
})
