# Alerting rules for Prometheus, made for a scrape job named lockstep (deploy/prometheus.yml). Load it with rule_files.
# A job holds all instances in front of one destination. For a second destination, copy this file with its job's name.
# At two sites, one job holds the instances of both. The source is then the cluster with the clients.
# increase() misses an event from before a counter's first scrape, so `> 0 unless … offset` finds such counters.
# docs/reference/alerts.md lists the alerts, and `promtool test rules alerts_test.yml` tests them.
groups:
  - name: lockstep
    rules:
      - alert: LockstepSourceUnheard
        expr: |-
          min by (job, mirror) (lockstep_failover_source_unheard_seconds{job="lockstep"}) > 30
          unless on (job, mirror) lockstep_failover_verdict{job="lockstep", verdict="failed_over"} == 1
          unless on (job) min by (job) (lockstep_cluster_readable{job="lockstep"}) == 1
        labels: {severity: critical}
        annotations:
          summary: No instance has heard the source of mirror {{ $labels.mirror }} for {{ $value | humanizeDuration }}
          description: Decide whether to fail over. The first line of `lockstep status` says what that would lose.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#the-source-is-away
      - alert: LockstepFailoverNotReady
        expr: max by (job, mirror) (lockstep_failover_ready{job="lockstep"}) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Mirror {{ $labels.mirror }} is not ready for a failover
          description: The status page and `lockstep status` name each cause, with the command that mends it.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/status.md#what-needs-attention
      - alert: LockstepFailoverLoss
        expr: max by (job, mirror) (lockstep_failover_loss_seconds{job="lockstep"}) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A failover of mirror {{ $labels.mirror }} would lose up to {{ $value | humanizeDuration }} of records
          description: Set this rule's limit to the loss that you can bear. `lockstep status` names the partitions that are behind.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#lag-grows
      - alert: LockstepGroupsBehind
        expr: max by (job, mirror) (lockstep_failover_groups_back_seconds{job="lockstep"}) > 120
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: After a failover, groups of mirror {{ $labels.mirror }} would go back by up to {{ $value | humanizeDuration }}
          description: Their consumers would read those records again. `lockstep describe --groups` says what holds the offsets back.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/groups.md#states
      - alert: LockstepNeedsAttention
        expr: max by (job, mirror, kind) (lockstep_failover_troubles{job="lockstep", severity="warns"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Lockstep has had a warning of the kind {{ $labels.kind }} for half an hour
          description: It does not block a failover. The status page and `lockstep status` show its cause and remedy.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/status.md#what-needs-attention
      - alert: LockstepDrillFailed
        expr: |-
          max by (job, mirror) (lockstep_drill_last_ok{job="lockstep"}) == 0
          unless on (job, mirror) lockstep_failover_verdict{job="lockstep", verdict="failed_over"} == 1
        labels: {severity: warning}
        annotations:
          summary: The latest drill of mirror {{ $labels.mirror }} has failed
          description: A real failover may fail in the same way. The status page shows the step and the reason.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/how-to/drill.md#when-a-drill-fails
      - alert: LockstepDrillOverdue
        expr: |-
          time() - max by (job, mirror) (lockstep_drill_last_timestamp_seconds{job="lockstep"}) > 8 * 86400
          unless on (job, mirror) lockstep_failover_verdict{job="lockstep", verdict="failed_over"} == 1
        labels: {severity: warning}
        annotations:
          summary: Mirror {{ $labels.mirror }} has had no drill for more than eight days
          description: Check the timer that runs `lockstep drill`.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/how-to/drill.md#run-it-every-week
      - alert: LockstepClusterUnreadable
        expr: count by (job, cluster) (lockstep_cluster_readable{job="lockstep"} == 0)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.cluster }} can't be read by {{ $value }} of the instances
          description: Nothing is copied while it is down or cut off. If it has the clients, decide whether to fail over. `lockstep status` says what that would lose.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#a-cluster-cant-be-read
      # While the link is cut, neither site knows what the other does, so the rule compares the instances' open fronts.
      - alert: LockstepBothClustersTakeWrites
        expr: |-
          max by (job, cluster) (lockstep_cluster_in_use{job="lockstep"} * lockstep_cluster_readable{job="lockstep"} unless on (job, instance) lockstep_front_open{job="lockstep"} == 0) == 1
          unless on (job) sum by (job) (
            max by (job, cluster) (lockstep_cluster_in_use{job="lockstep"} * lockstep_cluster_readable{job="lockstep"} unless on (job, instance) lockstep_front_open{job="lockstep"} == 0)
          ) < 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.cluster }} takes writes, and so does the other one
          description: The records of one of them will have to be hidden. Take its site out of the clients' address. `lockstep status` says how to go on.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/how-to/switch.md#both-clusters-take-writes
      - alert: LockstepFrontShut
        expr: lockstep_front_open{job="lockstep"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: The front of mirror {{ $labels.mirror }} on {{ $labels.instance }} passes no requests on
          description: Its clients wait. A switch shuts the front only for a moment.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/how-to/switch.md#the-front-stays-shut
      - alert: LockstepClientsRefused
        expr: max by (job, mirror) (lockstep_failover_troubles{job="lockstep", kind="clients_refused"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Clients of mirror {{ $labels.mirror }} are refused at the cluster in use
          description: They had been accepted before. `lockstep status` names the clients, the error and the remedy.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/how-to/clients.md#clients-are-refused-after-a-switch
      - alert: LockstepClientsShutOut
        expr: max by (job) (lockstep_failover_troubles{job="lockstep", kind="clients_shut_out"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Clients can't get through Lockstep to the cluster in use
          description: A certificate is not valid, a broker has no port, or an instance is full. `lockstep status` names the instance and the remedy.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/status.md#clients-are-shut-out
      - alert: LockstepWritesHeld
        expr: max by (job, mirror) (lockstep_failover_troubles{job="lockstep", kind="held"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Clients of mirror {{ $labels.mirror }} wait for the other cluster
          description: Their topics have zero_loss, and the copy stands still. Mend it, or run `lockstep lift`. If the link is cut, ask first whether the other site has failed over.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/how-to/zero-loss.md#when-the-copy-stands-still
      - alert: LockstepTopicUnprotected
        expr: min by (job, mirror, topic) (lockstep_zero_loss_protected{job="lockstep"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Topic {{ $labels.topic }} has zero_loss, but is not protected
          description: A lost cluster could take acknowledged records along. `lockstep status` says why.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/how-to/zero-loss.md#when-the-copy-stands-still
      - alert: LockstepDown
        expr: absent(up{job="lockstep"} == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No Lockstep runs
          description: No instance of the job answers Prometheus. Clients that come through Lockstep reach nothing, and nothing is mirrored.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#an-instance-is-down
      - alert: LockstepInstanceDown
        expr: up{job="lockstep"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Lockstep instance {{ $labels.instance }} is down
          description: The others take its share over and serve its clients. Alignments and recoveries may wait for it.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#an-instance-is-down
      - alert: LockstepLedgerNotReadable
        expr: lockstep_ledger_readable{job="lockstep"} == 0 unless on (job, instance) lockstep_cluster_readable{job="lockstep"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't read the ledger"
          description: Clients of mirrored topics get retriable errors from this instance until it has read the ledger to its end again. Other topics are served.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#readyz-is-red
      - alert: LockstepSharesWithoutOwner
        expr: sum by (job) (lockstep_ledger_partitions_owned{job="lockstep"}) < 50 and on (job) count by (job) (lockstep_mirror_source_up{job="lockstep"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Only {{ $value }} of 50 shares of the mirrors have an owner
          description: The partitions in the others stand still, and take no failover. Instances are missing, or can't join the group __lockstep, or Prometheus does not scrape all of them.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#an-instance-is-down
      - alert: LockstepPartitionFailed
        expr: sum by (job, mirror, topic) (lockstep_mirror_partition_failed{job="lockstep"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Topic {{ $labels.topic }} of mirror {{ $labels.mirror }} has FAILED partitions ({{ $value }})
          description: They are not mirrored. `lockstep status` shows their errors. Lockstep tries again if a retry can help.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/errors.md#a-partition-is-failed
      - alert: LockstepTopicFailed
        expr: max by (job, mirror, topic, reason) (lockstep_topic_failed{job="lockstep"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Topic {{ $labels.topic }} of mirror {{ $labels.mirror }} can't be mirrored ({{ $labels.reason }})
          description: It will not be there at a failover. `lockstep describe` says why.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/errors.md#a-topic-cant-be-mirrored
      - alert: LockstepLag
        expr: max by (job, mirror, topic) (lockstep_mirror_lag_seconds{job="lockstep"}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Topic {{ $labels.topic }} of mirror {{ $labels.mirror }} is {{ $value | humanizeDuration }} behind
          description: A failover now would lack what the source has taken since. FAILED and PAUSED partitions count, and so do those whose source or destination is away.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#lag-grows
      - alert: LockstepSourceAway
        expr: |-
          lockstep_mirror_source_up{job="lockstep"} == 0
          unless on (job, mirror) lockstep_failover_verdict{job="lockstep", verdict="failed_over"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The source of mirror {{ $labels.mirror }} does not answer {{ $labels.instance }}
          description: This instance mirrors nothing from it, and readers here go on. If the site is lost, decide whether to fail over.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#the-source-is-away
      - alert: LockstepDestinationAway
        expr: |-
          (
            sum by (job, instance) (increase(lockstep_mirror_connect_errors_total{job="lockstep", side="destination"}[2m])) > 0
            or sum by (job, instance) (increase(lockstep_broker_dial_failures_total{job="lockstep"}[2m])) > 0
          ) unless on (job, instance) lockstep_cluster_readable{job="lockstep"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} can't connect to some brokers"
          description: They belong to the destination, or at two sites to either cluster. Partitions that they lead stand still, and their clients are disconnected until they have other leaders.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#a-destination-broker-is-down
      - alert: LockstepSourceRemovedRecords
        expr: |-
          lockstep_mirror_gaps_total{job="lockstep"} > 0 unless lockstep_mirror_gaps_total{job="lockstep"} offset 1h
          or increase(lockstep_mirror_gaps_total{job="lockstep"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: The source removed records of {{ $labels.topic }} before they were mirrored
          description: They are gone from this side. lockstep_mirror_gap_offsets_total counts them. Raise the source's retention, or find out why the mirror is behind.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#lag-grows
      - alert: LockstepGroupSyncStale
        expr: |-
          lockstep_groups_sync_age_seconds{job="lockstep"} > 600
          unless on (job, mirror) lockstep_failover_verdict{job="lockstep", verdict="failed_over"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Group offsets of mirror {{ $labels.mirror }} were synced {{ $value | humanizeDuration }} ago
          description: Consumers that move here now read again what they have read since. The limit fits groups.interval up to some minutes.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/groups.md#states
      - alert: LockstepLagUnknown
        expr: min by (job, mirror, topic) (lockstep_mirror_lag_known{job="lockstep"}) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The lag of {{ $labels.topic }} is unknown
          description: The source does not answer for some of its partitions, so nobody knows what a failover would lose.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#the-source-is-away
      - alert: LockstepLateWrites
        expr: sum by (job, mirror, topic) (lockstep_mirror_late_records{job="lockstep"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster that a failover has left has records of {{ $labels.topic }} that the other one lacks
          description: Move its producers, then run lockstep late list.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/how-to/failover.md#before-a-failback
      - alert: LockstepWindowFull
        expr: max by (job, mirror, topic) (lockstep_mirror_window_full{job="lockstep"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A failover would lose committed records of {{ $labels.topic }}
          description: A transaction is open on the source, and the records after it fit neither into memory nor into the spool. lockstep describe says why.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/transactions.md#the-spool
      - alert: LockstepDestinationDeletedRecords
        expr: max by (job, mirror, topic) (lockstep_mirror_retention_deleted_offsets{job="lockstep",on_source="kept"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The destination has deleted records of {{ $labels.topic }} that the source keeps
          description: A failover would lose them. Let the retention follow the source, then mirror the topic again.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/troubleshooting.md#the-destination-has-deleted-records
      - alert: LockstepGroupsDenied
        expr: lockstep_groups_source_denied{job="lockstep"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The source's user of mirror {{ $labels.mirror }} may not describe consumer groups
          description: Their offsets are not carried over, so their consumers start over after a failover.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/groups.md#groups-that-lockstep-may-not-see
      - alert: LockstepGroupsHeld
        expr: lockstep_groups_held_seconds{job="lockstep"} > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Group offsets of mirror {{ $labels.mirror }} wait for partitions that lag
          description: lockstep status names the partitions.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/groups.md#offsets-wait-for-output
      - alert: LockstepGroupsOwed
        expr: lockstep_groups_owed{job="lockstep"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Groups of mirror {{ $labels.mirror }} have not got their last offsets after a failover
          description: lockstep describe --groups says why.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/groups.md#at-a-failover
      - alert: LockstepDirectWriter
        expr: |-
          sum by (job, topic) (increase(lockstep_direct_writer_alarms_total{job="lockstep"}[1h])) > 0
          or sum by (job, topic) (increase(lockstep_mirror_foreign_batches_total{job="lockstep"}[1h])) > 0
          or sum by (job, topic) (lockstep_direct_writer_alarms_total{job="lockstep"} > 0 unless lockstep_direct_writer_alarms_total{job="lockstep"} offset 1h)
          or sum by (job, topic) (lockstep_mirror_foreign_batches_total{job="lockstep"} > 0 unless lockstep_mirror_foreign_batches_total{job="lockstep"} offset 1h)
        labels: {severity: warning}
        annotations:
          summary: Something writes to mirrored topic {{ $labels.topic }} past the proxy
          description: Clients never see those records; `lockstep diverged list` finds them.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/rights.md#rights-of-locksteps-own-users
      - alert: LockstepAclsNotInStep
        expr: |-
          lockstep_acl_sync_failures_total{job="lockstep"} > 0 unless lockstep_acl_sync_failures_total{job="lockstep"} offset 1h
          or increase(lockstep_acl_sync_failures_total{job="lockstep"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: ACLs of mirror {{ $labels.mirror }} can't be copied
          description: Clients that move here may lack rights, or keep some that they lost. The log says why.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/how-to/security.md#acls
      - alert: LockstepInternalFault
        expr: |-
          lockstep_closed_connections_total{job="lockstep", reason="internal"} > 0 unless lockstep_closed_connections_total{job="lockstep", reason="internal"} offset 1h
          or increase(lockstep_closed_connections_total{job="lockstep", reason="internal"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} closed a client's connection because of a fault of its own"
          description: The log has the details; please report it.
          runbook_url: https://github.com/lockstep-kafka/lockstep/blob/main/docs/reference/errors.md#why-a-client-was-disconnected
