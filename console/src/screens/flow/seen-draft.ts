// Ties a trial to the draft that the person has seen. Unlike `Review`, this also works before anybody edits the flow.

import type { Flow } from '../../api/generated/tidemill/v1/flow_pb'
import { reference } from '../../lib/environment'
import { getDraft } from './draft-context'

export const CHANGED = 'Somebody else has changed the draft. Close this dialog, and check the draft before you play it.'

/**
 * Returns a function that says whether somebody else has changed the draft since this call, or has given its name to
 * another flow. Call it while a dialog is created.
 */
export function watchDraft(flow: () => Flow): () => boolean {
  const [opened, draft] = [flow(), getDraft()()]
  const received = draft?.flow && draft.receivedRevision
  return () => {
    if (reference(flow()) !== reference(opened)) return true
    // The person's own changes may still be on their way to the server, and only the editor can tell them apart.
    return received === undefined ? flow().document !== opened.document : draft?.receivedRevision !== received
  }
}
