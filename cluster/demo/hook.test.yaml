flow: hook.yaml
tests:
  - name: keeps only the order
    data: {order: 7, note: not needed}
    expect: {output: {order: 7}}
