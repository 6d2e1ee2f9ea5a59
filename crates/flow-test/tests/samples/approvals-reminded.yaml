flow: "docs/approvals.md#name: reminded"
nodes: {approve: {status: 200}}
tests:
  - name: reminds with the same data, and then gives up
    data: {amount: 5}
    expect: {took: 3d, error: LOOP_LIMIT, again: {runs: 3}, pay: {runs: 0}}
