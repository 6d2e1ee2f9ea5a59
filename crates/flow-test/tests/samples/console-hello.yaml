flow: "console/src/screens/flows/samples.ts#name: hello"
tests:
  - name: shows something with an empty message
    expect: {output: {text: HELLO TIDE!}, took: 2s}
