
// The `ctx` of a workflow: steps whose results survive a crash, and pauses in which no process waits. See convert.cjs.

const { AsyncLocalStorage } = require('node:async_hooks')
// The code may replace the global one, for example with fake timers.
const { setImmediate } = require('node:timers')

const UNITS = { ms: 1, seconds: 1000, minutes: 60_000, hours: 3_600_000, days: 86_400_000 }
const PAUSE = / \(retry \d+\)$/
// Has the name of the step whose function runs.
const enclosing = new AsyncLocalStorage()

/** The last step or sleep that the caller has called, or that was called before its branch began. */
const line = new AsyncLocalStorage()

/**
 * Finds calls that share a name and could change places in a replay, where each would get the other's checkpoint.
 *
 * JavaScript does not tell branches apart, and a caller does not inherit the `line` of a function that it has awaited. So a call
 * that does not descend from its namesake is rejected only if their branches have visibly overlapped.
 * The SDK has the same rules, in order.ts.
 */
class Order {
  /** Grows with each call and each end of one. */
  #time = 0
  /** The last call with each name. */
  #last = new Map()

  /** Records a call, whose caller must call `end` when it is done. Must run in the same turn as the user's code. */
  begin(name) {
    const [last, inherited] = [this.#last.get(name), line.getStore()]
    const before = inherited?.order === this ? inherited : undefined
    const use = { order: this, before, begun: ++this.#time, ended: Infinity }
    line.enterWith(use)
    this.#last.set(name, use)
    // Finds the call that this branch had made last when the namesake began.
    let own = before
    while (last && own && own.begun > last.begun) own = own.before
    const isCertain = !last || own === last || (last.ended < use.begun && (own?.ended ?? 0) < last.begun)
    return { isCertain, end: () => void (use.ended = ++this.#time) }
  }
}

/** The durable steps of one run. */
class Steps {
  /** How often each name was used. */
  #uses = new Map()
  #order = new Order()
  /** The steps that have begun, and whose results are not saved yet. */
  #running = new Set()
  /** The pauses that the failed tries of this run need, in milliseconds by name. */
  #pauses = new Map()
  #isAsleep = false
  #fallAsleep
  /** Why the run fails whatever the code catches, for example because the result of finished work was not saved. */
  failure
  #hasReturned = false
  /** The keys that the code has read, and the number of steps that may have used that of the task. */
  #keysRead = new Set()
  #keylessSteps = 0
  /** The last step whose error the workflow has received. */
  #givenUp
  #warnings = new Set()

  /** `recorded` has the JSON that earlier attempts have saved, by name. */
  constructor(key, recorded, bytesMax, canStore) {
    this.canStore = canStore
    this.bytesMax = bytesMax
    this.key = key
    this.recorded = recorded
    for (const [name, json] of [...recorded]) {
      if (PAUSE.test(name) && String(json).startsWith('[')) for (const pause of JSON.parse(json)) recorded.set(pause, 'null')
    }
  }

  /** Calls a workflow. Returns its `result`, or the `sleep` that it has begun, as soon as no step runs any more. */
  async around(workflow) {
    const asleep = new Promise((resolve) => (this.#fallAsleep = (sleep) => resolve({ sleep })))
    const ended = (async () => ({ result: await workflow() }))()
    let ending
    try {
      ending = await Promise.race([asleep, ended])
      this.#hasReturned = 'result' in ending
    } finally {
      this.#isAsleep = true
      await Promise.allSettled(this.#running)
      if (this.failure) throw this.failure
    }
    // A step that nobody has awaited may need another try.
    const [pause] = this.#pauses
    if (pause && !ending.sleep) ending = { sleep: { name: pause[0], ms: pause[1] } }
    // Node.js reports a rejected promise or step that nobody has awaited only when this turn of the event loop ends.
    if (!ending.sleep) await new Promise(setImmediate)
    if (ending.sleep && this.#givenUp) {
      const advice = 'catch its error inside the step'
      this.#warn(`the step ${inspect(this.#givenUp)} has failed, and runs again after this sleep: ${advice}`)
    }
    return ending.sleep ? { sleep: this.#share(ending.sleep) } : ending
  }

  get areRunning() {
    return this.#running.size > 0
  }

  /** Fails the run as soon as no step runs any more. */
  abort(error) {
    this.failure ??= error
    this.#fallAsleep()
  }

  /** Lets all pauses share a sleep. One checkpoint lists the others, so that their tries count too. */
  #share({ name, ms }) {
    const others = [...this.#pauses.keys()].filter((pause) => pause !== name)
    if (others.length > 0) this.#save(others[0], others)
    return { name, ms: Math.max(ms, ...this.#pauses.values()) }
  }

  context() {
    const key = () => this.#read(this.#currentKey())
    return {
      get idempotencyKey() {
        return key()
      },
      step: (name, work) => this.#call(name, (unique) => this.#step(unique, work)),
      sleep: (name, duration) => this.#call(name, (unique) => this.#sleep(unique, msOf(duration))),
      retry: (policy) => ({
        step: (name, work) => this.#call(name, (unique) => this.#retry(unique, work, policy)),
      }),
    }
  }

  /** Begins a step or sleep with the name of its checkpoint, unless a replay could give that name to another call. */
  async #call(name, begin) {
    const unique = this.#name(name)
    const { isCertain, end } = this.#order.begin(name)
    if (!isCertain && !this.#hasReturned) {
      const risk = 'so a replay could swap their results: give them distinct names, for example with an id'
      this.#isAsleep = true
      this.abort(new Refused(`parallel branches use the name ${inspect(name)}, ${risk}`, 'CHECKPOINT_REJECTED'))
      return never()
    }
    try {
      return await begin(unique)
    } finally {
      end()
    }
  }

  /** Returns the key of the caller's step, or that of the task outside of steps. */
  #currentKey() {
    const scope = enclosing.getStore()
    if (scope?.isOpen) return scope.key
    if (!scope || this.#running.size === 0) return this.key
    // A queue or timer of a finished step may work for another one.
    const message = 'cannot tell which step this code works for: use the `idempotencyKey` that the step gets'
    throw new Refused(message, 'CHECKPOINT_REJECTED')
  }

  #read(key) {
    this.#keysRead.add(key)
    return key
  }

  /** Warns if a step may have shared a key. Skipped steps have no `key` and count, because nobody knows what they sent. */
  #checkKey(key) {
    if (this.#keysRead.has(this.key) && !this.#keysRead.has(key) && ++this.#keylessSteps > 1 && key) {
      const risk = 'if several steps send this key, an API may drop the later calls'
      this.#warn(`\`idempotencyKey\` was read outside of steps: ${risk}. Read it inside each step`)
    }
  }

  #warn(text) {
    if (!this.#warnings.has(text)) console.error(`warning: ${text}`)
    this.#warnings.add(text)
  }

  /** Returns a name that this run has not used yet. */
  #name(name) {
    if (!this.canStore) {
      throw new Refused('durable steps do not work at agents yet: run this code on the nodes', 'CHECKPOINT_REJECTED')
    }
    const outer = enclosing.getStore()
    if (outer?.isOpen) {
      // A later run would skip the inner name, and a sleep would wait for the step that waits for it.
      const message = `${inspect(name)} is inside the step ${inspect(outer.name)}: call it from the workflow itself`
      throw new Refused(message, 'CHECKPOINT_NESTED')
    }
    // The server allows 256 characters, and the rest is for `#2 (retry 3)`.
    if (typeof name !== 'string' || !/^[^\p{Cc}\p{Cs}]{1,200}(#\d+)?$/u.test(name)) {
      const message = 'the first argument of a step or sleep must be its name: 1 to 200 printable characters'
      throw new Refused(message, 'CHECKPOINT_REJECTED')
    }
    if (PAUSE.test(name)) {
      const message = `${inspect(name)} ends like the names of the pauses of \`retry\`: choose another`
      throw new Refused(message, 'CHECKPOINT_REJECTED')
    }
    if (this.#hasReturned) this.#warn(`the workflow has returned before ${inspect(name)} was done: add \`await\``)
    const uses = (this.#uses.get(name) ?? 0) + 1
    this.#uses.set(name, uses)
    // The code itself may have used a name such as `a#2`.
    return uses === 1 ? name : this.#name(`${name}#${uses}`)
  }

  async #step(name, work, onError = () => (this.#givenUp = name)) {
    if (typeof work !== 'function') {
      // The work may be done, so the code must neither try again nor go on as if it had failed.
      const message = `the step ${inspect(name)} needs a function: write step(name, () => f(x)), not step(name, f(x))`
      this.abort(new Refused(message, 'CHECKPOINT_REJECTED'))
      return never()
    }
    if (this.recorded.has(name)) {
      this.#checkKey()
      return JSON.parse(this.recorded.get(name))
    }
    if (this.#isAsleep) return never()
    const hash = require('node:crypto').createHash('sha256').update(name).digest('hex')
    const key = `${this.key}:${hash.slice(0, 16)}`
    const read = () => this.#read(key)
    const step = {
      get idempotencyKey() {
        return read()
      },
      // The host kills a run that nobody waits for, so the signal only lets code be the same as in a worker.
      signal: new AbortController().signal,
    }
    const saved = (async () => {
      const scope = { name, key, isOpen: true }
      const result = await enclosing.run(scope, async () => work(step)).finally(() => (scope.isOpen = false))
      this.#checkKey(key)
      return JSON.parse(this.#save(name, result))
    })()
    // Runs before `around` sees the end of the step.
    saved.catch(onError)
    this.#running.add(saved)
    return saved.finally(() => this.#running.delete(saved))
  }

  #save(name, result) {
    try {
      const json = Buffer.from(encode(result, `the result of ${inspect(name)}`))
      if (json.length > this.bytesMax) {
        const sizes = `${number(json.length)} bytes, at most ${number(this.bytesMax)} are allowed`
        throw new Refused(`the result of ${inspect(name)} has ${sizes}`, 'CHECKPOINT_REJECTED')
      }
      send({ checkpoint: name }, [json])
      receive()
      return json
    } catch (error) {
      this.abort(error)
      throw error
    }
  }

  #sleep(name, ms) {
    if (this.recorded.has(name)) return undefined
    this.#isAsleep = true
    this.#fallAsleep({ name, ms })
    return never()
  }

  async #retry(name, work, policy = {}) {
    if (typeof policy === 'number') policy = { attempts: policy }
    const { attempts = 8, delay = { seconds: 1 }, factor = 2, maxDelay = { hours: 1 }, ...others } = policy
    for (const other of Object.keys(others)) {
      this.#warn(`\`retry\` has no option \`${other}\`, only attempts, delay, factor and maxDelay`)
    }
    const [first, most] = [delay, maxDelay].map(msOf)
    if (!(attempts >= 1 && factor >= 1)) throw new RangeError('retry: `attempts` and `factor` must be at least 1')
    let attempt = 1
    while (this.recorded.has(`${name} (retry ${attempt})`)) attempt += 1
    const [pause, ms] = [`${name} (retry ${attempt})`, Math.round(Math.min(first * factor ** (attempt - 1) || 0, most))]
    const onError = (error) => {
      if (attempt >= attempts || error instanceof Refused) return void (this.#givenUp = name)
      console.error(`${name}: try ${attempt} of ${attempts} has failed: ${error}`)
      this.#pauses.set(pause, ms)
    }
    try {
      return await this.#step(name, work, onError)
    } catch (error) {
      if (!this.#pauses.has(pause)) throw error
      return this.#sleep(pause, ms)
    }
  }
}

/** Returns a promise that stays pending. Unlike an exception, code cannot catch that by accident. */
const never = () => new Promise(() => {})

/** Returns the milliseconds of an object such as `{ hours: 1, minutes: 30 }`. */
function msOf(duration) {
  const parts = Object.entries(isRecord(duration) ? duration : {})
  const ms = Math.ceil(parts.reduce((sum, [unit, count]) => sum + count * UNITS[unit], 0))
  if (parts.length > 0 && Number.isSafeInteger(ms) && ms >= 0) return ms
  throw new RangeError(`${inspect(duration)} is no duration: write { days, hours, minutes, seconds, ms }`)
}
