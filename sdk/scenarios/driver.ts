// The promises of a worker, tested against the SDK of each language. README.md says how to run them.

import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { after, describe, it } from 'node:test'
import { audit, campaign } from './campaign.js'
import { LANGUAGES, Stage } from './stage.js'

const KILLS = Number(process.env.KILLS ?? 10)
assert(Number.isInteger(KILLS) && KILLS > 0, 'KILLS must be a whole number, at least 1')

/** A scenario may return a text for the report. */
const scenarios: Record<string, (stage: Stage) => Promise<string | void>> = {
  async 'data returns unchanged, also when it is large'(stage) {
    stage.worker()
    const data = { text: 'ü😀"\n', list: [1, -2.5, null, true, {}], large: 'x'.repeat(1 << 20) }
    const run = await stage.start('echo', data)
    assert.deepEqual(await run.data(), { ...data, file: run.file })
  },

  async 'a function sends several messages, or none'(stage) {
    stage.worker()
    for (const items of [[{ n: 1 }, [2], 'three'], []]) {
      const { messages } = await (await stage.start('split', { items })).result()
      const sent = messages.map(({ data }) => data)
      assert.deepEqual(sent, items)
    }
  },

  async 'a fatal error ends the step at once, and another error is retried'(stage) {
    stage.worker()
    const fatal = await stage.start('fatal')
    await assert.rejects(fatal.result(), { state: 'failed', code: 'NO_TOTAL', node: 'run' })
    const steps = await stage.server.command(['execution', 'steps', fatal.execution.id, '--output', 'json'])
    assert.match(steps, /"attempt": ?1\b/)
    assert.deepEqual(await (await stage.start('flaky', { failures: 2 })).data(), { attempt: 3 })
    await assert.rejects((await stage.start('flaky', { failures: 3 })).result(), { state: 'failed' })
  },

  async 'the state of a node survives executions'(stage) {
    stage.worker()
    for (const count of [1, 2, 3]) assert.deepEqual(await (await stage.start('count')).data(), { count })
  },

  async 'a function asks to run again later'(stage) {
    stage.worker()
    assert.deepEqual(await (await stage.start('later')).data(), { rebounds: 1 })
  },

  async 'a task finishes in its first attempt although the server is killed'(stage) {
    stage.worker()
    const [early, late] = [await stage.start('hold'), await stage.start('hold')]
    await stage.until('both tasks have begun', () => early.lines().length > 0 && late.lines().length > 0)
    // One task ends while the server is away, the other one after it is back.
    const restarted = stage.server.restart()
    early.release()
    await restarted
    assert.deepEqual(await early.data(), { attempt: 1 })
    late.release()
    assert.deepEqual(await late.data(), { attempt: 1 })
    assert.deepEqual([early.lines(), late.lines()], [['begun 1'], ['begun 1']])
  },

  async 'a function hears that its execution is cancelled, and its place becomes free'(stage) {
    stage.worker({ leaseMs: 3_000, concurrency: 1 })
    const run = await stage.start('hold')
    await stage.until('the task has begun', () => run.lines().length > 0)
    assert(await run.execution.cancel())
    await stage.until('the function has heard it', () => run.lines().includes('lost 1'))
    await assert.rejects(run.result(), { state: 'cancelled' })
    await (await stage.start('echo')).result()
  },

  async 'a frozen worker loses its task to another one, and hears it when it wakes up'(stage) {
    const frozen = stage.worker({ leaseMs: 2_000, concurrency: 1 })
    const run = await stage.start('hold')
    await stage.until('the task has begun', () => run.lines().length > 0)
    // The first worker is full, so an answer shows that the second one is there.
    stage.worker()
    await (await stage.start('echo')).result()
    frozen.signalAll('SIGSTOP')
    await stage.until('the task has begun again', () => run.lines().length > 1)
    frozen.signalAll('SIGCONT')
    await stage.until('the function has heard it', () => run.lines().includes('lost 1'))
    run.release()
    assert.notDeepEqual(await run.data(), { attempt: 1 })
  },

  async 'a worker that is asked to stop finishes its task, and takes no other'(stage) {
    const worker = stage.worker({ concurrency: 1 })
    const run = await stage.start('hold')
    await stage.until('the task has begun', () => run.lines().length > 0)
    worker.child.kill('SIGTERM')
    // The worker would never end if it took this task.
    const other = await stage.start('hold')
    await stage.server.command(['worker', 'list'])
    run.release()
    assert.deepEqual(await run.data(), { attempt: 1 })
    await stage.until('the worker has ended', () => worker.ending !== undefined)
    assert.equal(worker.ending, 0)
    assert.deepEqual(other.lines(), [])
    await other.execution.cancel()
  },

  async 'each durable step runs once, with a key that follows from its name'(stage) {
    stage.worker()
    const run = await stage.start('steps', { steps: 3 })
    assert.deepEqual(await run.data(), { sum: 6 })
    const { keys, repeated } = audit(run, 3)
    const ofTask = keys[0]!.slice(0, -17)
    const digest = (name: string) => createHash('sha256').update(name).digest('hex').slice(0, 16)
    const expected = ['effect', 'effect#2', 'effect#3'].map((name) => `${ofTask}:${digest(name)}`)
    assert.deepEqual([keys, repeated], [expected, 0])
  },

  async 'a durable sleep ends the attempt, and the next one skips the steps before it'(stage) {
    stage.worker()
    const run = await stage.start('sleep', { ms: 100 })
    assert.deepEqual(await run.data(), { attempt: 2 })
    assert.deepEqual(run.lines(), ['before', 'after'])
  },

  async 'a sleeping process takes no place in its worker'(stage) {
    stage.worker({ concurrency: 1 })
    const run = await stage.start('sleep', { ms: 3_600_000 })
    await stage.until('the first step has run', () => run.lines().length > 0)
    await (await stage.start('echo')).result()
    assert(await run.execution.cancel())
    assert.deepEqual(run.lines(), ['before'])
  },

  async 'a durable step is tried as often as its policy says'(stage) {
    stage.worker()
    assert.deepEqual(await (await stage.start('retry', { attempts: 4, failures: 3 })).data(), { tries: 4 })
    const run = await stage.start('retry', { attempts: 3, failures: 9 })
    await assert.rejects(run.result(), { state: 'failed' })
    assert.deepEqual(run.lines(), ['try', 'try', 'try'])
    const parallel = await stage.start('retries', { attempts: 3 })
    await parallel.result()
    assert.equal(parallel.lines().length, 9)
  },

  async 'durable steps continue in their first attempt although the server is killed'(stage) {
    stage.worker()
    const run = await stage.start('steps', { steps: 10, pauseMs: 50 })
    await stage.until('a step is done', () => run.lines().includes('done 2'))
    await stage.server.restart()
    assert.deepEqual(await run.data(), { sum: 55 })
    audit(run, 10)
    assert.equal(run.lines().length, 20)
  },

  async 'another worker continues after the last durable step of a killed one'(stage) {
    const killed = stage.worker({ leaseMs: 1_000 })
    const run = await stage.start('steps', { steps: 4, pauseMs: 200 })
    await stage.until('a step is done', () => run.lines().includes('done 2'))
    await stage.kill(killed)
    stage.worker()
    assert.deepEqual(await run.data(), { sum: 10 })
    audit(run, 4)
  },

  'no step runs after it was done although workers are killed at random': (stage) => campaign(stage, KILLS),
}

// The scenarios mostly wait, so the languages run side by side, each with its own server.
describe('scenarios', { concurrency: true }, () => {
  for (const language of LANGUAGES) {
    describe(language, { concurrency: false }, () => {
      let opened: Promise<Stage> | undefined
      after(async () => (await opened?.catch(() => undefined))?.close())
      for (const [name, scenario] of Object.entries(scenarios)) {
        if (!name.includes(process.env.SCENARIO ?? '')) continue
        it(`${language}: ${name}`, async (t) => {
          const stage = await (opened ??= Stage.open(language))
          let hasFailed = true
          try {
            const report = await scenario(stage)
            if (report) t.diagnostic(`${language}: ${report}`)
            hasFailed = false
          } finally {
            if (hasFailed) t.diagnostic(stage.output())
            await stage.clear(hasFailed)
          }
        })
      }
    })
  }
})
