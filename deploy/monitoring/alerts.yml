# Alert rules for Prometheus. `summary` states the effect, and `action` the remedy. docs/METRICS.md describes the metrics.
# The thresholds are a starting point. Test a change with `promtool test rules alerts_test.yml`.
groups:
  - name: odradek-cluster
    rules:
      - alert: OdradekNodeDown
        expr: up{job=~"odradek.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $labels.instance }} does not answer scrapes.
          action: >-
            Run `odradek status`. If the node has stopped, read the end of its log and start it. If it runs, check
            odradek.metrics.listener and the network.

      # The target of a pod that is pending or deleted is gone, not down. The next three rules notice what is absent.
      - alert: OdradekClusterUnseen
        expr: count by (job) (max_over_time(up{job=~"odradek.*"}[1d])) unless count by (job) (up)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $labels.job }} has no targets any more, so no other alert can fire for it.
          action: >-
            Run `odradek status`, and check the pods and Prometheus' discovery. If the cluster was removed, silence this
            alert for a day.

      # A combined node counts once for each role.
      - alert: OdradekNodeUnseen
        expr: >-
          max by (job) (kafka_server_raft_metrics_number_of_voters{job=~"odradek.*"})
          + max by (job) (kafka_controller_kafkacontroller_activebrokercount)
          - count by (job) (label_replace(kafka_server_raft_metrics_current_epoch, "role", "controller", "", "")
          or label_replace(kafka_server_kafkaserver_brokerstate, "role", "broker", "", "")) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $value }} controllers or serving brokers of {{ $labels.job }} report no metrics.
          action: >-
            Compare Prometheus' targets with `odradek quorum status` and `odradek broker list`. Start the node, or add its
            target.

      - alert: OdradekNoActiveController
        expr: >-
          (sum by (job) (kafka_controller_kafkacontroller_activecontrollercount) or 0 * count by (job) (up{job=~"odradek.*"})) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            No controller of {{ $labels.job }} reports that it is active. Without one, no leader is elected and no topic changes.
          action: Run `odradek quorum status`, and start or reconnect controllers until a majority runs.

      - alert: OdradekBrokerFenced
        expr: max by (job) (kafka_controller_kafkacontroller_fencedbrokercount) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $value }} brokers of {{ $labels.job }} are out of service.
          action: >-
            Run `odradek broker list`. Start the broker, end a fence with `odradek broker unfence`, or remove a broker
            that will not return with `odradek broker unregister`.

      - alert: OdradekOfflinePartitions
        expr: max by (job) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $value }} partitions of {{ $labels.job }} have no leader: clients can neither write nor read them.
          action: >-
            Run `odradek status`, and start the brokers that it names. If they are lost, `odradek elect` can choose
            another replica, which may lack records.

      # The alert ends with the ledger's entry, if that is resolved or acknowledged.
      - alert: OdradekUncleanElection
        expr: >-
          max by (job) (increase(kafka_controller_controllerstats_uncleanleaderelections_total[15m])) > 0
          unless max by (job) (odradek_losses_unacknowledged) == 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: >-
            A replica that was not in sync has become a leader in {{ $labels.job }}: acknowledged records may be lost.
          action: >-
            Find the partition in the active controller's log, and notify the owners of its topic. Set
            unclean.leader.election.enable=false where records matter more than availability.

  - name: odradek-replication
    rules:
      - alert: OdradekUnderMinIsr
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $value }} partitions that {{ $labels.instance }} leads refuse writes with acks=all.
          action: >-
            Run `odradek status`, and start or repair the followers that it names. Lower min.insync.replicas only if you
            accept fewer copies.

      - alert: OdradekUnderReplicated
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $value }} partitions that {{ $labels.instance }} leads lack a replica.
          action: >-
            Run `odradek status` to find the follower. If it runs, check its disk and its network, and remove throttles
            that a reassignment has left.

      - alert: OdradekIsrFlapping
        expr: >-
          rate(kafka_server_replicamanager_isrshrinks_total[5m]) > 0
          and rate(kafka_server_replicamanager_isrexpands_total[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Followers of {{ $labels.instance }} leave and rejoin the ISR again and again.
          action: >-
            Find the follower in the isr.changed lines of this broker's log. Check its disk, network and processor
            before you raise replica.lag.time.max.ms.

  - name: odradek-disks
    rules:
      - alert: OdradekLogDirectoryOffline
        expr: kafka_log_logmanager_logdirectoryoffline == 1
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: The log directory {{ $labels.logDirectory }} of {{ $labels.instance }} has failed.
          action: Read the cause in the broker's log. Repair or replace the disk, and restart the broker.

      - alert: OdradekDiskCorrupt
        expr: odradek_log_directory_corrupt_replicas + odradek_log_directory_repaired_replicas > 0
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} has found {{ $value }} corrupt replicas in {{ $labels.logDirectory }} within a day.
          action: The broker repairs them itself. Check the health of the disk and of the machine's memory.

      - alert: OdradekDiskFailing
        expr: odradek_log_directory_failing == 1
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: Corruption keeps recurring in {{ $labels.logDirectory }} of {{ $labels.instance }}.
          action: Move its replicas away with `odradek reassign disk` or `odradek broker decommission`, and replace the disk.

      - alert: OdradekReplicaNotRepaired
        expr: odradek_log_directory_corrupt_replicas > 0
        for: 30m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $value }} corrupt replicas in {{ $labels.logDirectory }} of {{ $labels.instance }} are not repaired.
          action: Run `odradek status`, which says what the repair waits for.

      - alert: OdradekDiskFull
        expr: odradek_log_directory_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            The log directory {{ $labels.logDirectory }} of {{ $labels.instance }} refuses clients' records for lack of
            space.
          action: >-
            Find the largest replicas with `odradek broker log-dirs`. Lower their retention, move them with `odradek
            reassign`, or enlarge the disk.

      # The next two rules do not extrapolate the copying of a reassignment, which ends by itself. `deriv` is the regression that
      # `predict_linear` uses, so the two cancel out.
      - alert: OdradekDiskFillingUp
        expr: >-
          predict_linear(odradek_log_directory_usable_bytes[6h], 24 * 3600) + on (job, instance) group_left() 24 * 3600 *
          (sum by (job, instance) (deriv(kafka_server_brokertopicmetrics_reassignmentbytesin_total[6h]) > 0)
          or 0 * count by (job, instance) (odradek_log_directory_usable_bytes)) < 0
          and odradek_log_directory_usable_bytes / odradek_log_directory_total_bytes < 0.3
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The log directory {{ $labels.logDirectory }} of {{ $labels.instance }} will be full within a day.
          action: >-
            Find the growing topics with `odradek top`. Lower their retention, move them with `odradek reassign`, or
            enlarge the disk.

      - alert: OdradekDiskFullSoon
        expr: >-
          predict_linear(odradek_log_directory_usable_bytes[5m], 1800) + on (job, instance) group_left() 1800 *
          (sum by (job, instance) (deriv(kafka_server_brokertopicmetrics_reassignmentbytesin_total[5m]) > 0)
          or 0 * count by (job, instance) (odradek_log_directory_usable_bytes)) < 0
          and odradek_log_directory_full == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            At its present rate, the log directory {{ $labels.logDirectory }} of {{ $labels.instance }} is full within half
            an hour.
          action: Find the growing topics with `odradek top`. Stop their producers, set a quota, or lower their retention.

      - alert: OdradekCompactionFails
        expr: kafka_log_logcleanermanager_uncleanable_partitions_count > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $value }} partitions in {{ $labels.logDirectory }} of {{ $labels.instance }} cannot be compacted, and
            grow.
          action: The broker's log names the partition and the cause. Check its files with `odradek log verify`.

  - name: odradek-requests
    rules:
      - alert: OdradekProduceErrors
        expr: >-
          sum by (job, instance) (rate(kafka_network_requestmetrics_errors_total{request="Produce", error!="NONE"}[5m]))
          / sum by (job, instance) (rate(kafka_network_requestmetrics_errors_total{request="Produce"}[5m])) > 0.05
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} refuses {{ $value | humanizePercentage }} of the produced batches.
          action: The dashboard of requests shows the error, and the broker's log names the client and the topic.

      - alert: OdradekProduceSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(kafka_network_requestmetrics_totaltime_seconds_bucket{request="Produce"}[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: One in a hundred writes to {{ $labels.instance }} takes longer than {{ $value | humanizeDuration }}.
          action: >-
            Compare the phases in the dashboard of requests. Local time points to this broker's disk or processor,
            remote time to followers or to syncs, and send time to the client's network.

      - alert: OdradekBrokerBusy
        expr: kafka_network_socketserver_networkprocessoravgidlepercent < 0.2
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: >-
            The threads of {{ $labels.instance }} are idle for only {{ $value | humanizePercentage }} of the time.
          action: >-
            Find the busiest clients with `odradek top`. Raise their linger.ms or fetch.min.bytes, spread the leaders
            with `odradek elect` or `odradek reassign`, or add cores.

      - alert: OdradekFewDescriptors
        expr: process_open_fds{job=~"odradek.*"} / process_max_fds > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors.
          action: Look for a client that leaks connections. Otherwise raise `ulimit -n` and restart the node.

  - name: odradek-coordinators
    rules:
      - alert: OdradekGroupLate
        expr: >-
          max by (job, group) (odradek_group_lag_max_seconds) > 600
          and max by (job, group) (deriv(odradek_group_lag_max_seconds[10m])) >= 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The group {{ $labels.group }} is {{ $value | humanizeDuration }} behind, and does not catch up.
          action: >-
            Run `odradek group why` with the name of the group. Delete a group that nobody uses with `odradek group
            delete`.

      - alert: OdradekGroupLostRecords
        expr: >-
          max by (job, group) (max_over_time(odradek_group_lost_records[15m])) > 0
          unless on (job) max by (job) (odradek_losses_unacknowledged) == 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: Up to {{ $value | humanize }} records were deleted before the group {{ $labels.group }} had read them.
          action: >-
            Run `odradek group why` with the name of the group. Produce the records again if they are needed, lengthen the
            retention, and run `odradek loss ack`.

      # A group can give up on a record before its first scrape, and `increase` does not see the first value of a series.
      - alert: OdradekQueueGivesUp
        expr: >-
          sum by (job, group, event) (increase(odradek_share_group_events_total{event=~"letter|dropped"}[15m]) > 0
          or (odradek_share_group_events_total{event=~"letter|dropped"} > 0 unless odradek_share_group_events_total offset 15m)
          and on (job, instance) up offset 15m)
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: 'The share group {{ $labels.group }} has given up on records ({{ $labels.event }}).'
          action: >-
            Run `odradek group why` and `odradek dlq list` with the name of the group. Replay the letters when their cause is
            fixed. A group without a topic for letters drops such records.

      - alert: OdradekRecordsLost
        expr: max by (job) (odradek_losses_unacknowledged) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: The ledger has {{ $value }} losses of records that nobody has acknowledged.
          action: >-
            Run `odradek loss list`. Produce the records again if they are needed, and run `odradek loss ack`.

      - alert: OdradekBalancerStuck
        expr: max by (job) (odradek_balance_problems) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The balancer needs operator action, or a whole rack is down.
          action: >-
            Run `odradek balance`, and follow its next command. Lost replicas may stay missing meanwhile.

      - alert: OdradekUploadsStalled
        expr: odradek_remote_upload_wait_seconds > 1800
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: >-
            A segment of {{ $labels.instance }} has not reached the object store for {{ $value }} s. The disks fill up.
          action: >-
            Run `odradek status`, and `odradek doctor --config FILE` with the broker's file.

      # The threshold is the default of odradek.remote.max.loss.ms.
      - alert: OdradekBackupOld
        expr: min by (job) (odradek_remote_backup_age_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The newest backup in the object store is {{ $value }} s old. A restore would lose all that came later.
          action: >-
            Run `odradek status`, which names the cause.

      - alert: OdradekRebalanceLoop
        expr: >-
          rate(kafka_server_group_coordinator_metrics_group_completed_rebalance_count[5m])
          + rate(kafka_server_group_coordinator_metrics_consumer_group_rebalance_count[5m]) > 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The groups that {{ $labels.instance }} coordinates rebalance more than six times a minute.
          action: >-
            Find the group with `odradek group lag`, and the causes in the history of `odradek group describe`. Usually
            members crash, or exceed max.poll.interval.ms.

      - alert: OdradekCoordinatorNotLoaded
        expr: >-
          sum by (job, instance) (kafka_server_group_coordinator_metrics_num_partitions{state!="active"}
          + kafka_server_transaction_coordinator_metrics_num_partitions{state!="active"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: >-
            {{ $value }} coordinators of groups or transactions on {{ $labels.instance }} do not serve.
          action: >-
            Look for coordinator.load_failed in the broker's log, and check the internal topic with
            `odradek topic verify`.

      - alert: OdradekForeignRegistry
        expr: max by (job) (increase(odradek_registry_foreign_records_total[15m])) > 0
        for: 0m
        labels: { severity: critical }
        annotations:
          summary: Another schema registry writes to _schemas in {{ $labels.job }}. Both may give one id to two schemas.
          action: >-
            Stop the other registry, and give its clients the brokers' URLs. Until then, let only one of the two register.

      - alert: OdradekHangingTransaction
        expr: kafka_server_replicamanager_partitionswithlatetransactionscount > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: >-
            Transactions beyond their timeout block read_committed consumers in {{ $value }} partitions of
            {{ $labels.instance }}.
          action: Run `odradek txn find-hanging`, and end each transaction with `odradek txn abort`.
