// Describes agents, their machines, and the results of checks.

import type { AgentState, MachineState } from '../../api/generated/tidemill/v1/agent_pb'
import { duration } from '../../lib/run/time-words'
import { shellWord } from '../../lib/shell'
import { moment, ms } from '../../lib/time'
import type { State } from '../../ui/state'

/** A clock that differs by less is not worth a word, in ms. */
const CLOCK_TOLERANCE = 30_000

interface Look {
  state: State
  words: string
}

/** Returns the sign and the words for the state of an agent. */
export function agentLook({ connected, absentSince, machines }: AgentState, today = Date.now()): Look {
  if (machines.length === 0) return { state: 'none', words: 'No machine has joined' }
  if (!connected) return absent(ms(absentSince), today)
  const count = machines.filter((machine) => machine.connected).length
  const words = count < machines.length ? `Connected, ${count} of ${machines.length} machines` : 'Connected'
  return { state: 'succeeded', words }
}

/** Returns the sign and the words for the state of a machine. */
export function machineLook({ connected, machine }: MachineState, today = Date.now()): Look {
  return connected ? { state: 'succeeded', words: 'Connected' } : absent(ms(machine?.seenAt), today)
}

function absent(since: number | undefined, today: number): Look {
  if (since === undefined) return { state: 'none', words: 'Never connected' }
  return { state: 'dead', words: `Absent, last seen ${moment(since, today)}` }
}

/** Returns how a machine's clock differs from the cluster's, or an empty text if it hardly does. */
export function clockWords(aheadMs: bigint): string {
  const difference = Math.abs(Number(aheadMs))
  return difference < CLOCK_TOLERANCE ? '' : `${duration(difference)} ${aheadMs > 0n ? 'ahead' : 'behind'}`
}

/** Returns the command with which a machine joins an agent. A shell passes the address on unchanged. */
export function joinCommand(address: string, invitation: string, authorityHash: string): string {
  return `tidemill agent join ${shellWord(address)} ${invitation}${authorityHash && ` --ca-hash ${authorityHash}`}`
}
