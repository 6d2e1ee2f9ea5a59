import { create } from '@bufbuild/protobuf'
import { expect, test } from 'vitest'
import { FlowSchema, FlowStatus } from '../../api/generated/tidemill/v1/flow_pb'
import { choicesOf, inOrder, sentence, suggested } from './deployments'

/** Returns a flow with its active versions. 0 means inactive. */
function flowWith(latestVersion: number, staging: number, production: number, takenBack: number[] = []) {
  const running = (version: number) => ({ version, status: version > 0 ? FlowStatus.ACTIVE : FlowStatus.INACTIVE })
  const deployments = [
    { environment: 'default', ...running(production), takenBack: takenBack.map((version) => ({ version })) },
    { environment: 'staging', ...running(staging) },
  ]
  return create(FlowSchema, { latestVersion, deployments })
}

test('default comes last', () => {
  expect(inOrder(['default', 'test', 'staging'])).toEqual(['staging', 'test', 'default'])
})

test('choices say where a version runs, and whether it was taken back', () => {
  expect(choicesOf(flowWith(3, 2, 1, [2]), 'default').map(({ label, from }) => [label, from])).toEqual([
    ['Version 3, the newest', ''],
    ['Version 2, active in staging, taken back', 'staging'],
    ['Version 1, active in default', ''],
  ])
})

test('old version is offered while it is active', () => {
  const versions = choicesOf(flowWith(500, 3, 0), 'default').map(({ version }) => version)
  expect([versions.length, ...versions.slice(-2)]).toEqual([101, 401, 3])
})

test('default gets the version of staging, and staging the newest', () => {
  expect([suggested(flowWith(9, 8, 7), 'default'), suggested(flowWith(9, 8, 7), 'staging')]).toEqual([8, 9])
  expect(suggested(flowWith(9, 8, 8), 'default')).toBe(8)
  expect(suggested(flowWith(9, 6, 7), 'default')).toBe(9)
})

test('stopped flow does not get a version that was taken back', () => {
  expect(suggested(flowWith(8, 8, 0, [8]), 'default')).toBe(7)
})

test('stopped flow gets the version that ran last, also if others have published or tried many since', () => {
  const flow = flowWith(500, 499, 0)
  for (const deployment of flow.deployments) deployment.lastActiveVersion = deployment.version || 1
  expect([suggested(flow, 'default'), suggested(flow, 'staging')]).toEqual([1, 500])
  expect(choicesOf(flow, 'default').at(-1)?.label).toBe('Version 1, ran last')
})

test('note of the server has the local time', () => {
  const at = new Date(2027, 2, 24, 2, 30)
  expect(sentence(`the schedule runs first at ${at.toISOString()}`, +at)).toBe('The schedule runs first at 02:30.')
})
