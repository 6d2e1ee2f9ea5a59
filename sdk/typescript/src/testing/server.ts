import { spawn, type ChildProcess } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { Client } from '../client.js'
import { program } from '../program.js'
import type { Worker } from '../worker.js'
import { command, environment } from './command.js'

const START_TIMEOUT_MS = 60_000
const OUTPUT_CHARS_MAX = 16 * 1024

/** A real `tidemill dev` with free ports and a temporary folder. */
export class Server {
  readonly #folder: string
  /** Linux has many loopback addresses. With one of its own, the server finds its ports free after a restart. */
  readonly #host = process.platform === 'linux' ? `127.${randomInt(1, 255)}.${randomInt(256)}.2` : '127.0.0.1'
  #grpc = `${this.#host}:0`
  #http = `${this.#host}:0`
  #process?: { child: ChildProcess; ended: Promise<unknown> }
  #client?: Client
  readonly #stopping = new AbortController()
  readonly #workers: Promise<unknown>[] = []

  private constructor(folder: string) {
    this.#folder = folder
  }

  /** Resolves when the server takes requests. */
  static async start(): Promise<Server> {
    const server = new Server(await mkdtemp(join(tmpdir(), 'tidemill-')))
    try {
      await server.#spawn()
    } catch (error) {
      await server.stop()
      throw error
    }
    return server
  }

  /** The address for clients and workers. */
  get endpoint(): string {
    return `http://${this.#grpc}`
  }

  /** The address for webhooks and REST. */
  get url(): string {
    return `http://${this.#http}`
  }

  get client(): Client {
    return (this.#client ??= new Client({ endpoints: this.endpoint, environment: 'default' }))
  }

  /** Creates or changes flows, and starts them. Takes YAML, JSON, or the object of one flow. */
  async apply(flows: string | object): Promise<void> {
    const text = typeof flows === 'string' ? flows : JSON.stringify(flows)
    await this.command(['flow', 'apply', '-', '--publish', '--start', '--without-workers'], text)
  }

  /** Runs a worker, whose endpoint must be this server's, until the server stops. */
  serve(worker: Worker): void {
    this.#workers.push(worker.run({ signal: this.#stopping.signal }))
  }

  /** Runs the command line against this server, and returns its output. */
  async command(args: string[], input = ''): Promise<string> {
    return command([...args, '--endpoint', this.endpoint], input)
  }

  /** Kills the server as a crash would, and starts it again with the same data and addresses. */
  async restart(): Promise<void> {
    await this.#kill()
    await this.#spawn()
  }

  /** Ends the workers and the server, and deletes its data. */
  async stop(): Promise<void> {
    this.#stopping.abort()
    await Promise.allSettled(this.#workers)
    await this.#kill()
    await rm(this.#folder, { recursive: true, force: true })
  }

  async #spawn(): Promise<void> {
    const addresses = ['--grpc', this.#grpc, '--http', this.#http, '--peer', `${this.#host}:0`]
    const child = spawn(program(), ['dev', '--data-dir', this.#folder, ...addresses], {
      env: { ...environment(), NO_COLOR: '1' },
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    const kill = () => child.kill('SIGKILL')
    process.on('exit', kill)
    const ended = new Promise((resolve) => child.on('exit', resolve).on('error', resolve))
    void ended.then(() => process.off('exit', kill))
    this.#process = { child, ended }

    let output = ''
    const timer = setTimeout(kill, START_TIMEOUT_MS)
    await new Promise<void>((resolve, reject) => {
      const read = (chunk: Buffer) => {
        output = (output + chunk).slice(-OUTPUT_CHARS_MAX)
        const [, http, grpc] = /Webhooks +http:\/\/([\d.:]+)\/.*gRPC +([\d.:]+)\n/s.exec(output) ?? []
        if (!http || !grpc) return
        this.#grpc = grpc
        this.#http = http
        resolve()
      }
      child.stdout.on('data', read)
      child.stderr.on('data', read)
      child.on('error', reject).on('close', () => reject(new Error(`tidemill dev has not started:\n${output}`)))
    }).finally(() => clearTimeout(timer))
  }

  async #kill(): Promise<void> {
    this.#process?.child.kill('SIGKILL')
    await this.#process?.ended
  }
}
