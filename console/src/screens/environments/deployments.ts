// Describes what runs of a flow in an environment, and which versions can be deployed there.

import { type Deployment, type Flow, FlowStatus } from '../../api/generated/tidemill/v1/flow_pb'
import { DEFAULT, deploymentIn } from '../../lib/environment'
import { moment } from '../../lib/time'
import type { State } from '../../ui/state'

/** The dialog offers this number of the newest versions, all that are active somewhere, and the one that ran last. */
const VERSIONS_MAX = 100

/** Sorts environments as a version passes them: `default` comes last. */
export function inOrder(names: readonly string[]): string[] {
  return [...names.filter((name) => name !== DEFAULT).sort(), DEFAULT]
}

/** Returns the sign and the words for the status of a deployment. */
export function lookOf(deployment: Deployment | undefined): { state: State; words: string } {
  if (!deployment) return { state: 'none', words: 'Not deployed' }
  const { status, version, statusReason } = deployment
  if (status === FlowStatus.ACTIVE) return { state: 'succeeded', words: `Version ${version}` }
  if (status === FlowStatus.STARTING) return { state: 'running', words: `Starting version ${version}` }
  if (status === FlowStatus.STOPPING) return { state: 'running', words: 'Stopping' }
  return { state: statusReason ? 'failed' : 'skipped', words: 'Inactive' }
}

/** A version that somebody can deploy. */
export interface Choice {
  version: number
  /** Another environment in which the version is active, or an empty text. */
  from: string
  isTakenBack: boolean
  label: string
}

/** Returns the version that ran last in an environment in which the flow is stopped, and otherwise 0. */
function stoppedVersion(flow: Flow, environment: string): number {
  const deployment = deploymentIn(flow, environment)
  return deployment?.version === 0 ? deployment.lastActiveVersion : 0
}

/** Returns the versions that can be deployed to an environment, the newest first. */
export function choicesOf(flow: Flow, environment: string): Choice[] {
  const active = flow.deployments.filter(({ status }) => status === FlowStatus.ACTIVE)
  const newest = Array.from(
    { length: Math.min(flow.latestVersion, VERSIONS_MAX) },
    (_, age) => flow.latestVersion - age,
  )
  const last = stoppedVersion(flow, environment)
  const used = [last, ...active.map(({ version }) => version)].filter((version) => version > 0)
  const versions = [...new Set([...newest, ...used])].sort((a, b) => b - a)
  const takenBack = deploymentIn(flow, environment)?.takenBack ?? []
  return versions.map((version) => {
    const places = active.filter((each) => each.version === version).map((each) => each.environment)
    const isTakenBack = takenBack.some((back) => back.version === version)
    const facts = [
      `Version ${version}`,
      version === flow.latestVersion && 'the newest',
      places.length > 0 && `active in ${places.join(' and ')}`,
      version === last && 'ran last',
      isTakenBack && 'taken back',
    ]
    const from = places.find((name) => name !== environment) ?? ''
    return { version, from, isTakenBack, label: facts.filter(Boolean).join(', ') }
  })
}

/**
 * Returns the version with which the dialog opens. A stopped flow gets the version that ran last, because others may
 * have published the later ones. Otherwise, `default` gets a version that is active elsewhere, because somebody has
 * tried that one. The others get the newest. An inactive flow does not get a version that was taken back.
 */
export function suggested(flow: Flow, environment: string): number {
  const all = choicesOf(flow, environment)
  const active = deploymentIn(flow, environment)?.version ?? 0
  const good = active > 0 ? all : all.filter(({ isTakenBack }) => !isTakenBack)
  const resumed = good.find(({ version }) => version === stoppedVersion(flow, environment))
  const tried = environment === DEFAULT ? good.find(({ from, version }) => from && version >= active) : undefined
  return (resumed ?? tried ?? good.at(0) ?? all.at(0))?.version ?? 0
}

/** Returns a note of the server's check as a sentence, with its time in the browser's time zone. */
export function sentence(note: string, today = Date.now()): string {
  const text = note.replace(/\d{4}-\d\d-\d\dT[\d:.]+Z$/, (time) => moment(Date.parse(time), today))
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}.`
}

/** Returns an account of the journal for people: `ada` for `user:ada`. */
export function who(actor: string): string {
  return actor.replace(/^user:/, '')
}
