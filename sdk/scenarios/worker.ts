// The TypeScript worker of the scenarios. README.md describes its functions.

import { appendFileSync, existsSync, readFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { Fatal, Worker, type Handler } from 'tidemill'

interface Data {
  file: string
  items: unknown[]
  failures: number
  attempts: number
  steps: number
  pauseMs?: number
  ms: number
}

const append = (file: string, line: string) => appendFileSync(file, `${line}\n`)

const functions: Record<string, Handler<Data>> = {
  echo: (data) => data,
  split: ({ items }, task) => items.forEach((item) => task.send(item)),
  fatal() {
    throw new Fatal('NO_TOTAL', 'the order has no total')
  },
  flaky({ failures }, { attempt }) {
    if (attempt <= failures) throw new Error('not yet')
    return { attempt }
  },
  count(_, task) {
    const count = Number(task.state) + 1
    task.setState(count)
    return { count }
  },
  later: (_, task) => (task.rebounds === 0 ? task.runLater({ ms: 100 }) : { rebounds: task.rebounds }),
  async hold({ file }, { attempt, signal }) {
    append(file, `begun ${attempt}`)
    while (!signal.aborted && !existsSync(`${file}.go`)) await sleep(20)
    if (signal.aborted) append(file, `lost ${attempt}`)
    return { attempt }
  },
  async steps({ file, steps, pauseMs = 0 }, task) {
    let sum = 0
    for (let i = 1; i <= steps; i++) {
      sum += await task.step('effect', ({ idempotencyKey }) => {
        append(file, `${i} ${idempotencyKey}`)
        return sleep(pauseMs, i)
      })
      append(file, `done ${i}`)
    }
    return { sum }
  },
  async sleep({ file, ms }, task) {
    await task.step('before', () => append(file, 'before'))
    await task.sleep('pause', { ms })
    await task.step('after', () => append(file, 'after'))
    return { attempt: task.attempt }
  },
  retry({ file, attempts, failures }, task) {
    return task.retry({ attempts, delay: { ms: 10 } }).step('try', () => {
      append(file, 'try')
      const tries = readFileSync(file, 'utf8').split('\n').length - 1
      if (tries <= failures) throw new Error('not yet')
      return { tries }
    })
  },
  async retries({ file, attempts }, task) {
    const fail = () => {
      append(file, 'try')
      throw new Error('never')
    }
    await Promise.allSettled(
      ['a', 'b', 'c'].map((name) => task.retry({ attempts, delay: { ms: 10 } }).step(name, fail)),
    )
  },
}

const { SCENARIO_LEASE_MS = 30_000, SCENARIO_CONCURRENCY = 16 } = process.env
const worker = new Worker({ leaseMs: Number(SCENARIO_LEASE_MS), concurrency: Number(SCENARIO_CONCURRENCY) })
for (const [name, handler] of Object.entries(functions)) worker.function('scenario', name, handler)
await worker.run()
