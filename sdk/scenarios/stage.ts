// A server, the worker processes of one language, and the files in which they show what they do.

import assert from 'node:assert/strict'
import { spawn, type ChildProcess } from 'node:child_process'
import * as fs from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Execution } from 'tidemill'
import { Server } from 'tidemill/testing'

/** For every wait. It only ends a test that has failed, so it can be generous. */
const PATIENCE_MS = 60_000
const FUNCTIONS = ['echo', 'split', 'fatal', 'flaky', 'count', 'later', 'hold', 'steps', 'sleep', 'retry', 'retries']

// This file runs in sdk/typescript/build/scenarios.
const here = import.meta.dirname
const sdk = join(here, '../../..')

/** The command of each language. Its last part must exist. */
const PROGRAMS: Record<string, [string, ...string[]]> = {
  typescript: [process.execPath, join(here, 'worker.js')],
  python: ['python3', join(sdk, 'scenarios/worker.py')],
  rust: [join(dirname(process.env.TIDEMILL_BIN ?? ''), 'examples/scenarios')],
}

export const LANGUAGES = process.env.SCENARIO_LANGUAGES?.split(',') ?? Object.keys(PROGRAMS)

/** An execution, and the file to which its function appends. */
export class Run {
  constructor(
    readonly execution: Execution,
    readonly file: string,
  ) {}

  lines(): string[] {
    return fs.readFileSync(this.file, 'utf8').split('\n').slice(0, -1)
  }

  /** Lets `hold` return. */
  release(): void {
    fs.writeFileSync(`${this.file}.go`, '')
  }

  result() {
    return this.execution.result({ timeoutMs: PATIENCE_MS })
  }

  async data(): Promise<unknown> {
    return (await this.result()).data
  }
}

export class WorkerProcess {
  output = ''
  /** The exit code, or the signal that has ended the process. */
  ending?: number | string

  constructor(readonly child: ChildProcess) {
    for (const stream of [child.stdout, child.stderr]) {
      stream?.on('data', (chunk) => (this.output = (this.output + chunk).slice(-4096)))
    }
    child.on('exit', (code, signal) => (this.ending = code ?? signal!))
    child.on('error', (error) => (this.ending = error.message))
  }

  /** Also signals the descendants, as a machine that stops would: the Python worker has a second process. */
  signalAll(signal: NodeJS.Signals): number[] {
    if (this.ending !== undefined || this.child.pid === undefined) return []
    const parents = fs.readdirSync('/proc').map((pid) => [Number(pid), parentOf(pid)] as const)
    const family = [this.child.pid]
    for (const member of family) family.push(...parents.filter(([, parent]) => parent === member).map(([pid]) => pid))
    for (const pid of family) {
      try {
        process.kill(pid, signal)
      } catch {
        // It has ended with its parent.
      }
    }
    return family
  }
}

export class Stage {
  readonly #folder = fs.mkdtempSync(join(tmpdir(), 'tidemill-scenarios-'))
  #workers: WorkerProcess[] = []
  #runs: Run[] = []
  #files = 0

  private constructor(
    readonly server: Server,
    private readonly program: [string, ...string[]],
  ) {}

  static async open(language: string): Promise<Stage> {
    const program = PROGRAMS[language]
    assert(program, `SCENARIO_LANGUAGES has "${language}": ${Object.keys(PROGRAMS).join(', ')} are allowed`)
    assert(fs.existsSync(program.at(-1)!), `the worker for ${language} is missing: ${program.at(-1)}`)
    const stage = new Stage(await Server.start(), program)
    const flows = FUNCTIONS.map((name) => {
      // With more attempts, the flow would repeat what `ctx.retry` has given up, or hide an error of another function.
      const retry = { maxAttempts: ['flaky', 'fatal'].includes(name) ? 3 : 1, initialDelay: '10ms' }
      return JSON.stringify({ name, graph: { nodes: [{ id: 'run', componentId: 'scenario', function: name, retry }] } })
    })
    await stage.server.apply(flows.join('\n---\n')).catch(async (error) => {
      await stage.close()
      throw error
    })
    return stage
  }

  /** The default lease is so long that no stall of the machine causes a second attempt. */
  worker({ leaseMs = 600_000, concurrency = 16 } = {}): WorkerProcess {
    const [command, ...args] = this.program
    const env = {
      ...process.env,
      TIDEMILL_ENDPOINT: this.server.endpoint,
      TIDEMILL_ENDPOINTS: this.server.endpoint,
      SCENARIO_LEASE_MS: String(leaseMs),
      SCENARIO_CONCURRENCY: String(concurrency),
      PYTHONPATH: join(sdk, 'python/src'),
    }
    const worker = new WorkerProcess(spawn(command, args, { env, stdio: ['ignore', 'pipe', 'pipe'] }))
    this.#workers.push(worker)
    return worker
  }

  /** Starts the flow of a function. Its data also gets `file`. */
  async start(name: string, data: object = {}): Promise<Run> {
    const file = join(this.#folder, String(this.#files++))
    fs.writeFileSync(file, '')
    const run = new Run(await this.server.client.start(name, { ...data, file }), file)
    this.#runs.push(run)
    return run
  }

  async until(what: string, condition: () => boolean): Promise<void> {
    const deadline = performance.now() + PATIENCE_MS
    while (!condition()) {
      assert(performance.now() < deadline, `waited in vain until ${what}`)
      await sleep(10)
    }
  }

  async kill(worker: WorkerProcess): Promise<void> {
    const family = worker.signalAll('SIGKILL')
    // A process that is still ending has its connection, and could get a task of the next scenario.
    await this.until('the worker has ended', () => worker.ending !== undefined && family.every(hasEnded))
    this.#workers = this.#workers.filter((other) => other !== worker)
  }

  /** Returns what the workers have printed, for a scenario that has failed. */
  output(): string {
    return this.#workers.map(({ ending, output }) => `worker (${ending ?? 'running'}):\n${output}`).join('\n')
  }

  /** Leaves nothing that could disturb the next scenario. Only a failed one leaves executions. */
  async clear(hasFailed: boolean): Promise<void> {
    for (const worker of this.#workers) await this.kill(worker)
    const runs = this.#runs.splice(0)
    if (hasFailed) await Promise.allSettled(runs.slice(-100).map(({ execution }) => execution.cancel()))
  }

  async close(): Promise<void> {
    await this.clear(false)
    await this.server.stop()
    fs.rmSync(this.#folder, { recursive: true, force: true })
  }
}

/** Returns true if a process is gone, or only waits for its parent. */
function hasEnded(pid: number): boolean {
  try {
    const status = fs.readFileSync(`/proc/${pid}/status`, 'utf8')
    return /^State:\s+Z/m.test(status) && /^Threads:\s+1$/m.test(status)
  } catch {
    return true
  }
}

function parentOf(pid: string): number | undefined {
  if (!/^\d+$/.test(pid)) return undefined
  try {
    return Number(
      fs
        .readFileSync(`/proc/${pid}/stat`, 'utf8')
        .replace(/^.*\) /s, '')
        .split(' ')[1],
    )
  } catch {
    return undefined
  }
}
