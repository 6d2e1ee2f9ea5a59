flow: "docs/http.md#name: push-order"
tests:
  - name: sends the order below the base URL
    data: &order {customer: {id: a/b}, items: [{price: 2}, {price: 3}]}
    nodes: {order: {body: {ok: true}}}
    expect:
      order:
        sent:
          method: POST
          url: https://api.shop.example/v2/customers/a%2Fb/orders
          path: /customers/a%2Fb/orders
          body: {lines: [{price: 2}, {price: 3}], total: 5}
  - name: fails if the answer is not ok
    data: *order
    nodes: {order: {body: {ok: false}}}
    expect: {error: HTTP_FAIL_WHEN}
