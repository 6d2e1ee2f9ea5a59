// The first click of a double click can bring another button under the pointer: that of a question, or of the next row.

/** A click within this time after a dialog has closed was still meant for the dialog, in ms. */
const AFTER_DIALOG = 500
let closedAt = -Infinity

export function noteDialogClosed(): void {
  closedAt = performance.now()
}

/**
 * Drops the second click of a double click if it hits another button than the first, and a click that hits a button
 * with `data-removes` just after a dialog has closed. Returns a function that ends this.
 */
export function guardDoubleClicks(): () => void {
  let first: Element | null = null
  const click = (event: MouseEvent) => {
    const button = event.target instanceof Element ? event.target.closest('button') : null
    if (event.detail === 1) first = button
    // A click by keyboard has the detail 0.
    const isLate = event.detail > 0 && event.timeStamp - closedAt < AFTER_DIALOG && button?.matches('[data-removes]')
    if (!isLate && (event.detail < 2 || !button || button === first)) return
    event.preventDefault()
    event.stopPropagation()
  }
  addEventListener('click', click, true)
  return () => removeEventListener('click', click, true)
}
