flow: "console/src/screens/flows/samples.ts#name: orders"
tests:
  - name: checks large orders, and reports once
    nodes:
      split: {messages: [{data: {total: 80}}, {data: {total: 740}}]}
      charge:
        - {when: {total: 80}, error: RATE_LIMITED, times: 2}
        - {when: {total: 80}, data: {total: 80}}
        - {when: {total: 740}, data: {total: 740}}
      thank: {data: {}, after: 700ms}
      check: {error: {code: NO_CREDIT, fatal: true}}
    expect:
      check: {attempts: 1, received: {data: {total: 740}}}
      alert: {runs: 1}
      report: {received: [{data: [{}, {}]}], returned: {data: {done: true}}}
