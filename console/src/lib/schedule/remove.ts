// Removes the schedule from the text of a flow document.

import { removeValue, setValue } from '../document/edit'
import { readText } from '../document/flow-text'
import { webhookOf } from '../trigger'
import { scheduleOf } from './spec'

/** Returns the text without its schedule. The webhook stays closed, unless the document has settings for it. */
export function withoutSchedule(text: string): string {
  const { value } = readText(text)
  // Only the schedule has kept the default webhook closed, which is open to everybody.
  if (scheduleOf(value) && webhookOf(value) === undefined) text = setValue(text, ['trigger', 'webhook'], false)
  return removeValue(removeValue(text, ['trigger', 'schedule']), ['cron'])
}
