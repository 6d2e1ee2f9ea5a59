import { describe, expect, it } from 'vitest'
import { changeField, fill, readForm } from './form'
import { readJson } from './json/tree'

function filled(form: object, typed: Record<string, string>, earlier = '') {
  const { json, wrong, texts } = fill(readForm(form), new Map(Object.entries(typed)), readJson(earlier))
  return { json: json.replace(/\s/g, ''), wrong: [...wrong.keys()], texts: [...texts.values()] }
}

describe('filled form', () => {
  it('has the types of its fields, with all digits', () => {
    const form = { a: 'string', b: 'integer', c: 'boolean', d: 'array' }
    expect(filled(form, { a: '12', b: '9007199254740993', c: 'false', d: '[1]' })).toMatchObject({
      json: '{"a":"12","b":9007199254740993,"c":false,"d":[1]}',
      wrong: [],
    })
  })

  it('needs only the fields that are not optional and have no default', () => {
    const form = { a: 'boolean', b: { type: 'string', optional: true }, c: { type: 'boolean', default: false } }
    expect(filled(form, { b: '' }, '{"b": "old"}')).toMatchObject({ json: '{}', wrong: ['a'] })
  })

  it.each([
    ['integer', '1.5'],
    ['integer', '007'],
    ['number', '1,5'],
    ['number', 'null'],
    ['object', '[]'],
    ['array', '['],
  ])('rejects as %s: %s', (type, text) => {
    expect(filled({ a: type }, { a: text })).toMatchObject({ wrong: ['a'], texts: [text] })
  })

  it('keeps and checks the earlier members that nobody has typed', () => {
    const form = { a: 'number', b: 'number', c: { type: 'string', optional: true } }
    expect(filled(form, { a: '2' }, '{"a": 1, "b": "x", "c": null, "other": 1}')).toEqual({
      json: '{"a":2,"b":"x","c":null,"other":1}',
      wrong: ['b'],
      texts: ['2', 'x', ''],
    })
  })
})

describe('changed field', () => {
  it('is as short as possible', () => {
    expect(changeField('string', { optional: true })).toEqual({ type: 'string', optional: true })
    expect(changeField({ type: 'string', optional: true }, { optional: false })).toBe('string')
  })

  it('keeps its default until it gets another type', () => {
    const field = { type: 'boolean', default: false }
    expect(changeField(field, { description: 'Why' })).toEqual({ ...field, description: 'Why' })
    expect(changeField(field, { type: 'number' })).toBe('number')
  })
})
