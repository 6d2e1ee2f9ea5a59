#!/usr/bin/env node
// The command `tidemill`: runs the program, and passes on signals and its exit code.

import { spawn } from 'node:child_process'
import { readFileSync, realpathSync } from 'node:fs'
import { constants } from 'node:os'
import { program } from './program.js'

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP', 'SIGQUIT'] as const

function fail(error: unknown): never {
  console.error(`error: ${(error as Error).message}`)
  process.exit(127)
}

/** A terminal sends ctrl-c to all its foreground processes. A second copy would turn a graceful stop into a hard one. */
function isInForeground(): boolean {
  try {
    const [, , group, , , foreground] = readFileSync('/proc/self/stat', 'utf8')
      .replace(/^.*\) /s, '')
      .split(' ')
    return group === foreground
  } catch {
    return process.stdin.isTTY
  }
}

try {
  const path = program()
  if (!path.includes('/') || realpathSync(path) === import.meta.filename) {
    throw new Error('TIDEMILL_BIN must be the path of the program itself, and not the command of the npm package')
  }
  // The handlers come first, so that no signal ends this process and leaves the program behind.
  for (const signal of SIGNALS)
    process.on(signal, () => (signal === 'SIGINT' && isInForeground()) || child.kill(signal))
  const child = spawn(path, process.argv.slice(2), { stdio: 'inherit' })
  child.on('error', fail)
  child.on('exit', (code, signal) => process.exit(signal ? 128 + constants.signals[signal] : code))
} catch (error) {
  fail(error)
}
