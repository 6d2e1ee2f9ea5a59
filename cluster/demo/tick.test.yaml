flow: tick.yaml
tests:
  - name: returns the time of its occurrence
    data: {scheduledTimestamp: "2027-01-04T09:00:00Z"}
    expect: {output: "2027-01-04T09:00:00Z"}
