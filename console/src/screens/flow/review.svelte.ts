// Ties publishing to the draft that the person has seen.

import { ApiError } from '../../api/error'
import type { Draft } from './draft.svelte'

/** Covers the draft as it is now, and the person's own changes, which may still be on their way to the server. */
export class Review {
  readonly #draft: Draft
  #seen = $state.raw(0n)

  constructor(draft: Draft) {
    this.#draft = draft
    this.renew()
  }

  /** Somebody else has changed the draft since the review began. */
  get isOutdated(): boolean {
    return this.#draft.receivedRevision !== this.#seen
  }

  /** Includes the changes of others. Only a click of the person may call this. */
  renew(): void {
    this.#seen = this.#draft.receivedRevision
  }

  /** Throws if the review is outdated. */
  check(): void {
    if (this.isOutdated) throw new ApiError('rejected', 'Somebody else has changed the draft.')
  }

  /** Saves the draft and returns the revision to publish. Throws if it is not saved, or if the review is outdated. */
  async revision(): Promise<bigint | undefined> {
    const draft = this.#draft
    if (!(await draft.flush())) throw new ApiError('invalid', `The draft is not saved: ${draft.reason}`)
    this.check()
    return draft.flow?.draftRevision
  }
}
