// Keeps the login: the person who uses the console, and their permissions.

import { access } from './client'
import { connection } from './connection.svelte'
import { type ApiError, apiError } from './error'
import { DEFAULT } from '../lib/environment'
import { BASE } from '../lib/route.svelte'

/** Time between two checks for a lost server or login, in ms. */
const PROBE = 2000

class Session {
  /** Such as `user:ada`. Empty until the server has answered. */
  principal = $state.raw('')
  tenant = $state.raw('')
  /** The address under which the server knows itself. */
  url = $state.raw('')
  /** Begins the addresses of webhooks, if they have a host name of their own. */
  webhooks = $state.raw('')
  /** The login has ended while the page was open. The page keeps its content. */
  ended = $state.raw(false)
  /** Why the console cannot begin. */
  error = $state.raw<ApiError>()
  #permissions = $state.raw<ReadonlySet<string>>(new Set())
  /** The permissions that count only in some environments. */
  #limited = $state.raw<ReadonlyMap<string, string[]>>(new Map())

  /**
   * Returns whether the person has a permission, such as `flows.control`. Hide what the server would reject. Without an
   * environment, the permission must count in all of them. An empty text means `default`.
   */
  can(permission: string, environment?: string): boolean {
    if (this.#permissions.has(permission)) return true
    return environment !== undefined && (this.#limited.get(environment || DEFAULT)?.includes(permission) ?? false)
  }

  /** Returns whether the person has a permission in at least one environment. */
  canSomewhere(permission: string): boolean {
    return this.can(permission) || this.environments.some((environment) => this.can(permission, environment))
  }

  /** Returns the environments that the person's grants name. */
  get environments(): string[] {
    return [...this.#limited.keys()]
  }

  /** Returns whether this server knows people. A node for development answers everybody. */
  get isPerson(): boolean {
    return this.principal.startsWith('user:')
  }

  /** Asks the server who the person is. Without a login, the browser goes to the page for it. */
  async begin(): Promise<void> {
    try {
      await this.#ask()
    } catch (reason) {
      const error = apiError(reason)
      if (error.kind === 'not_signed_in') location.assign(logInAddress(location.pathname + location.search))
      else this.error = error
    }
  }

  /** Notes that a request was rejected because the login has ended. */
  end(): void {
    if (this.principal) this.ended = true
  }

  /** Looks whether the person is logged in again, and whether the server answers again. */
  async check(): Promise<void> {
    try {
      await this.#ask()
    } catch {
      // The shell already shows the problem.
    }
  }

  async #ask(): Promise<void> {
    const me = await access.whoAmI({})
    // Another account has logged in. It must neither see the content of this page nor save its unsaved draft.
    if (this.principal && (me.principal !== this.principal || me.tenant !== this.tenant)) return location.reload()
    this.principal = me.principal
    this.tenant = me.tenant
    this.url = me.url
    this.webhooks = me.webhookUrl
    this.#permissions = new Set(me.permissions)
    this.#limited = new Map(me.environments.map(({ environment, permissions }) => [environment, permissions]))
    this.error = undefined
    if (this.ended) {
      this.ended = false
      connection.renew()
    }
  }
}

export const session = new Session()

/** Returns the page where people log in, which then leads to `next`. */
function logInAddress(next: string): string {
  return `/login?next=${encodeURIComponent(next)}`
}

/** Opens the page for the login in a window of its own, so that nothing on this page is lost. */
export function logInAgain(): void {
  open(logInAddress(`${BASE}logged-in`), '_blank', 'popup,width=480,height=640')
}

/** Looks for a server that does not answer, and for a login in another window. Returns a function that ends this. */
export function watchSession(): () => void {
  const timer = setInterval(() => {
    const needsLook = connection.lostAt !== undefined || session.ended || session.error?.isPassing
    if (needsLook && !document.hidden) void session.check()
  }, PROBE)
  return () => clearInterval(timer)
}
