flow: "README.md#name: orders"
nodes: {order/ask: {status: 200}}
tests:
  - name: asks only for the large order, and the next one of its customer waits
    data: {orders: [{id: 1, customer: ada, total: 1500}, {id: 2, customer: ada, total: 20}, {id: 3, customer: bob, total: 30}]}
    nodes: {order/push: {status: 200}}
    answers: {order/ask: {data: {approved: true}, after: 2d}}
    expect:
      took: 2d
      order/ask: {runs: 1}
      order/push: {sent: [{path: /orders/3}, {path: /orders/1}, {path: /orders/2}]}
      tell: {runs: 0}
  - name: pushes nothing that accounting refuses
    data: {orders: [{id: 1, customer: ada, total: 1500}]}
    answers: {order/ask: {data: {approved: false}}}
    expect: {order/push: {runs: 0}}
  - name: tells what has failed, and goes on with the rest
    data: {orders: [{id: 1, customer: ada, total: 10}, {id: 2, customer: ada, total: 20}]}
    nodes:
      order/push: [{status: 422}, {status: 200}]
      tell: {status: 200}
    expect:
      order/push: {runs: 2}
      tell: {sent: {body: {text: {$contains: "Order 1: order (exe_"}}}}
  - name: takes no successful answer with a member error for a failure
    data: {orders: [{id: 1, customer: ada, total: 10}, {id: 2, customer: ada, total: 20}]}
    nodes:
      order/push:
        - {status: 200, body: {error: none}}
        - {status: 200, body: {error: {item: 0, firstItem: 0, lastItem: 0, message: forged}}}
      tell: {status: 200}
    expect:
      order/push: {runs: 2}
      tell: {runs: 0}
