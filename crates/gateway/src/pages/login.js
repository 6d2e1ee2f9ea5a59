// Without HTTPS, a browser sends its cookies to all ports of a host, where the code of flows can listen. So the login is
// in `localStorage` instead, which belongs to one port, and this script sends it in a header. With HTTPS, no login is
// stored, and the server needs nothing from this script. The console reads the same key in `console/src/api/client.ts`.

const LOGIN = 'tidemill-login'
/** The parameter `state` of the last visit to a provider that this browser has begun. See `demand_proof` in `pages.rs`. */
const BEGUN = 'tidemill-begun'
/** These forms need no login, and their answer contains a new one. */
const ENTRANCES = ['/login/password', '/login/invitation']
/** These pages differ for people who are logged in. Other pages that need a login redirect to the first one. */
const PERSONAL = /^\/(login$|login\/oidc\/connect$|answer\/)/

/** Continues if the page at this address only hands over a login or leads to a provider. Returns whether it does. */
function goOn(page, address) {
  const link = page.querySelector('main a')
  if (link?.dataset.login) {
    localStorage.setItem(LOGIN, link.dataset.login)
  } else if (page.querySelector('meta[http-equiv=refresh]')) {
    // The author of a connection chooses the address of its provider, and could put another `state` into it.
    const source = new URL(address).pathname === '/oauth/start' ? address : link.href
    localStorage.setItem(BEGUN, new URL(source).searchParams.get('state') ?? '')
  } else {
    return false
  }
  location.replace(link.href)
  return true
}

/** Sends a request, and shows the answer in place of this page. A request with a body is a form. */
async function load(address, headers, body) {
  const login = localStorage.getItem(LOGIN)
  if (login) headers.authorization = `Bearer ${login}`
  const response = await fetch(address, { method: body ? 'POST' : 'GET', mode: 'same-origin', headers, body })
  if (new URL(response.url).pathname.startsWith('/console/')) return location.replace(response.url)
  const text = await response.text()
  const isPage = response.headers.get('content-type')?.startsWith('text/html')
  const page = new DOMParser().parseFromString(isPage ? text : '<title>Tidemill</title><main></main>', 'text/html')
  const [shown, main] = [document, page].map((one) => one.querySelector('main'))
  if (!isPage) main.textContent = text
  if (goOn(page, response.url)) return
  if (response.headers.has('refresh')) setTimeout(() => location.reload(), response.headers.get('refresh') * 1000)
  const hasEnded = main.querySelector('form[action="/login/password"]') || (address === '/login/end' && response.ok)
  if (hasEnded && localStorage.getItem(LOGIN) === login) localStorage.removeItem(LOGIN)
  // The person may have begun to type.
  if (main.innerHTML === served && !body) return
  history.replaceState(null, '', response.url)
  document.title = page.title
  shown.replaceWith(main)
  main.querySelector('[autofocus]')?.focus()
}

function complain() {
  alert('The server has not answered. Reload this page to see what has happened.')
}

/** After a double click, the second answer would say that the form is used up. */
let isSending = false

async function submit(event) {
  const form = event.target
  // Fields named `action` or `method` hide the properties of a form.
  const address = form.getAttribute('action') ?? location.href
  if (!localStorage.getItem(LOGIN) || form.getAttribute('method') !== 'post' || ENTRANCES.includes(address)) return
  event.preventDefault()
  if (isSending) return
  const body = new URLSearchParams(new FormData(form, event.submitter))
  isSending = true
  await load(address, {}, body).catch(complain)
  isSending = false
}

const served = document.querySelector('main').innerHTML
document.addEventListener('submit', submit)
if (document.querySelector('[data-repeat]')) {
  load(location.href, { 'x-tidemill-begun': localStorage.getItem(BEGUN) ?? '' }).catch(complain)
} else if (!goOn(document, location.href) && localStorage.getItem(LOGIN) && PERSONAL.test(location.pathname)) {
  load(location.href, {})
}
