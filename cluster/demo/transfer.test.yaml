flow: transfer.yaml
tests:
  - name: books the orders of all pages
    nodes:
      fetch:
        - body: {next: "/orders?page=2", orders: [{id: 1, lines: [{price: 2}, {price: 3}]}]}
        - body: {orders: [{id: 2, lines: [{price: 7}]}]}
      book: {status: 201}
    expect:
      fetch: {sent: [{path: /orders, query: {}}, {path: /orders, query: {page: 2}}]}
      book: {sent: [{body: {order: 1, total: 5}}, {body: {order: 2, total: 7}}]}
  - name: repeats a booking without an answer, because the ledger knows idempotency keys
    nodes:
      fetch: {body: {orders: [{id: 1, lines: [{price: 2}]}]}}
      book: [{failure: noAnswer}, {status: 201}]
    expect:
      book: {runs: 1, attempts: 2, sent: {headers: {idempotency-key: {$contains: ""}}}}
