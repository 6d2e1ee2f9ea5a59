// Removes a person's data from the browser before they log out.

import { ask } from '../lib/ask.svelte'
import { counted } from '../lib/run/time-words'
import { forget, keptFlows } from '../screens/flow/kept-drafts'
import { forgetMessages } from '../screens/flow/used-messages'

/** Leads to the server's page with the button that ends the login. That page knows no drafts, so the data goes first. */
export async function logOut(): Promise<void> {
  const count = keptFlows().length
  const question = {
    title: `Discard ${counted(count, 'unsaved draft')}?`,
    text: 'Logging out removes unsaved changes from this browser. The saved drafts stay on the server.',
    verb: 'Discard',
  }
  if (count > 0 && !(await ask(question))) return
  for (const flow of keptFlows()) forget(flow)
  forgetMessages()
  location.assign('/login')
}
