// Flows to begin with. They need no worker, no connection and no network, and work with the defaults of their `input`.

export interface Sample {
  name: string
  title: string
  /** Describes the sample in a few words. */
  shows: string
  /** The built-in components that some builds lack, such as that of `make demo`. */
  needs?: string[]
  document: string
}

export const SAMPLES: Sample[] = [
  {
    name: 'large-orders',
    title: 'Turn a list into a spreadsheet',
    shows: 'Splits a list of orders, keeps the large ones, and makes an Excel file that you can download.',
    needs: ['table'],
    document: `name: large-orders
description: Makes an Excel file of the orders over a limit
label: "orders over {% limit %}"
input:
  limit: {type: number, default: 100, description: Smaller orders are left out}
  orders:
    type: array
    default:
      - {id: 48209, customer: Ada Bauer, total: 612.4}
      - {id: 48210, customer: Ben Cole, total: 89.9}
      - {id: 48211, customer: Cem Demir, total: 745}
      - {id: 48212, customer: Dora Eng, total: 135.5}
graph:
  nodes:
    - id: keep-large           # one message for each order that stays
      componentId: transform
      function: jsonata
      fields:
        expression: "orders[total > $$.limit]"
        items: true
    - id: add-tax
      componentId: transform
      function: jsonata
      fields:
        expression: "{'order': id, 'customer': customer, 'total': total, 'tax': $round(total * 19 / 119, 2)}"
    - id: excel                # waits for all orders; its output has the file
      componentId: table
      function: write
      join: all
      fields: {rows: "{% $ %}", format: xlsx, attachment: orders.xlsx}
  edges:
    - {source: keep-large, target: add-tax}
    - {source: add-tax, target: excel}
`,
  },
  {
    name: 'refund',
    title: 'Ask a person for approval',
    shows: 'Passes small refunds at once. Large ones wait up to three days for your answer in a form.',
    document: `name: refund
description: Refunds over 100 need the approval of a person
label: "{% amount %} for {% customer %}"
input:
  customer: {type: string, default: Ada Bauer}
  amount: {type: number, default: 240}
graph:
  nodes:
    - id: request
      componentId: transform
      function: jsonata
      fields:
        expression: "{'customer': customer, 'amount': amount}"
    - id: approve              # the wait survives a restart of the server
      name: Approve a refund
      componentId: wait
      function: message
      waitFor:
        form:
          approved: {type: boolean, description: Shall we pay?}
          reason: {type: string, optional: true}
        within: 3d
        output: "{% $merge([$, $response.body]) %}"
    - id: accept
      componentId: transform
      function: jsonata
      fields:
        expression: "{'text': 'We refund ' & amount & ' to ' & customer & '.'}"
    - id: decline
      componentId: transform
      function: jsonata
      fields:
        expression: "{'text': 'No refund for ' & customer & '.', 'reason': reason}"
  edges:
    - {source: request, target: approve, config: {condition: amount > 100}}
    - {source: request, target: accept, config: {condition: amount <= 100}}
    - {source: approve, target: accept, config: {condition: approved}}
    - {source: approve, target: decline, config: {condition: $not(approved)}}
`,
  },
  {
    name: 'shipping-price',
    title: 'Answer web requests',
    shows: 'A small API: it checks a parcel, and answers with its price. Publish it, and call its address.',
    document: `name: shipping-price
description: Answers requests with the price of a parcel. Its address is under Settings.
label: "parcel of {% kilograms %} kg"
trigger: {webhook: {reply: wait}}
input:
  kilograms: {type: number, default: 2.5}
  express: {type: boolean, default: false}
graph:
  nodes:
    - id: price
      componentId: transform
      function: jsonata
      fields:
        expression: |
          kilograms > 30
            ? $error('A parcel may weigh at most 30 kg.')
            : {'price': 4 + $ceil(kilograms) + (express ? 9 : 0), 'currency': 'EUR'}
    - id: answer
      componentId: respond
      function: reply
    - id: refuse
      componentId: respond
      function: reply
      fields: {status: 422}
  edges:
    - {source: price, target: answer}
    - {source: price, target: refuse, on: error}
`,
  },
]

/** The smallest flow that the server accepts: it returns its message. */
export const EMPTY = `name: new
graph:
  nodes:
    - id: first
      componentId: transform
      function: jsonata
      fields:
        expression: "$"
  edges: []
`
