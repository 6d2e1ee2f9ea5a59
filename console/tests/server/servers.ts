// Real servers for tests, pictures and measurements.

import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtemp, rm } from 'node:fs/promises'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { promisify } from 'node:util'

/** `make` sets the variable. */
const BINARY = resolve(process.env.TIDEMILL_BIN ?? '../target/debug/tidemill')
/** Time for three nodes to start on a busy machine, in s. */
const READY_MAX = 150

type Variables = Record<string, string>

interface Input {
  variables?: Variables
  /** Text for a command that reads `-`. */
  input?: string
}

/** Runs a program and returns what it prints. */
async function output(program: string, args: string[], { variables, input }: Input = {}): Promise<string> {
  const running = promisify(execFile)(program, args, { env: { ...process.env, ...variables } })
  running.child.stdin?.end(input)
  return (await running).stdout.trim()
}

/** One node: `tidemill dev` on free ports, with its data in a temporary folder. */
export class Server {
  /** Address of the pages, without a slash at the end. */
  readonly url: string
  /**
   * The same address with a name. Browsers trust it less than addresses of the own machine: such a page lacks the
   * clipboard, for example, as one at `http://10.0.0.1` does. Tests that use it see what colleagues see.
   */
  readonly remoteUrl: string
  /** Folder of the data, for commands that need no running server. */
  readonly folder: string
  readonly #grpc: string
  readonly #args: string[]
  #process: ChildProcess | undefined

  private constructor(folder: string, ports: number[], args: string[]) {
    const [grpc, http, peer] = ports.map((port) => `127.0.0.1:${port}`)
    this.folder = folder
    this.url = `http://${http}`
    this.remoteUrl = `http://console.test:${ports[1]}`
    this.#grpc = grpc
    this.#args = ['dev', '--data-dir', folder, '--grpc', grpc, '--http', http, '--peer', peer, ...args]
  }

  /** Starts a server. `args` are further arguments of `tidemill dev`. */
  static async start(args: string[] = [], variables?: Variables): Promise<Server> {
    const folder = await mkdtemp(join(tmpdir(), 'tidemill-console-'))
    const server = new Server(folder, [await freePort(), await freePort(), await freePort()], args)
    await server.run(variables)
    return server
  }

  /** Starts the server again after `kill`. */
  async run(variables?: Variables): Promise<void> {
    const started = spawn(BINARY, this.#args, {
      stdio: ['ignore', 'pipe', 'inherit'],
      env: { ...process.env, TIDEMILL_HTTP_HOSTS: 'console.test', ...variables },
    })
    this.#process = started
    let text = ''
    await new Promise<void>((resolve, reject) => {
      started.once('error', reject)
      started.once('exit', () => reject(new Error(`the server has not started: ${text}`)))
      // Read on after the greeting: a server whose output nobody reads ends with an error.
      started.stdout.on('data', (part) => {
        text += part
        if (text.includes(this.url)) resolve()
      })
    })
  }

  async kill(): Promise<void> {
    const running = this.#process
    this.#process = undefined
    if (!running || running.exitCode !== null || running.signalCode !== null) return
    const ended = once(running, 'exit')
    running.kill('SIGKILL')
    await ended
  }

  /** Runs a command of the command line on this server, and returns what it prints. */
  command(args: string[], { variables, input }: Input = {}): Promise<string> {
    return output(BINARY, args, { input, variables: { TIDEMILL_ENDPOINT: this.#grpc, ...variables } })
  }

  /** Starts the worker of the sample components. Returns a function that ends it. */
  work(): () => void {
    const worker = spawn(BINARY, ['worker', 'example', '--endpoint', this.#grpc], { stdio: 'ignore' })
    return () => worker.kill()
  }

  /** Lets a new machine join an agent, and runs it. Returns a function that ends it. */
  async machine(agent: string, name: string): Promise<() => void> {
    const [, ...join] = (await this.command(['agent', 'invite', agent])).split(' ')
    const folder = ['--folder', `${this.folder}/machine-${name}`]
    await this.command([...join, '--name', name, '--no-run', ...folder])
    const machine = spawn(BINARY, ['agent', 'run', ...folder], { stdio: 'ignore' })
    return () => machine.kill('SIGKILL')
  }

  async stop(): Promise<void> {
    await this.kill()
    await rm(this.folder, { recursive: true, force: true })
  }
}

/** Three nodes that `cluster/cluster.sh` runs. */
export class Cluster {
  readonly #port: number
  readonly #variables: Variables

  private constructor(folder: string, port: number) {
    this.#port = port
    this.#variables = {
      TIDEMILL_BIN: BINARY,
      TIDEMILL_CLUSTER_DIR: folder,
      TIDEMILL_CLUSTER_PORT: `${port}`,
      TIDEMILL_READY_SECONDS: `${READY_MAX}`,
    }
  }

  static async start(): Promise<Cluster> {
    const cluster = new Cluster(await mkdtemp(join(tmpdir(), 'tidemill-cluster-')), await clusterPort())
    try {
      await cluster.#script('start', '3')
    } catch (error) {
      await cluster.stop()
      throw error
    }
    return cluster
  }

  /** Returns the address of a node's pages. Nodes have the numbers 1 to 3. */
  url(node: number): string {
    return `http://127.0.0.1:${this.#port + (node - 1) * 1000 + 30}`
  }

  /** Runs a command of the command line on the nodes that can be reached, and returns what it prints. */
  command(args: string[], input?: string): Promise<string> {
    const nodes = [0, 1, 2].map((node) => `127.0.0.1:${this.#port + node * 1000}`)
    return output(BINARY, args, { input, variables: { TIDEMILL_ENDPOINT: nodes.join(',') } })
  }

  /** Returns the partition that runs the executions of a flow. */
  async partitionOf(flow: string): Promise<number> {
    const found = await this.command(['flow', 'get', flow, '--output', 'json'])
    return (JSON.parse(found) as { partition: number }).partition
  }

  /** Returns the node that leads a partition, or 0 while there is none. */
  async leaderOf(partition: number): Promise<number> {
    const status = await this.command(['cluster', 'status', '--output', 'json'])
    const { partitions } = JSON.parse(status) as { partitions: { id: number; leader: number }[] }
    return partitions.find(({ id }) => id === partition)?.leader ?? 0
  }

  /** Kills a node at once. */
  async kill(node: number): Promise<void> {
    await this.#script('kill', `${node}`)
  }

  async stop(): Promise<void> {
    await this.#script('wipe')
  }

  #script(...args: string[]): Promise<string> {
    return output(resolve('../cluster/cluster.sh'), args, { variables: this.#variables })
  }
}

/** Tests that run at the same time begin their search at different ports. */
let lastPort = 12_000 + ((process.pid * 61) % 15_000)

/**
 * Returns a port that nobody uses. It is below those of outgoing connections, so no connection can take it while its
 * server restarts.
 */
async function freePort(): Promise<number> {
  do lastPort += 1
  while (!(await isFree(lastPort)))
  return lastPort
}

/** Returns a port for the first node of a cluster. Those of the others follow from it, as in `cluster.sh`. */
async function clusterPort(): Promise<number> {
  const offsets = [0, 1000, 2000].flatMap((node) => [node, node + 20, node + 30])
  for (;;) {
    const first = await freePort()
    const others = await Promise.all(offsets.map((offset) => isFree(first + offset)))
    if (others.every(Boolean)) return first
  }
}

async function isFree(port: number): Promise<boolean> {
  const listener = createServer()
  return new Promise((resolve) => {
    listener.once('error', () => resolve(false))
    listener.listen(port, '127.0.0.1', () => listener.close(() => resolve(true)))
  })
}
