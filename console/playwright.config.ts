import { defineConfig } from '@playwright/test'

const PORT = 4173

// Tests of pages with recorded data. Those with a real server are in tests/server, with a configuration of their own.
export default defineConfig({
  testDir: 'tests',
  testIgnore: '**/tests/server/**',
  fullyParallel: true,
  workers: 2,
  reporter: 'list',
  // `make test` runs on machines that are busy with other tests.
  timeout: 180_000,
  expect: { timeout: 60_000 },
  use: {
    // A page at a name without TLS lacks much of what it has on the own machine, such as the clipboard.
    baseURL: `http://console.test:${PORT}/console/`,
    viewport: { width: 1440, height: 900 },
    contextOptions: { reducedMotion: 'reduce' },
    launchOptions: {
      executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium',
      // Most people have scrollbars that take room.
      ignoreDefaultArgs: ['--hide-scrollbars'],
      args: [
        '--host-resolver-rules=MAP console.test 127.0.0.1',
        '--disable-background-networking',
        '--no-proxy-server',
        // A page from this folder has no address of its own, so Chromium would keep it from the server.
        ...(process.env.CONSOLE_DIR ? ['--disable-features=LocalNetworkAccessChecks'] : []),
      ],
    },
  },
  webServer: {
    command: `vite build --mode mock --logLevel warn && vite preview --mode mock --outDir dist-mock --host 127.0.0.1 --port ${PORT} --strictPort`,
    url: `http://127.0.0.1:${PORT}/console/`,
    // The command builds the console first.
    timeout: 600_000,
  },
})
