flow: "docs/subflows.md#name: sync-customers"
tests:
  - name: greets each customer
    data: {customers: [{name: Ada}, {name: Bob}]}
    expect: {output: [Hello Ada, Hello Bob], sync-customer/greet: {runs: 2}}
