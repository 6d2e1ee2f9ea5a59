flow: "docs/webhooks.md#id: answer\n"
tests:
  - name: answers with the place of the order
    data: {id: 7}
    expect: {reply: {status: 201, headers: {location: /orders/7, cache-control: no-store}, body: {id: 7}}}
