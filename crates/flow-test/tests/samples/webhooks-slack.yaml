flow: "docs/webhooks.md#url_verification"
tests:
  - name: answers the challenge and does nothing else
    data: {type: url_verification, challenge: abc}
    expect: {reply: {body: abc}, handle: {runs: 0}}
  - name: answers events at once and handles them
    data: {type: event_callback}
    expect: {reply: {body: null}, handle: {runs: 1}}
  - name: handles buttons, which have no type
    data: {payload: "{}"}
    expect: {handle: {runs: 1}}
