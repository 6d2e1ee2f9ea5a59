flow: "README.md#name: hello"
tests:
  - name: greets after two seconds
    data: {name: tide}
    nodes: {echo: {data: {text: Hello tide}}}
    expect: {took: 2s, echo: {received: {data: {text: Hello tide}}}}
