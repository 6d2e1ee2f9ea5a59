// The address of the view. Every view is an address, with its filters in it, so that back and reload change nothing.

/** Path of the console on the server, with a slash at both ends. */
export const BASE = import.meta.env.BASE_URL

/** Values for the part of an address after the `?`. `undefined` and empty texts remove a value. */
export type Query = Record<string, string | number | undefined>

class Route {
  #url = $state.raw(new URL(location.href))

  /** The address below `/console/`, without slashes at its ends, such as `flows/orders-to-crm`. */
  readonly path = $derived(pathOf(this.#url))

  /** Grows with each step in the browser's history, forwards or back. An address that replaces another one is no step. */
  visit = $state.raw(0)

  /** Returns a function that tells whether the person is still here. Ask it before you lead them on after an `await`. */
  stay(): () => boolean {
    const { visit } = this
    return () => this.visit === visit
  }

  /** Returns a value after the `?`, or an empty text. */
  get(name: string): string {
    return this.#url.searchParams.get(name) ?? ''
  }

  /**
   * Changes some values after the `?` and keeps the others. With `replace`, the back button skips the present address:
   * use it for changes that somebody types or drags.
   */
  set(changes: Query, { replace = false } = {}): void {
    const url = new URL(this.#url)
    change(url.searchParams, changes)
    this.#show(url, replace)
  }

  /** Opens a view of the console. */
  go(path: string, { query = {} as Query, replace = false } = {}): void {
    this.#show(new URL(href(path, query), location.href), replace)
  }

  /** Follows a link to the console. */
  open({ href: address }: HTMLAnchorElement, { replace = false } = {}): void {
    this.#show(new URL(address), replace)
  }

  /** Reads the address again after somebody has pressed *Back*. */
  read(): void {
    this.#url = new URL(location.href)
    this.visit += 1
  }

  #show(url: URL, replace: boolean): void {
    if (url.href === this.#url.href) return
    if (replace) history.replaceState(null, '', url)
    else history.pushState(null, '', url)
    this.#url = url
    if (!replace) this.visit += 1
  }
}

/** The address of the present view. Reading it in a component or an effect follows its changes. */
export const route = new Route()

/** Returns the address of a view for a link. `path` is relative to `/console/`; encode names with `encodeURIComponent`. */
export function href(path: string, query: Query = {}): string {
  const values = new URLSearchParams()
  change(values, query)
  const text = values.toString()
  return BASE + path + (text && `?${text}`)
}

/** Opens links to the console without loading the page again. Returns a function that ends this. */
export function followLinks(): () => void {
  const click = (event: MouseEvent) => {
    const link = event.target instanceof Element && event.target.closest('a')
    const isPlain = event.button === 0 && !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey)
    if (!link || !isPlain || event.defaultPrevented || link.target || link.hasAttribute('download')) return
    const url = new URL(link.href)
    if (url.origin !== location.origin || !url.pathname.startsWith(BASE)) return
    event.preventDefault()
    route.open(link)
  }
  const back = () => route.read()
  document.addEventListener('click', click)
  addEventListener('popstate', back)
  return () => {
    document.removeEventListener('click', click)
    removeEventListener('popstate', back)
  }
}

function pathOf(url: URL): string {
  const path = url.pathname.startsWith(BASE) ? url.pathname.slice(BASE.length) : ''
  return path.replace(/^\/+|\/+$/g, '')
}

function change(values: URLSearchParams, changes: Query): void {
  for (const [name, value] of Object.entries(changes)) {
    if (value === undefined || value === '') values.delete(name)
    else values.set(name, String(value))
  }
}
