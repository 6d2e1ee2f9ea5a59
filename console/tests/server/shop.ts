// The invented shop of the pictures: its APIs, its connections and its flows.

import { type Server, createServer } from 'node:http'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'

const NAMES = ['Ada Bauer', 'Ben Cole', 'Cem Demir', 'Dora Eng', 'Jonas Abel', 'Eva Falk']
const TOTALS = [612.4, 89.9, 745, 35.5, 240, 120]
/** The last order cannot be delivered. */
const SOLD_OUT = 48214

interface Answer {
  status?: number
  body?: object
  /** How long the API takes, in ms. */
  takes: number
}

/** All APIs of the shop. They are behind a proxy, so that flows and pictures can name them as if they were real. */
export class Shop {
  /** The customer of one order has no address, which the CRM does not accept. */
  isFlawed = false
  readonly #server: Server
  /** Contacts that the CRM has rejected at first, because it was busy. */
  #busy = new Set<unknown>()

  private constructor() {
    this.#server = createServer(async (request, response) => {
      let text = ''
      for await (const part of request) text += part
      const { host, pathname } = new URL(request.url ?? '')
      const { status = 200, body = {}, takes } = this.#answer(host + pathname, text === '' ? {} : JSON.parse(text))
      setTimeout(() => {
        response.writeHead(status, { 'content-type': 'application/json' }).end(JSON.stringify(body))
      }, takes)
    })
  }

  static async open(): Promise<Shop> {
    const shop = new Shop()
    shop.#server.listen(0, '127.0.0.1')
    await once(shop.#server, 'listening')
    return shop
  }

  close(): void {
    this.#server.closeAllConnections()
    this.#server.close()
  }

  /** Returns the connections and flows as YAML. */
  get documents(): string {
    const { port } = this.#server.address() as AddressInfo
    return [...CONNECTIONS.map((connection) => proxied(connection, port)), ...FLOWS].join('\n---\n')
  }

  #answer(address: string, sent: Record<string, unknown>): Answer {
    switch (address) {
      case 'api.shop.example/v2/orders':
        this.#busy.clear()
        return { takes: 640, body: { orders: NAMES.map((_, index) => this.#order(index)) } }
      case 'warehouse.example/reservations':
        if (sent.order === SOLD_OUT) return { takes: 290, status: 409, body: { message: 'article 9931 is sold out' } }
        return { takes: 300 + (Number(sent.order) % 5) * 90 }
      case 'api.crm.example/v2/contacts':
        if (Number(sent.order) % 3 === 0 && !this.#busy.has(sent.order)) {
          this.#busy.add(sent.order)
          return { takes: 240, status: 503 }
        }
        if (sent.mail === null) return { takes: 210, status: 422, body: { message: '“mail” must not be empty' } }
        return { takes: 460, body: { id: `c-${String(sent.order)}` } }
      case 'mail.example/v3/messages':
        return { takes: 700 }
      default:
        return { takes: 120 }
    }
  }

  #order(index: number): object {
    const name = NAMES[index]
    const mail = this.isFlawed && index === 4 ? null : `${name.toLowerCase().replace(' ', '.')}@mail.example`
    return { order: 48209 + index, customer: { name, mail }, total: TOTALS[index] }
  }
}

function proxied(connection: string, port: number): string {
  return `${connection}\nnetworks: [127.0.0.0/8]\nproxy: http://127.0.0.1:${port}`
}

/** The secrets of the connections, as variables of the environment. */
export const SECRETS = { SHOP_KEY: 'rain-or-shine' }

const TOKEN = 'auth: {type: token, token: {env: SHOP_KEY}}'
const CONNECTIONS = [
  `name: CRM\nbaseUrl: http://api.crm.example/v2\n${TOKEN}\nheaders: {accept: application/json, x-tenant: acme-eu}`,
  `name: Mail\nbaseUrl: http://mail.example/v3\nauth: {type: apiKey, name: x-api-key, key: {env: SHOP_KEY}}`,
  `name: Shop\nbaseUrl: http://api.shop.example/v2\n${TOKEN}`,
  'name: Warehouse\nbaseUrl: http://warehouse.example\nauth: {type: basic, username: acme, password: {env: SHOP_KEY}}',
]

const FLOWS = [
  `name: orders-to-crm
description: Copies new orders to the CRM
labels: {team: sales}
trigger: {schedule: {cron: "*/15 * * * 1-5", timezone: Europe/Berlin}}
graph:
  nodes:
    - id: fetch
      componentId: http
      function: request
      connection: Shop
      fields:
        path: /orders
        pages: {next: "{% $response.body.next %}", items: "{% $response.body.orders %}"}
    - id: stock
      componentId: http
      function: request
      connection: Warehouse
      fields: {method: POST, path: /reservations, body: "{% {'order': order} %}", output: "{% $ %}"}
    - id: price
      componentId: transform
      function: jsonata
      fields:
        expression: |-
          {
            'order': order,
            'mail': customer.mail,
            'name': customer.name,
            'net': $round(total / 1.19, 2),
            'total': total,
            'source': 'shop'
          }
    - id: backorder
      componentId: http
      function: request
      connection: Warehouse
      fields: {method: POST, path: /backorders, body: "{% {'reason': error.message} %}"}
    - id: push
      componentId: http
      function: request
      connection: CRM
      timeout: 30s
      retry: {maxAttempts: 5, initialDelay: 500ms}
      fields: {method: POST, path: /contacts, body: "{% $ %}", idempotent: true}
    - id: greet
      componentId: http
      function: request
      connection: Mail
      fields: {method: POST, path: /messages, body: "{% {'to': mail} %}"}
    - id: report
      componentId: http
      function: request
      join: all
      connection: Shop
      fields: {method: POST, path: /reports, body: {done: true}}
  edges:
    - {source: fetch, target: stock}
    - {source: stock, target: price}
    - {source: stock, target: backorder, on: error}
    - {source: price, target: push}
    - {source: price, target: greet, config: {condition: total > 500}}
    - {source: push, target: report}
    - {source: backorder, target: report}`,
  `name: lead-intake
description: Takes leads from the website
label: "{% name %}"
trigger: {webhook: {reply: wait}}
graph:
  nodes:
    - {id: check, componentId: transform, function: jsonata, fields: {expression: "mail ? $ : $error('a lead needs a mail address')"}}
    - {id: push, componentId: http, function: request, connection: CRM, fields: {method: POST, path: /leads, body: "{% $ %}"}}
    - {id: answer, componentId: respond, function: reply, fields: {status: 201, body: {thanks: true}}}
  edges: [{source: check, target: push}, {source: push, target: answer}]`,
  `name: returns
description: Refunds parcels that came back
label: "parcel {% parcel %}"
trigger: {webhook: {reply: wait}}
graph:
  nodes:
    - {id: refund, componentId: http, function: request, connection: Shop, fields: {method: POST, path: /refunds, body: "{% $ %}"}}
    - {id: mail, componentId: http, function: request, connection: Mail, fields: {method: POST, path: /refunds, body: "{% $ %}"}}
    - {id: answer, componentId: respond, function: reply}
  edges: [{source: refund, target: mail}, {source: mail, target: answer}]`,
  `name: stock-nightly
description: Compares the stock with the warehouse
trigger: {schedule: {cron: "30 2 * * *", timezone: Europe/Berlin}}
graph:
  nodes:
    - {id: list, componentId: http, function: request, connection: Warehouse, fields: {path: /articles}}
    - {id: save, componentId: http, function: request, connection: Shop, fields: {method: PUT, path: /stock, body: "{% $ %}"}}
  edges: [{source: list, target: save}]`,
]

/** The names of the flows. */
export const NAMES_OF_FLOWS = FLOWS.map((flow) => flow.slice('name: '.length, flow.indexOf('\n')))
