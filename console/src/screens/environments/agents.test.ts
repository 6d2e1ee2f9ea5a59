import { create } from '@bufbuild/protobuf'
import { timestampFromMs } from '@bufbuild/protobuf/wkt'
import { expect, test } from 'vitest'
import { AgentStateSchema } from '../../api/generated/tidemill/v1/agent_pb'
import { agentLook, clockWords, joinCommand, machineLook } from './agents'

const AT = +new Date(2027, 2, 24, 10, 42)
const seenAt = timestampFromMs(AT)

test('agent says how many of its machines are connected', () => {
  const machines = [{ connected: true, machine: { seenAt } }, { machine: { seenAt } }, { machine: {} }]
  const agent = create(AgentStateSchema, { connected: true, machines })
  expect(agentLook(agent)).toEqual({ state: 'succeeded', words: 'Connected, 1 of 3 machines' })
  const words = agent.machines.map((machine) => machineLook(machine, AT).words)
  expect(words).toEqual(['Connected', 'Absent, last seen 10:42', 'Never connected'])
})

test('agent without a connected machine says when it was last seen', () => {
  const agent = create(AgentStateSchema, { absentSince: seenAt, machines: [{ machine: { seenAt } }] })
  expect(agentLook(agent, AT)).toEqual({ state: 'dead', words: 'Absent, last seen 10:42' })
  expect(agentLook(create(AgentStateSchema)).words).toBe('No machine has joined')
})

test('only a wrong clock is mentioned', () => {
  expect([900n, -120_000n, 120_000n].map(clockWords)).toEqual(['', '2 min behind', '2 min ahead'])
})

test('name of an agent cannot run as a command', () => {
  expect(joinCommand('https://a:7450', 'tdmj_1', '9f')).toBe('tidemill agent join https://a:7450 tdmj_1 --ca-hash 9f')
  expect(joinCommand("a'; rm $x", 'tdmj_1', '')).toBe("tidemill agent join 'a'\\''; rm $x' tdmj_1")
})
