# Tests of the queries in dashboard.json. crates/server/tests/monitoring.rs replaces each `<title: refId>` with the query of
# that panel, and runs promtool. alerts.test.yml explains the values.
tests:
  - name: dead steps count once, from the first one of a flow
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1x100}
      - {series: 'process_start_time_seconds{job="tidemill", instance="a"}', values: 0x100}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", flow="flw_1"}', values: _x5 5x9 7x85}
    promql_expr_test:
      - {eval_time: 4m, expr: &dead <Dead steps, last hour: A>, exp_samples: [{labels: '{}', value: 0}]}
      - {eval_time: 5m, expr: *dead, exp_samples: [{labels: '{}', value: 5}]}
      - {eval_time: 20m, expr: *dead, exp_samples: [{labels: '{}', value: 7}]}
      - {eval_time: 70m, expr: *dead, exp_samples: [{labels: '{}', value: 2}]}
      - {eval_time: 80m, expr: *dead, exp_samples: [{labels: '{}', value: 0}]}

  - name: dead steps before a restart, before its first scrape and long after it
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1x19 0 1x30}
      - {series: 'process_start_time_seconds{job="tidemill", instance="a"}', values: 0x19 stale 1230x30}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", flow="flw_1"}', values: _x5 2x14 stale 2x30}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", flow="flw_2"}', values: _x5 2x14 stale _x19 3x10}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", flow="flw_3"}', values: _x5 1x14 stale}
    promql_expr_test:
      - eval_time: 45m
        expr: &dead_by_flow <Dead steps by flow: A>
        exp_samples:
          - {labels: '{flow="flw_1"}', value: 4}
          - {labels: '{flow="flw_2"}', value: 5}
          - {labels: '{flow="flw_3"}', value: 1}

  - name: 20 minutes without scrapes, in which steps of the flows 2 and 3 die
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1x19 0x19 1x20}
      - {series: 'process_start_time_seconds{job="tidemill", instance="a"}', values: 0x19 stale _x19 0x20}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", flow="flw_1"}', values: _x5 1x14 stale _x19 1x20}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", flow="flw_2"}', values: _x5 1x14 stale _x19 2x20}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", flow="flw_3"}', values: _x40 1x20}
    promql_expr_test:
      - eval_time: 45m
        expr: *dead_by_flow
        exp_samples:
          - {labels: '{flow="flw_1"}', value: 1}
          - {labels: '{flow="flw_2"}', value: 2}
          - {labels: '{flow="flw_3"}', value: 1}

  - name: rates show a first burst, ignore a failed scrape, and show the same burst after a restart
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1x19 0 1x19}
      - {series: 'process_start_time_seconds{job="tidemill", instance="a"}', values: 0x19 stale 0x8 1770x10}
      - {series: 'tidemill_flow_attempts_failed_total{instance="a", flow="flw_1"}', values: &burst _x10 300x9 stale 300x19}
      - {series: 'tidemill_execution_ended_total{instance="a", state="failed"}', values: *burst}
      - {series: 'tidemill_actor_commands_shed_total{instance="a", reason="queue"}', values: *burst}
      - {series: 'tidemill_webhook_shed_total{instance="a", reason="held"}', values: *burst}
      - {series: 'tidemill_actor_commands_rejected_total{instance="a", code="TM0205"}', values: *burst}
    promql_expr_test:
      - {eval_time: 10m, expr: &attempts <Failed attempts by flow: A>, exp_samples: [{labels: '{flow="flw_1"}', value: 1}]}
      - {eval_time: 25m, expr: *attempts, exp_samples: [{labels: '{flow="flw_1"}', value: 0}]}
      - {eval_time: 30m, expr: *attempts, exp_samples: [{labels: '{flow="flw_1"}', value: 1}]}
      - {eval_time: 10m, expr: <Executions: B>, exp_samples: [{labels: '{state="failed"}', value: 5}]}
      - {eval_time: 10m, expr: <Rejected because of load: A>, exp_samples: [{labels: '{reason="queue"}', value: 5}]}
      - {eval_time: 10m, expr: <Rejected because of load: B>, exp_samples: [{labels: '{reason="held"}', value: 5}]}
      - {eval_time: 10m, expr: <Rejected because of load: C>, exp_samples: [{labels: '{}', value: 5}]}
