flow: "docs/approvals.md#name: refund"
nodes: {approve: {status: 200}, pay: {data: {}}}
tests:
  - name: pays after a yes
    data: {amount: 5}
    answers: {approve: {data: {approved: true}, by: ada, after: 2h}}
    expect:
      took: 2h
      approve: {sent: {body: {text: {$contains: "Refund 5 €? https://"}}}}
      pay: {received: {data: {amount: 5, approval: {approved: true}}}}
  - name: does not pay after a no
    data: {amount: 5}
    answers: {approve: {data: {approved: false}}}
    expect: {pay: {runs: 0}, escalate: {runs: 0}}
  - name: escalates after three days
    data: {amount: 5}
    expect: {took: 3d, approve: {error: WAIT_TIMEOUT}, pay: {runs: 0}, escalate: {runs: 1}}
