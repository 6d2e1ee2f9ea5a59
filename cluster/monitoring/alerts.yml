# Alert rules for Prometheus. docs/operations.md says how to install them, and what to do about each alert.
#
# The nodes decide what is a problem, and count it in `tidemill_problem_count`. `tidemill cluster status` shows the same list.
#
# `critical`: somebody must act now, because work waits or is about to. `warning`: somebody must act within a day.
#
# Each aggregation keeps the label `cluster`, so that a healthy cluster cannot hide a broken one in the same Prometheus.
groups:
  - name: tidemill
    rules:
      # All other critical alerts need the metrics of a node, so they cannot report this case.
      - alert: TidemillClusterDown
        # Service discovery may remove the targets of stopped nodes.
        expr: max by (cluster) (up{job="tidemill"}) == 0 or absent(up{job="tidemill"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot reach any node of the Tidemill cluster."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillclusterdown

      - alert: TidemillNodeDown
        expr: up{job="tidemill"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot reach the Tidemill node {{ $labels.instance }}."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillnodedown

      - alert: TidemillNoLeader
        # Of five nodes, one may still follow a leader that has lost its majority.
        # The last part keeps the alert firing when the last node stops too. Otherwise, it would be reported as resolved.
        expr: >-
          max by (cluster, partition) (tidemill_raft_leader_known_state) == 0
          or (max by (cluster, partition) (tidemill_raft_leader_state) == 0
            and min by (cluster, partition) (tidemill_raft_leader_known_state) == 0)
          or (max by (cluster, partition) (ALERTS{alertname="TidemillNoLeader", alertstate="firing"})
            and on (cluster) max by (cluster) (up{job="tidemill"}) == 0)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Partition {{ $labels.partition }} has no leader, so its executions wait."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillnoleader

      - alert: TidemillStalled
        expr: tidemill_problem_count{problem="stalled"} > 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "A leader on {{ $labels.instance }} has work, but commits nothing."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillstalled

      - alert: TidemillPartitionStopped
        expr: tidemill_problem_count{problem="partition_stopped"} > 0
        labels: {severity: critical}
        annotations:
          summary: "A partition has stopped on {{ $labels.instance }}, because its data is damaged."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillpartitionstopped

      - alert: TidemillNodeUnreachable
        expr: max by (cluster) (tidemill_problem_count{problem="node_unreachable"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A node has not answered the others for a minute. `tidemill cluster status` names it."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillnodeunreachable

      - alert: TidemillPortUnreachable
        expr: tidemill_problem_count{problem="port_unreachable"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No other node can connect to {{ $labels.instance }}."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillportunreachable

      - alert: TidemillCloneRejected
        expr: max by (cluster) (tidemill_problem_count{problem="clone_rejected"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "A clone of a node is running. `tidemill cluster status` shows its address."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillclonerejected

      - alert: TidemillNodeBehind
        expr: tidemill_problem_count{problem="behind"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not caught up with the leaders for 5 minutes."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillnodebehind

      - alert: TidemillOtherCluster
        expr: max by (cluster) (tidemill_problem_count{problem="other_cluster"}) > 0
        labels: {severity: critical}
        annotations:
          summary: "Another cluster with the same name runs. `tidemill cluster status` names its nodes."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillothercluster

      - alert: TidemillSettingsDiffer
        expr: max by (cluster) (tidemill_problem_count{problem="settings_differ"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The nodes have different settings. `tidemill cluster status` names them."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillsettingsdiffer

      - alert: TidemillDiskLow
        expr: tidemill_problem_count{problem="disk_low"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, so the node rejects new work."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemilldisklow

      - alert: TidemillDiskScarce
        expr: |
          sum by (cluster, instance) (
            rate(tidemill_actor_commands_shed_total{reason="disk"}[5m])
            or rate(tidemill_actor_commands_rejected_total{code="TM0201"}[5m])
          ) > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is filling up, so the flows that store the most get no new work."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemilldiskscarce

      - alert: TidemillDiskHangs
        expr: tidemill_problem_count{problem="disk_hangs"} > 0
        labels: {severity: critical}
        annotations:
          summary: "A read or write on the disk of {{ $labels.instance }} does not end."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemilldiskhangs

      - alert: TidemillDiskFilling
        expr: |
          tidemill_store_disk_free_bytes / tidemill_store_disk_size_bytes < 0.1
          or
          tidemill_problem_count{problem="inodes_scarce"} > 0
          or
          predict_linear(tidemill_store_disk_free_bytes[6h], 24 * 3600) < 0
            and tidemill_store_disk_free_bytes / tidemill_store_disk_size_bytes < 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will soon be full."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemilldiskfilling

      - alert: TidemillSlowDisk
        expr: histogram_quantile(0.95, rate(tidemill_store_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Syncs of the disk of {{ $labels.instance }} take up to {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillslowdisk

      - alert: TidemillSlowCommits
        expr: histogram_quantile(0.95, sum by (cluster, partition, le) (rate(tidemill_raft_commit_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Commits of partition {{ $labels.partition }} take up to {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillslowcommits

      - alert: TidemillLeaderChanges
        expr: sum by (cluster, partition) (increase(tidemill_actor_epochs_total[1h])) > 10
        labels: {severity: warning}
        annotations:
          summary: "The leader of partition {{ $labels.partition }} has changed {{ $value | humanize }} times in an hour."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillleaderchanges

      - alert: TidemillStepsWait
        expr: max by (cluster, partition) (tidemill_backlog_oldest_seconds) > 600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A step of partition {{ $labels.partition }} has waited for a worker for {{ $value | humanizeDuration }}."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillstepswait

      - alert: TidemillAgentAbsent
        # Only the leader of the catalog counts them, so an election must not restart the 15 minutes.
        expr: max by (cluster) (max_over_time(tidemill_agents_absent[90s])) > 0
        # A shorter cut of its line loses nothing.
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Agents without a connected machine: {{ $value }}."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillagentabsent

      # TM0205: too many steps wait for workers.
      - alert: TidemillOverload
        expr: |
          sum by (cluster) (
            rate(tidemill_actor_commands_shed_total{reason!="disk"}[5m])
            or rate(tidemill_actor_commands_rejected_total{code="TM0205"}[5m])
          ) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster rejects {{ $value | humanize }} requests per second, because it is overloaded."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemilloverload

      # Prometheus 3 writes the bound as 10.0.
      - alert: TidemillSchedulesLate
        expr: |
          sum by (cluster) (increase(tidemill_schedule_late_seconds_count[10m]))
            - sum by (cluster) (increase(tidemill_schedule_late_seconds_bucket{le=~"10|10.0"}[10m])) > 0.5
        labels: {severity: warning}
        annotations:
          summary: "Schedules were more than 10 s late in the last 10 minutes."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillscheduleslate

      # The counter of a flow begins with its first failure, which `increase` does not see. So the further parts find:
      # - a counter that is new. If the scrape 10 minutes ago failed, an earlier one decides whether it is new.
      # - a counter that has grown while the node was not scraped.
      # - a counter of a restarted node, which may have reached its old value before the first scrape.
      - alert: TidemillStepsDead
        expr: |
          sum by (cluster, tenant, flow) (
            increase(tidemill_flow_steps_dead_total[10m]) > 0
            or (tidemill_flow_steps_dead_total unless tidemill_flow_steps_dead_total offset 10m
              unless (last_over_time(tidemill_flow_steps_dead_total[1d] offset 10m)
                unless on (cluster, instance) up{job="tidemill"} offset 10m == 1))
            or tidemill_flow_steps_dead_total > last_over_time(tidemill_flow_steps_dead_total[1d] offset 10m)
            or (tidemill_flow_steps_dead_total and on (cluster, instance)
              process_start_time_seconds{job="tidemill"}
                != last_over_time(process_start_time_seconds{job="tidemill"}[1d] offset 10m))
          ) > 0
        labels: {severity: warning}
        annotations:
          summary: "Steps of the flow {{ $labels.flow }} have failed for good (tenant {{ $labels.tenant }})."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillstepsdead

      - alert: TidemillClockWrong
        expr: sum by (cluster, instance) (tidemill_problem_count{problem=~"clock_wrong|clock_differs"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the others."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillclockwrong

      - alert: TidemillTimeWrong
        expr: sum by (cluster, instance) (tidemill_problem_count{problem=~"clock_jumped|time_ahead"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The time that {{ $labels.instance }} uses differs from its clock."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemilltimewrong

      # Prometheus keeps its open connections, so it still reaches nodes that all new callers reject.
      - alert: TidemillCertificateEnded
        expr: tidemill_problem_count{problem="certificate_ended"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} has ended, so new connections to it fail."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillcertificateended

      - alert: TidemillCertificateEnds
        expr: sum by (cluster, instance) (tidemill_problem_count{problem=~"certificate_ends|certificate_unused|certificate_rejected"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends soon, or the node rejects its new one or that of another node."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillcertificateends

      - alert: TidemillSecretsKeyWrong
        expr: tidemill_problem_count{problem="secrets_unreadable"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read the stored secrets, because its key is missing or wrong."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillsecretskeywrong

      - alert: TidemillJournalArchive
        expr: tidemill_problem_count{problem="journal_archive"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Old records of the journal cannot be archived, or will be lost. `tidemill cluster status` says why."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemilljournalarchive

      - alert: TidemillTokensExpire
        # Without `last_over_time`, one missed scrape of a single node would restart the 25 hours.
        expr: max by (cluster) (last_over_time(tidemill_access_tokens_expiring[10m])) > 0
        # A token that has been replaced remains valid for a day.
        for: 25h
        labels: {severity: warning}
        annotations:
          summary: "Access tokens of programs that expire within 14 days: {{ $value }}."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemilltokensexpire

      - alert: TidemillNoBackup
        expr: sum by (cluster) (increase(tidemill_backup_sent_total[1d])) == 0
        for: 12h
        labels: {severity: warning}
        annotations:
          summary: "The cluster has had no backup for a day and a half."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillnobackup

      - alert: TidemillWorkSetAside
        expr: max by (cluster) (tidemill_problem_count{problem="work_set_aside"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "Executions or schedules stand still, because Tidemill has failed on them. `tidemill cluster status` names them."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillworksetaside

      - alert: TidemillSchedulesPaused
        expr: max by (cluster) (tidemill_problem_count{problem="schedules_paused"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Schedules are still paused after a restore. `tidemill cluster status` names their tenants."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillschedulespaused

      - alert: TidemillBug
        # The counter shows no increase if the panic came before the first scrape.
        expr: |
          increase(tidemill_actor_panics_total[1h]) > 0
          or on (cluster, instance) tidemill_problem_count{problem="logic_panicked"} > 0
        labels: {severity: warning}
        annotations:
          summary: "The logic of a partition has panicked on {{ $labels.instance }}, and was restarted."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillbug

      # All problems without a rule above, also those that a later release adds.
      - alert: TidemillOtherProblem
        expr: |
          max by (cluster, problem) (tidemill_problem_count{
            problem!~"behind|certificate_ends|certificate_rejected|certificate_unused|clock_differs|clock_jumped",
            problem!~"clock_wrong|clone_rejected|disk_hangs|disk_low|inodes_scarce|journal_archive|node_unreachable",
            problem!~"other_cluster|partition_stopped|port_unreachable|schedules_paused|secrets_unreadable|settings_differ",
            problem!~"certificate_ended|logic_panicked|stalled|time_ahead|work_set_aside"
          }) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The problem {{ $labels.problem }} has lasted for 10 minutes. `tidemill cluster status` says what to do."
          runbook_url: https://github.com/tidemill/tidemill/blob/main/docs/operations.md#tidemillotherproblem
