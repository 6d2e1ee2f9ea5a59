// The order of durable calls. The runner of pushed code has the same rules, in crates/python/runner/steps.cjs.

import { AsyncLocalStorage } from 'node:async_hooks'

interface Use {
  order: Order
  before: Use | undefined
  begun: number
  ended: number
}

/** The last step or sleep that the caller has called, or that was called before its branch began. */
const line = new AsyncLocalStorage<Use>()

/**
 * Finds calls that share a name and could change places in a replay, where each would get the other's checkpoint.
 *
 * JavaScript does not tell branches apart, and a caller does not inherit the `line` of a function that it has awaited. So a call
 * that does not descend from its namesake is rejected only if their branches have visibly overlapped.
 */
export class Order {
  /** Grows with each call and each end of one. */
  #time = 0
  /** The last call with each name. */
  readonly #last = new Map<string, Use>()

  /** Records a call, whose caller must call `end` when it is done. Must run in the same turn as the user's code. */
  begin(name: string): { isCertain: boolean; end: () => void } {
    const [last, inherited] = [this.#last.get(name), line.getStore()]
    const before = inherited?.order === this ? inherited : undefined
    const use: Use = { order: this, before, begun: ++this.#time, ended: Infinity }
    line.enterWith(use)
    this.#last.set(name, use)
    // Finds the call that this branch had made last when the namesake began.
    let own = before
    while (last && own && own.begun > last.begun) own = own.before
    const isCertain = !last || own === last || (last.ended < use.begun && (own?.ended ?? 0) < last.begun)
    return { isCertain, end: () => void (use.ended = ++this.#time) }
  }
}
