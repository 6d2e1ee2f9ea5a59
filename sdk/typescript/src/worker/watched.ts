/**
 * A promise that reports when code takes its result, and whose rejection never ends the process. It is a subclass,
 * because `await` does not call the `then` of a plain promise.
 */
export class WatchedPromise<T> extends Promise<T> {
  static override readonly [Symbol.species] = Promise
  readonly #onTaken: () => void

  constructor(source: Promise<T>, onTaken: () => void) {
    super((resolve, reject) => source.then(resolve, reject))
    this.#onTaken = onTaken
    super.then(undefined, () => {})
  }

  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((thrown: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.#onTaken()
    return super.then(onValue, onError)
  }
}
