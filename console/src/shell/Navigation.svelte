<script lang="ts">
  import { cluster } from '../api/client'
  import { connection } from '../api/connection.svelte'
  import { session } from '../api/session.svelte'
  import { load } from '../lib/data.svelte'
  import { duration } from '../lib/run/time-words'
  import { href, route } from '../lib/route.svelte'
  import { type Theme, chosen } from '../lib/theme.svelte'
  import { now } from '../lib/time'
  import { PLACES, type Place } from '../screens'
  import { line } from '../screens/cluster/cluster'
  import Icon from '../ui/Icon.svelte'
  import Menu from '../ui/Menu.svelte'
  import { logOut } from './log-out'

  let { onfind }: { onfind: () => void } = $props()

  const status = load(async (signal) => (session.can('cluster.read') ? cluster.getStatus({}, { signal }) : undefined), {
    every: 15_000,
  })
  const trouble = $derived(status.data?.problems.slice(0, 1).map(line)[0])

  const places = $derived(PLACES.filter(({ needs }) => session.canSomewhere(needs)))
  const lost = $derived(
    connection.lostAt === undefined
      ? ''
      : duration(Math.max(1, Math.floor((now() - connection.lostAt) / 1000)) * 1000).replace(/\.0+ /, ' '),
  )

  const THEMES: { theme: Theme; label: string }[] = [
    { theme: 'system', label: 'Like the system' },
    { theme: 'light', label: 'Light' },
    { theme: 'dark', label: 'Dark' },
  ]

  function isCurrent({ path }: Place): boolean {
    return route.path === path || route.path.startsWith(`${path}/`)
  }

  /** The text on the menu's button. The button's name must contain it, because people say it to a voice control. */
  const you = $derived(session.isPerson ? session.principal.slice(5) : 'More')
</script>

{#snippet place(each: Place)}
  {const environment = $derived(each.inEnvironment ? route.get('environment') : '')}
  <a href={href(each.path, { environment })} aria-current={isCurrent(each) ? 'page' : undefined}>
    <Icon name={each.icon} size={20} />{each.label}
    {#if each.path === 'cluster' && trouble}<span class="trouble" title={trouble}>
        <span class="spoken">{trouble}</span>
      </span>{/if}
  </a>
{/snippet}

<nav aria-label="Console">
  <a class="mark" href={href('flows')} aria-label="Tidemill">
    <svg
      width="26"
      height="26"
      viewBox="0 0 24 24"
      fill="none"
      stroke="currentColor"
      stroke-width="1.7"
      aria-hidden="true"
    >
      <circle cx="12" cy="12" r="10.2" />
      <path
        stroke-linecap="round"
        d="M3 10.5c2.3 0 2.3-2 4.5-2s2.3 2 4.5 2 2.3-2 4.5-2 2.3 2 4.5 2M3.2 15.5c2.2 0 2.2-2 4.3-2s2.3 2 4.5 2 2.3-2 4.5-2 2.2 2 4.3 2"
      />
    </svg>
  </a>
  {#each places.filter(({ below }) => !below) as each (each.path)}{@render place(each)}{/each}
  <div class="below">
    <button type="button" onclick={onfind} title="Find (Ctrl K)"><Icon name="search" size={20} />Find</button>
    {#each places.filter(({ below }) => below) as each (each.path)}{@render place(each)}{/each}
    <Menu label="{you}: you and this page" look="you" from="left">
      {#snippet button()}<Icon name="person" size={20} />{you}{/snippet}
      {#if session.isPerson}
        <p class="who"><b>{you}</b><br />Tenant {session.tenant}</p>
      {/if}
      {#each THEMES as { theme, label } (theme)}
        <button type="button" onclick={() => chosen.choose(theme)} aria-pressed={chosen.theme === theme}>
          <span class="tick">{chosen.theme === theme ? '✓' : ''}</span>{label}
        </button>
      {/each}
      <a href={href('about')}><span class="tick"></span>About Tidemill</a>
      {#if session.isPerson}
        <!-- This page has the button that ends the login, and works without the console. -->
        <a
          href="/login"
          onclick={(event) => {
            event.preventDefault()
            void logOut()
          }}
        >
          <span class="tick"></span>Log out…
        </a>
      {/if}
    </Menu>
    <p class={['live', { lost }]} role="status">
      <span class="dot"></span>{lost ? `Lost ${lost}` : 'Live'}
    </p>
  </div>
</nav>

<style>
  nav {
    display: flex;
    flex-direction: column;
    flex: none;
    gap: 2px;
    width: 84px;
    padding: 14px 3px 8px;
    border-right: 1px solid var(--line);
    background: var(--paper);
    overflow: hidden auto;
    scrollbar-width: thin;
  }
  nav > a,
  nav .below > :is(a, button),
  nav :global(.you) {
    position: relative;
    display: flex;
    flex-direction: column;
    align-items: center;
    justify-content: center;
    gap: 3px;
    width: 100%;
    min-height: 50px;
    border: 0;
    border-radius: var(--round);
    background: none;
    color: var(--ink-2);
    font: 11px/16px var(--sans);
    text-decoration: none;
    cursor: pointer;
  }
  nav > a:hover,
  nav .below > :is(a, button):hover,
  nav :global(.you:hover) {
    color: var(--ink);
    background: var(--idle-soft);
  }
  nav a[aria-current] {
    background: var(--tide-soft);
    color: var(--ink);
    font-weight: 600;
  }
  nav > .mark {
    min-height: 30px;
    margin-bottom: 8px;
    color: var(--tide);
  }
  nav > .mark:hover {
    background: none;
    color: var(--tide);
  }
  .trouble {
    position: absolute;
    top: 7px;
    right: 20px;
    width: 8px;
    height: 8px;
    border-radius: 50%;
    background: var(--failed);
  }
  .below {
    display: flex;
    flex-direction: column;
    gap: 2px;
    margin-top: auto;
  }
  .who {
    padding: 6px 9px 8px;
  }
  .tick {
    width: 12px;
  }
  .live {
    display: flex;
    align-items: center;
    justify-content: center;
    gap: 5px;
    padding-top: 4px;
    color: var(--ink-3);
    font-size: 11px;
    line-height: 14px;
  }
  .dot {
    width: 7px;
    height: 7px;
    border-radius: 50%;
    background: var(--tide);
  }
  .lost .dot {
    background: var(--idle);
  }
  @media (max-height: 780px) {
    nav > a,
    nav .below > :is(a, button),
    nav :global(.you) {
      flex: none;
      gap: 1px;
      min-height: 43px;
    }
  }
  /* Only the signs have room. Screen readers still get the words. */
  @media (max-width: 600px) {
    nav {
      width: 46px;
    }
    nav > a,
    nav .below > :is(a, button),
    nav :global(.you) {
      gap: 0;
      min-height: 40px;
      font-size: 0;
      line-height: 0;
    }
    .live {
      gap: 0;
      font-size: 0;
    }
    .trouble {
      right: 4px;
    }
  }
</style>
