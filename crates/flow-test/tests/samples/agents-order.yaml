flow: "docs/agents.md#name: order\n"
tests:
  - name: posts its message
    data: {item: 7}
    nodes: {post: {status: 201}}
    expect: {post: {sent: {method: POST, path: /Orders, body: {item: 7}}}}
