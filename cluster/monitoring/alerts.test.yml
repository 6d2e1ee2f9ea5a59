# Tests of alerts.yml: promtool test rules cluster/monitoring/alerts.test.yml
#
# Each test plays an incident, and lists all alerts that fire at that time. `0+60x20` means 0, 60, 120 and so on: one
# value for each minute. A failed scrape sets `up` to 0, and makes the other series of the node `stale`.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: healthy cluster
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1+0x30}
      - {series: 'tidemill_raft_leader_known_state{instance="a", partition="1"}', values: 1+0x30}
      - {series: 'tidemill_raft_leader_known_state{instance="b", partition="1"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="stalled"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="partition_stopped"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="node_unreachable"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="behind"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="disk_low"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="other_cluster"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="settings_differ"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="clock_wrong"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="clock_jumped"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="certificate_ends"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="secrets_unreadable"}', values: 0+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="journal_archive"}', values: 0+0x30}
      - {series: 'tidemill_store_disk_free_bytes{instance="a"}', values: 60000000000-1000000x30}
      - {series: 'tidemill_store_disk_size_bytes{instance="a"}', values: 100000000000+0x30}
      - {series: 'tidemill_store_fsync_duration_seconds_bucket{instance="a", le="0.005"}', values: 0+600x30}
      - {series: 'tidemill_store_fsync_duration_seconds_bucket{instance="a", le="+Inf"}', values: 0+600x30}
      - {series: 'tidemill_raft_commit_duration_seconds_bucket{instance="a", partition="1", le="0.01"}', values: 0+600x30}
      - {series: 'tidemill_raft_commit_duration_seconds_bucket{instance="a", partition="1", le="+Inf"}', values: 0+600x30}
      - {series: 'tidemill_actor_epochs_total{instance="a", partition="1"}', values: 3+0x30}
      - {series: 'tidemill_backlog_oldest_seconds{instance="a", partition="1"}', values: 2+0x30}
      - {series: 'tidemill_actor_commands_shed_total{instance="a", reason="queue"}', values: 7+0x30}
      - {series: 'tidemill_schedule_late_seconds_bucket{instance="a", le="10"}', values: 0+5x30}
      - {series: 'tidemill_schedule_late_seconds_count{instance="a"}', values: 0+5x30}
      - {series: 'tidemill_access_tokens_expiring{instance="a"}', values: 0+0x30}
      - {series: 'tidemill_actor_panics_total{instance="a", partition="1"}', values: 0+0x30}
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname) (ALERTS{alertstate="firing"})

  - name: dead node
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1+0x20}
      - {series: 'up{job="tidemill", instance="c"}', values: 1+0x1 0+0x20}
      - {series: 'tidemill_problem_count{instance="a", problem="node_unreachable"}', values: 0+0x1 1+0x20}
      - {series: 'tidemill_problem_count{instance="b", problem="node_unreachable"}', values: 0+0x1 1+0x20}
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillNodeDown"}', value: 1}
          - {labels: '{alertname="TidemillNodeUnreachable"}', value: 1}

  - name: a leader without a majority still has a follower
    interval: 1m
    input_series:
      - &scraped {series: 'up{job="tidemill", instance="a"}', values: 1x3400}
      - {series: 'tidemill_raft_leader_known_state{instance="a", partition="1"}', values: 0+0x20}
      - {series: 'tidemill_raft_leader_known_state{instance="b", partition="1"}', values: 1+0x20}
      - {series: 'tidemill_raft_leader_state{instance="a", partition="1"}', values: 0+0x20}
      - {series: 'tidemill_raft_leader_state{instance="b", partition="1"}', values: 0+0x20}
    promql_expr_test:
      - eval_time: 5m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillNoLeader"}', value: 1}

  - name: no majority
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_raft_leader_known_state{instance="a", partition="1"}', values: 1+0x1 0+0x20}
      - {series: 'tidemill_raft_leader_known_state{instance="a", partition="2"}', values: 1+0x1 0+0x20}
      - {series: 'tidemill_problem_count{instance="a", problem="stalled"}', values: 0+0x1 1+0x20}
    promql_expr_test:
      - eval_time: 5m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillNoLeader"}', value: 2}
          - {labels: '{alertname="TidemillStalled"}', value: 1}

  - name: disk that fills up
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_store_disk_free_bytes{instance="a"}', values: 40000000000-100000000x30}
      - {series: 'tidemill_store_disk_size_bytes{instance="a"}', values: 100000000000+0x30}
      - {series: 'tidemill_problem_count{instance="a", problem="disk_low"}', values: 0+0x20 1+0x10}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillDiskFilling"}', value: 1}
      - eval_time: 25m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillDiskFilling"}', value: 1}
          - {labels: '{alertname="TidemillDiskLow"}', value: 1}

  - name: flows wait for disk space
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_actor_commands_shed_total{instance="a", reason="disk"}', values: 1+1x10}
    promql_expr_test:
      - eval_time: 5m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillDiskScarce"}', value: 1}

  - name: hanging disk
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_problem_count{instance="a", problem="disk_hangs"}', values: 0 1 1}
    promql_expr_test:
      - eval_time: 2m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillDiskHangs"}', value: 1}

  - name: closed port and clone
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_problem_count{instance="a", problem="port_unreachable"}', values: 0 1 1 1}
      - {series: 'tidemill_problem_count{instance="b", problem="clone_rejected"}', values: 0 1 1 1}
      - {series: 'tidemill_problem_count{instance="c", problem="clone_rejected"}', values: 0 1 1 1}
    promql_expr_test:
      - eval_time: 0m
        expr: ALERTS
        exp_samples: []
      - eval_time: 3m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillCloneRejected"}', value: 1}
          - {labels: '{alertname="TidemillPortUnreachable"}', value: 1}

  - name: slow disk
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_store_fsync_duration_seconds_bucket{instance="a", le="0.25"}', values: 0+0x20}
      - {series: 'tidemill_store_fsync_duration_seconds_bucket{instance="a", le="0.5"}', values: 0+60x20}
      - {series: 'tidemill_store_fsync_duration_seconds_bucket{instance="a", le="+Inf"}', values: 0+60x20}
      - {series: 'tidemill_raft_commit_duration_seconds_bucket{instance="a", partition="1", le="0.5"}', values: 0+0x20}
      - {series: 'tidemill_raft_commit_duration_seconds_bucket{instance="a", partition="1", le="1"}', values: 0+60x20}
      - {series: 'tidemill_raft_commit_duration_seconds_bucket{instance="a", partition="1", le="+Inf"}', values: 0+60x20}
      - {series: 'tidemill_problem_count{instance="a", problem="behind"}', values: 0+0x1 1+0x20}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillNodeBehind"}', value: 1}
          - {labels: '{alertname="TidemillSlowCommits"}', value: 1}
          - {labels: '{alertname="TidemillSlowDisk"}', value: 1}

  - name: more requests than a leader can process
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_actor_commands_shed_total{instance="a", reason="queue"}', values: 0+600x20}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillOverload"}', value: 1}

  - name: agent whose line is cut for 10 minutes, and later for good
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_agents_absent{instance="a"}', values: 1x10 0x9 1x30}
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillAgentAbsent"}', value: 1}

  - name: absent agent during an election
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_agents_absent{instance="a"}', values: 1x9 0 1x10}
    promql_expr_test:
      - eval_time: 16m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillAgentAbsent"}', value: 1}

  - name: flood, and no workers
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_actor_commands_rejected_total{instance="a", code="TM0205"}', values: 0+600x20}
      - {series: 'tidemill_backlog_oldest_seconds{instance="a", partition="1"}', values: 0+60x20}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillOverload"}', value: 1}
          - {labels: '{alertname="TidemillStepsWait"}', value: 1}

  - name: clock that drifts, and late schedules
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_problem_count{instance="a", problem="clock_differs"}', values: 0+0x9 1+0x20}
      - {series: 'tidemill_schedule_late_seconds_bucket{instance="a", le="10"}', values: 0+0x20}
      - {series: 'tidemill_schedule_late_seconds_count{instance="a"}', values: 0+1x20}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillClockWrong"}', value: 1}
          - {labels: '{alertname="TidemillSchedulesLate"}', value: 1}

  - name: clock that has jumped by a hundred days
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_problem_count{instance="a", problem="clock_jumped"}', values: 0x5 1x5 0x20}
      - {series: 'tidemill_problem_count{instance="b", problem="time_ahead"}', values: 0x5 1x25}
    promql_expr_test:
      - eval_time: 8m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillTimeWrong"}', value: 2}
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillTimeWrong"}', value: 1}

  - name: first dead step of a flow
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_flow_steps_dead_total{instance="a", tenant="0", flow="flw_1"}', values: _x5 1+0x30}
    promql_expr_test:
      - eval_time: 7m
        expr: count by (alertname, flow) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillStepsDead", flow="flw_1"}', value: 1}
      - eval_time: 25m
        expr: count by (alertname) (ALERTS{alertstate="firing"})

  - name: last backup after two hours
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_backup_sent_total{instance="a"}', values: 0+0x120 1+0x2400}
      - {series: 'tidemill_backup_sent_total{instance="b"}', values: 0+0x2520}
    promql_expr_test:
      - eval_time: 37h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
      - eval_time: 39h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillNoBackup"}', value: 1}

  - name: tokens that expire, after one that was replaced in time
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_access_tokens_expiring{instance="a"}', values: 1+0x1440 0+0x60 2+0x1800}
    promql_expr_test:
      - eval_time: 25h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
      - eval_time: 51h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillTokensExpire"}', value: 1}

  - name: settings that differ for longer than a rolling restart takes
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_problem_count{instance="a", problem="settings_differ"}', values: 1+0x90}
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
      - eval_time: 70m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillSettingsDiffer"}', value: 1}

  - name: problems without a rule of their own
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_problem_count{instance="a", problem="worker_down"}', values: 1+0x20}
      - {series: 'tidemill_problem_count{instance="b", problem="worker_down"}', values: 1+0x20}
      - {series: 'tidemill_problem_count{instance="a", problem="electing"}', values: 0x12 1x8}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname, problem) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillOtherProblem", problem="worker_down"}', value: 1}

  - name: a panic before the first scrape
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_problem_count{instance="a", problem="logic_panicked"}', values: 1+0x5}
      - {series: 'tidemill_actor_panics_total{instance="a", partition="1"}', values: 1+0x5}
    promql_expr_test:
      - eval_time: 5m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillBug"}', value: 1}

  - name: everything else
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_problem_count{instance="a", problem="partition_stopped"}', values: 1+0x20}
      - {series: 'tidemill_actor_epochs_total{instance="a", partition="1"}', values: 0+1x20}
      - {series: 'tidemill_problem_count{instance="a", problem="certificate_ends"}', values: 1+0x20}
      - {series: 'tidemill_problem_count{instance="a", problem="secrets_unreadable"}', values: 1+0x20}
      - {series: 'tidemill_problem_count{instance="a", problem="journal_archive"}', values: 1+0x20}
      - {series: 'tidemill_problem_count{instance="a", problem="other_cluster"}', values: 1+0x20}
      - {series: 'tidemill_problem_count{instance="a", problem="work_set_aside"}', values: 1+0x20}
      - {series: 'tidemill_problem_count{instance="a", problem="schedules_paused"}', values: 1+0x20}
      - {series: 'tidemill_problem_count{instance="a", problem="logic_panicked"}', values: 0+0x5 1+0x20}
      - {series: 'tidemill_actor_panics_total{instance="a", partition="1"}', values: 0+0x5 1+0x20}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillBug"}', value: 1}
          - {labels: '{alertname="TidemillCertificateEnds"}', value: 1}
          - {labels: '{alertname="TidemillJournalArchive"}', value: 1}
          - {labels: '{alertname="TidemillLeaderChanges"}', value: 1}
          - {labels: '{alertname="TidemillOtherCluster"}', value: 1}
          - {labels: '{alertname="TidemillPartitionStopped"}', value: 1}
          - {labels: '{alertname="TidemillSchedulesPaused"}', value: 1}
          - {labels: '{alertname="TidemillSecretsKeyWrong"}', value: 1}
          - {labels: '{alertname="TidemillWorkSetAside"}', value: 1}

  - name: the last node stops too, and later all return
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1x4 0x9 1x5}
      - {series: 'up{job="tidemill", instance="b"}', values: 0x14 1x5}
      - {series: 'tidemill_raft_leader_known_state{instance="a", partition="1"}', values: 0x4 stale _x9 1x5}
    promql_expr_test:
      - eval_time: 5m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillNoLeader"}', value: 1}
          - {labels: '{alertname="TidemillNodeDown"}', value: 1}
      - eval_time: 10m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillClusterDown"}', value: 1}
          - {labels: '{alertname="TidemillNoLeader"}', value: 1}
          - {labels: '{alertname="TidemillNodeDown"}', value: 2}
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{alertstate="firing"})

  - name: single node that misses a scrape, and later stops
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1 1 0 1 1 0x5}
    promql_expr_test:
      - eval_time: 2m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
      - eval_time: 6m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillClusterDown", severity="critical"}', value: 1}
          - {labels: '{alertname="TidemillNodeDown", severity="warning"}', value: 1}

  - name: no targets
    interval: 1m
    input_series: []
    promql_expr_test:
      - eval_time: 2m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillClusterDown"}', value: 1}

  - name: a healthy cluster beside one that is down and one without a leader or backups
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", cluster="good", instance="a"}', values: 1x800}
      - {series: 'up{job="tidemill", cluster="down", instance="b"}', values: 0x800}
      - {series: 'up{job="tidemill", cluster="bad", instance="c"}', values: 1x800}
      - {series: 'tidemill_raft_leader_known_state{cluster="good", instance="a", partition="1"}', values: 1x800}
      - {series: 'tidemill_raft_leader_known_state{cluster="bad", instance="c", partition="1"}', values: 0x800}
      - {series: 'tidemill_backup_sent_total{cluster="good", instance="a"}', values: 0+1x800}
      - {series: 'tidemill_backup_sent_total{cluster="bad", instance="c"}', values: 0x800}
    promql_expr_test:
      - eval_time: 13h
        expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillClusterDown", cluster="down"}', value: 1}
          - {labels: '{alertname="TidemillNodeDown", cluster="down"}', value: 1}
          - {labels: '{alertname="TidemillNoLeader", cluster="bad"}', value: 1}
          - {labels: '{alertname="TidemillNoBackup", cluster="bad"}', value: 1}

  - name: tokens that expire on a single node that misses a scrape
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1x700 0 1x900}
      - {series: 'tidemill_access_tokens_expiring{instance="a"}', values: 1x700 stale 1x900}
    promql_expr_test:
      - eval_time: 26h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillTokensExpire"}', value: 1}

  - name: missed scrape after an old dead step
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1x19 0 1x20}
      - {series: 'process_start_time_seconds{job="tidemill", instance="a"}', values: 7x19 stale 7x20}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", tenant="0", flow="flw_1"}', values: 1x19 stale 1x20}
    promql_expr_test:
      - eval_time: 21m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
      - eval_time: 30m
        expr: count by (alertname) (ALERTS{alertstate="firing"})

  - name: 20 minutes without scrapes, in which steps of the flows 2 and 3 die
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1x19 0x19 1x20}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", tenant="0", flow="flw_1"}', values: 1x19 stale _x19 1x20}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", tenant="0", flow="flw_2"}', values: 1x19 stale _x19 2x20}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", tenant="0", flow="flw_3"}', values: _x40 1x20}
    promql_expr_test:
      - eval_time: 42m
        expr: count by (alertname, flow) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillStepsDead", flow="flw_2"}', value: 1}
          - {labels: '{alertname="TidemillStepsDead", flow="flw_3"}', value: 1}
      - eval_time: 51m
        expr: count by (alertname, flow) (ALERTS{alertstate="firing"})

  - name: dead steps after a restart, before its first scrape and long after it
    interval: 1m
    input_series:
      - {series: 'up{job="tidemill", instance="a"}', values: 1x19 0 1x40}
      - {series: 'process_start_time_seconds{job="tidemill", instance="a"}', values: 7x19 stale 1207x40}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", tenant="0", flow="flw_1"}', values: 1x19 stale 1x40}
      - {series: 'tidemill_flow_steps_dead_total{instance="a", tenant="0", flow="flw_2"}', values: 1x19 stale _x19 1x20}
    promql_expr_test:
      - eval_time: 22m
        expr: count by (alertname, flow) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillStepsDead", flow="flw_1"}', value: 1}
      - eval_time: 35m
        expr: count by (alertname, flow) (ALERTS{alertstate="firing"})
      - eval_time: 42m
        expr: count by (alertname, flow) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillStepsDead", flow="flw_2"}', value: 1}

  - name: certificate that ends while Prometheus keeps its connection
    interval: 1m
    input_series:
      - *scraped
      - {series: 'tidemill_problem_count{instance="a", problem="certificate_ended"}', values: 0 1x20}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TidemillCertificateEnded", severity="critical"}', value: 1}
