flow: "docs/flows.md#name: orders-to-crm"
nodes:
  fetch: {messages: [{data: {email: ada@example.com}}, {data: {name: without an address}}]}
tests:
  - name: pushes only orders with an address
    nodes: {push: {data: {}}}
    expect: {map: {runs: 2}, push: {received: [{data: {mail: ada@example.com}}]}, alert: {runs: 0}}
  - name: alerts if a push fails for good
    nodes: {push: {error: DOWN}}
    expect: {push: {attempts: 5, error: DOWN}, alert: {runs: 1}}
