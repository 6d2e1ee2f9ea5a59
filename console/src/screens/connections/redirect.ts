/**
 * Returns the address to which the provider sends the browser back. `url` is that of the server. Follows `redirect_url` in
 * `crates/steps/src/oauth/authorize.rs`, and assumes that no `public_url` is a loopback address.
 */
export function redirectAddress(url: string): string {
  return `${url.replace(/:\/\/(127\.0\.0\.1|\[::1\]):/, '://localhost:')}/oauth/callback`
}

/**
 * Returns the server's text in the window of the provider, once the provider has sent it back. The browser allows this only
 * if the redirect address has the origin of the console.
 */
export function callbackText(page: Window | null): string {
  try {
    if (page?.location.pathname !== '/oauth/callback' || page.document.readyState !== 'complete') return ''
    return page.document.body.textContent?.trim() ?? ''
  } catch {
    return ''
  }
}
