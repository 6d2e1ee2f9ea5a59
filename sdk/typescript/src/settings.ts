// The settings that clients and workers share, and their environment variables.

import { X509Certificate } from 'node:crypto'
import { closeSync, openSync, readFileSync, readSync, statSync } from 'node:fs'
import { NODES_MAX, TOKEN_BYTES_MAX } from './limits.js'
import { checkOptions } from './options.js'

/** How to reach a cluster. The defaults are the variables that the command line reads. */
export interface ConnectionOptions {
  /** Nodes, as `HOST:PORT` or with `http://` or `https://`. Default: `TIDEMILL_ENDPOINT`, or `127.0.0.1:7450`. */
  endpoints?: string | readonly string[]
  /** Default: `TIDEMILL_TOKEN`. */
  token?: string
  /** A file with the token. It is read again when the server rejects the token. Default: `TIDEMILL_TOKEN_FILE`. */
  tokenFile?: string
  /** Certificate of the cluster's authority, as PEM. Default: the file `TIDEMILL_CA`, read for each connection. */
  ca?: string
  /** Environment of flows and workers, such as `staging`. Default: `TIDEMILL_ENVIRONMENT`. */
  environment?: string
  /** Whether to ask the cluster for its other nodes. Turn it off behind a load balancer. Default: true. */
  discover?: boolean
}

/** One object may have the options of both a client and a worker. */
const OPTIONS = [
  ...['endpoints', 'token', 'tokenFile', 'ca', 'environment', 'discover', 'timeoutMs'],
  ...['name', 'concurrency', 'leaseMs', 'drainTimeoutMs', 'confirmDeliveries', 'keepRunning', 'warn'],
]

/** @internal */
export class Settings {
  readonly seeds: string[]
  readonly environment: string
  readonly discover: boolean
  readonly #isSecure: boolean
  readonly #caFile: string | undefined
  #ca: string | undefined
  readonly #tokenFile: string | undefined
  #token: string | undefined

  constructor(options: ConnectionOptions) {
    checkOptions(options, OPTIONS)
    const variable = (name: string) => process.env[name] || undefined
    this.#caFile = options.ca === undefined ? variable('TIDEMILL_CA') : undefined
    this.#ca = options.ca ?? (this.#caFile && readFileSync(this.#caFile, 'utf8'))
    // An empty name is probably a variable that is not set, which must not mean production.
    const environment = options.environment ?? process.env.TIDEMILL_ENVIRONMENT
    if (environment !== undefined && !/^([a-z][a-z0-9-]*|\*)$/.test(environment)) {
      throw new TypeError('environment: lowercase letters, digits and - are allowed, with a letter first')
    }
    this.environment = environment ?? ''
    this.discover = options.discover ?? true

    this.#tokenFile = options.tokenFile ?? (options.token === undefined ? variable('TIDEMILL_TOKEN_FILE') : undefined)
    const token = this.#tokenFile ? readToken(this.#tokenFile) : (options.token ?? variable('TIDEMILL_TOKEN'))
    this.#token = token === undefined ? undefined : checkToken(token)

    const endpoints = options.endpoints ?? variable('TIDEMILL_ENDPOINT') ?? '127.0.0.1:7450'
    const seeds = typeof endpoints === 'string' ? endpoints.split(',') : endpoints
    if (seeds.length === 0 || seeds.length > NODES_MAX) throw new RangeError(`endpoints: give 1 to ${NODES_MAX}`)
    this.#isSecure = this.#ca !== undefined || seeds.some((seed) => seed.trim().startsWith('https://'))
    this.seeds = [...new Set(seeds.map((seed) => this.address(seed)))]
  }

  /** Returns an endpoint as a URL. Throws if it is invalid, or if others could read the token on its way there. */
  address(endpoint: string): string {
    const parts = /^(?:(https?):\/\/)?([\w.-]+|\[[\da-f:.]+\]):([1-9]\d*)\/?$/i.exec(endpoint.trim())
    const [, scheme = this.#isSecure ? 'https' : 'http', host = '', port] = parts ?? []
    const address = `${scheme.toLowerCase()}://${host}:${port}`
    if (!parts || !URL.canParse(address)) {
      throw new TypeError(`the endpoint "${endpoint}" cannot be used: expected https://HOST:PORT or http://HOST:PORT`)
    }
    if (this.#token && address.startsWith('http:') && !/^(localhost|127(\.\d+){3}|\[::1\])$/.test(host)) {
      throw new TypeError(`the endpoint "${endpoint}" needs https://, because others could read the token on its way`)
    }
    return address
  }

  /** Returns the authorities for a new connection. */
  readCa(): string | undefined {
    try {
      if (this.#caFile && statSync(this.#caFile).isFile()) {
        const pem = readFileSync(this.#caFile, 'utf8')
        // Throws for an empty file, with which Node would trust its own authorities.
        new X509Certificate(pem)
        this.#ca = pem
      }
    } catch {
      // While the file is missing or invalid, its last valid content counts.
    }
    return this.#ca
  }

  headers(): Record<string, string> {
    return this.#token ? { authorization: `Bearer ${this.#token}` } : {}
  }

  /** Returns false if there is no file, or no token in it. The old token then stays in use. */
  readTokenAgain(): boolean {
    if (!this.#tokenFile) return false
    try {
      this.#token = checkToken(readToken(this.#tokenFile))
      return true
    } catch {
      return false
    }
  }
}

function readToken(path: string): string {
  const [file, bytes] = [openSync(path, 'r'), Buffer.alloc(TOKEN_BYTES_MAX + 1)]
  try {
    return bytes.toString('utf8', 0, readSync(file, bytes))
  } finally {
    closeSync(file)
  }
}

function checkToken(token: string): string {
  if (token.length <= TOKEN_BYTES_MAX && /^[!-~]+$/.test(token.trim())) return token.trim()
  throw new TypeError(`a token has 1 to ${TOKEN_BYTES_MAX} visible ASCII characters and no spaces`)
}
