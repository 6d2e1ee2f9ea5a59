// Without HTTPS, a browser sends its cookies to all ports of a host, where the code of flows can listen. So the login is
// in `localStorage` instead, which belongs to one port, and this script sends it in a header. With HTTPS, no login is
// stored, and this script does nothing. The console reads the same key in `console/src/api/client.ts`.

const LOGIN = 'tidemill-login'
/** The parameter `state` of the single sign-on that this browser has begun. */
const BEGUN = 'tidemill-sign-on'
/** These forms need no login, and their answer contains a new one. */
const ENTRANCES = ['/login/password', '/login/invitation']
/** These pages differ for people who are logged in. Other pages that need a login redirect to the first one. */
const PERSONAL = /^\/(login$|login\/oidc\/connect$|answer\/)/

const stateOf = (address) => new URL(address).searchParams.get('state')

/** Stores the login that a page hands over, and continues. */
function keep(link) {
  // Another port can plant the cookie of somebody else's single sign-on, but cannot write here.
  const begun = localStorage.getItem(BEGUN)
  if (!ENTRANCES.includes(location.pathname) && (!begun || begun !== stateOf(location.href))) {
    return location.replace('/login')
  }
  localStorage.removeItem(BEGUN)
  localStorage.setItem(LOGIN, link.dataset.login)
  location.replace(link.href)
}

/** Sends a request with the login, and shows the answer in place of this page. A request with a body is a form. */
async function load(login, address, body) {
  const headers = { authorization: `Bearer ${login}` }
  const response = await fetch(address, { method: body ? 'POST' : 'GET', mode: 'same-origin', headers, body })
  if (new URL(response.url).pathname.startsWith('/console/')) return location.replace(response.url)
  const text = await response.text()
  const isPage = response.headers.get('content-type')?.startsWith('text/html')
  const page = new DOMParser().parseFromString(isPage ? text : '<title>Tidemill</title><main></main>', 'text/html')
  const [shown, main] = [document, page].map((one) => one.querySelector('main'))
  if (!isPage) main.textContent = text
  if (page.querySelector('meta[http-equiv=refresh]')) return location.replace(main.querySelector('a').href)
  const hasEnded = main.querySelector('form[action="/login/password"]') || (address === '/login/end' && response.ok)
  if (hasEnded && localStorage.getItem(LOGIN) === login) localStorage.removeItem(LOGIN)
  // The person may have begun to type.
  if (main.innerHTML === served && !body) return
  history.replaceState(null, '', response.url)
  document.title = page.title
  shown.replaceWith(main)
}

function submit(event) {
  const form = event.target
  // Fields named `action` or `method` hide the properties of a form.
  const address = form.getAttribute('action') ?? location.href
  const login = localStorage.getItem(LOGIN)
  if (!login || form.getAttribute('method') !== 'post' || ENTRANCES.includes(address)) return
  event.preventDefault()
  const body = new URLSearchParams(new FormData(form, event.submitter))
  load(login, address, body).catch(() => alert('The server has not answered. Reload this page to see what has happened.'))
}

const served = document.querySelector('main').innerHTML
const handed = document.querySelector('a[data-login]')
const stored = localStorage.getItem(LOGIN)
document.addEventListener('submit', submit)
if (handed) {
  keep(handed)
} else if (location.pathname === '/login/oidc/start') {
  localStorage.setItem(BEGUN, stateOf(document.querySelector('a').href) ?? '')
} else if (stored && PERSONAL.test(location.pathname)) {
  load(stored, location.href)
}
