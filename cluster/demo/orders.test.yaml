flow: orders.yaml
nodes:
  reserve: {data: {order: 2, total: 6}}
  charge: {data: {order: 2, total: 6}, after: 300ms}
  ship: {data: {order: 2, total: 6}}
tests:
  - name: maps the order and passes it through all workers
    data: {n: 2}
    expect: {took: 300ms, reserve: {received: {data: {order: 2, total: 6}}}, ship: {runs: 1}}
  - name: survives nine failures of a worker
    data: {n: 2}
    nodes:
      charge: [{error: BUSY, times: 9}, {data: {}}]
    expect: {charge: {attempts: 10}, ship: {runs: 1}}
  - name: charges no negative total
    data: {n: -1}
    nodes:
      reserve: {data: {order: -1, total: -3}}
    expect: {charge: {runs: 0}}
