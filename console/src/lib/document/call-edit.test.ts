import { expect, it } from 'vitest'
import { listOf, readGraph } from '../graph/graph'
import { expressionOf, setLoop, setWait, valueOf } from './call-edit'
import { readText } from './flow-text'

const CALL = { id: 'a', componentId: 'subflow', function: 'run' }

function changed(more: object, change: typeof setLoop, isOn: boolean): unknown {
  const document = { graph: { nodes: [{ ...CALL, ...more }] } }
  const text = change(JSON.stringify(document), readGraph(document).nodes[0], isOn)
  return listOf(readText(text).value, 'nodes')[0]
}

it('call loses the fields that its new kind does not allow', () => {
  const loop = { concurrency: 5, fields: { flow: 'b', each: [1], batch: 2, maxFailures: '5%' } }
  expect(changed(loop, setLoop, false)).toEqual({ ...CALL, fields: { flow: 'b' } })
  expect(changed({ fields: { data: 1 } }, setLoop, true)).toEqual({ ...CALL, fields: { each: '{% items %}' } })
  expect(changed({ fields: { output: 1 } }, setWait, false)).toEqual({ ...CALL, fields: { wait: false } })
})

it('expression comes back as it was typed', () => {
  for (const typed of ['', ' ', 'a ', ' a', "{'a': 1}\n", '7 %']) expect(expressionOf(valueOf(typed))).toBe(typed)
})

it('value with more than one expression is none', () => {
  for (const value of ['{% a %}/{% b %}', 'id {% a %}', ['{% a %}'], 1]) expect(expressionOf(value)).toBeUndefined()
})
