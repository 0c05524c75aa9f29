# Tests of alerts.yml. Each test has several clusters: the alert must fire for odradek-sick, and must not for odradek-well or any further one.
rule_files:
  - alerts.yml
evaluation_interval: 1m

tests:
  - name: OdradekNodeDown
    # One failed scrape is no outage.
    interval: 1m
    input_series:
      - series: up{job="odradek-sick"}
        values: 0+0x40
      - series: up{job="odradek-well"}
        values: 1 1 1 1 1 0 1+0x5
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekNodeDown", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekClusterUnseen
    # A pod that is replaced has a new target.
    interval: 1m
    input_series:
      - series: up{job="odradek-sick", instance="a"}
        values: 1 1 stale
      - series: up{job="odradek-well", instance="a"}
        values: 1 1 stale
      - series: up{job="odradek-well", instance="b"}
        values: _ _ 1+0x20
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekClusterUnseen", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekNodeUnseen
    # The target of the second controller is gone. The healthy cluster has a combined node.
    interval: 1m
    input_series:
      - series: kafka_server_raft_metrics_number_of_voters{job="odradek-sick", instance="a"}
        values: 2+0x20
      - series: kafka_controller_kafkacontroller_activebrokercount{job="odradek-sick", instance="a"}
        values: 1+0x20
      - series: kafka_server_raft_metrics_current_epoch{job="odradek-sick", instance="a"}
        values: 1+0x20
      - series: kafka_server_raft_metrics_current_epoch{job="odradek-sick", instance="b"}
        values: 1 1 stale
      - series: kafka_server_kafkaserver_brokerstate{job="odradek-sick", instance="c"}
        values: 3+0x20
      - series: kafka_server_raft_metrics_number_of_voters{job="odradek-well", instance="a"}
        values: 2+0x20
      - series: kafka_controller_kafkacontroller_activebrokercount{job="odradek-well", instance="a"}
        values: 1+0x20
      - series: kafka_server_raft_metrics_current_epoch{job="odradek-well", instance="a"}
        values: 1+0x20
      - series: kafka_server_raft_metrics_current_epoch{job="odradek-well", instance="b"}
        values: 1+0x20
      - series: kafka_server_kafkaserver_brokerstate{job="odradek-well", instance="a"}
        values: 3+0x20
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekNodeUnseen", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekNoActiveController
    # The targets of all controllers are gone, and a broker remains.
    interval: 1m
    input_series:
      - series: up{job="odradek-sick", instance="broker"}
        values: 1+0x20
      - series: kafka_controller_kafkacontroller_activecontrollercount{job="odradek-sick", instance="a"}
        values: 1 1 stale
      - series: up{job="odradek-well", instance="broker"}
        values: 1+0x20
      - series: kafka_controller_kafkacontroller_activecontrollercount{job="odradek-well", instance="a"}
        values: 1+0x20
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekNoActiveController", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekNoActiveController
    # A standby controller reports 0.
    interval: 1m
    input_series:
      - series: kafka_controller_kafkacontroller_activecontrollercount{job="odradek-sick", instance="a"}
        values: 0+0x40
      - series: kafka_controller_kafkacontroller_activecontrollercount{job="odradek-sick", instance="b"}
        values: 0+0x40
      - series: kafka_controller_kafkacontroller_activecontrollercount{job="odradek-well", instance="a"}
        values: 1+0x40
      - series: kafka_controller_kafkacontroller_activecontrollercount{job="odradek-well", instance="b"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekNoActiveController", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekBrokerFenced
    # A restart fences a broker for a short time.
    interval: 1m
    input_series:
      - series: kafka_controller_kafkacontroller_fencedbrokercount{job="odradek-sick"}
        values: 1+0x40
      - series: kafka_controller_kafkacontroller_fencedbrokercount{job="odradek-well"}
        values: 0+0x8 1 1
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekBrokerFenced", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekOfflinePartitions
    interval: 1m
    input_series:
      - series: kafka_controller_kafkacontroller_offlinepartitionscount{job="odradek-sick"}
        values: 3+0x40
      - series: kafka_controller_kafkacontroller_offlinepartitionscount{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekOfflinePartitions", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekUncleanElection
    # An old election does not count.
    interval: 1m
    input_series:
      - series: kafka_controller_controllerstats_uncleanleaderelections_total{job="odradek-sick"}
        values: 0+0x15 1+0x10
      - series: kafka_controller_controllerstats_uncleanleaderelections_total{job="odradek-well"}
        values: 0 1+0x30
      - series: kafka_controller_controllerstats_uncleanleaderelections_total{job="odradek-resolved"}
        values: 0+0x15 1+0x10
      - series: odradek_losses_unacknowledged{job="odradek-resolved"}
        values: 0+0x15 1 0+0x10
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekUncleanElection", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekUnderMinIsr
    interval: 1m
    input_series:
      - series: kafka_server_replicamanager_underminisrpartitioncount{job="odradek-sick"}
        values: 2+0x40
      - series: kafka_server_replicamanager_underminisrpartitioncount{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekUnderMinIsr", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekUnderReplicated
    # A follower that restarts catches up within minutes.
    interval: 1m
    input_series:
      - series: kafka_server_replicamanager_underreplicatedpartitions{job="odradek-sick"}
        values: 2+0x40
      - series: kafka_server_replicamanager_underreplicatedpartitions{job="odradek-well"}
        values: 0+0x10 2+0x10
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekUnderReplicated", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekIsrFlapping
    # One restart changes many ISRs once.
    interval: 1m
    input_series:
      - series: kafka_server_replicamanager_isrshrinks_total{job="odradek-sick"}
        values: 0+1x30
      - series: kafka_server_replicamanager_isrexpands_total{job="odradek-sick"}
        values: 0+1x30
      - series: kafka_server_replicamanager_isrshrinks_total{job="odradek-well"}
        values: 0+0x21 500+0x8
      - series: kafka_server_replicamanager_isrexpands_total{job="odradek-well"}
        values: 0+0x22 500+0x8
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekIsrFlapping", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekLogDirectoryOffline
    interval: 1m
    input_series:
      - series: kafka_log_logmanager_logdirectoryoffline{job="odradek-sick"}
        values: 1+0x40
      - series: kafka_log_logmanager_logdirectoryoffline{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekLogDirectoryOffline", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekDiskCorrupt
    interval: 1m
    input_series:
      - series: odradek_log_directory_corrupt_replicas{job="odradek-sick"}
        values: 0+0x40
      - series: odradek_log_directory_corrupt_replicas{job="odradek-well"}
        values: 0+0x40
      - series: odradek_log_directory_repaired_replicas{job="odradek-sick"}
        values: 1+0x40
      - series: odradek_log_directory_repaired_replicas{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekDiskCorrupt", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekDiskFailing
    interval: 1m
    input_series:
      - series: odradek_log_directory_failing{job="odradek-sick"}
        values: 1+0x40
      - series: odradek_log_directory_failing{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekDiskFailing", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekReplicaNotRepaired
    interval: 1m
    input_series:
      - series: odradek_log_directory_corrupt_replicas{job="odradek-sick"}
        values: 1+0x40
      - series: odradek_log_directory_corrupt_replicas{job="odradek-well"}
        values: 1+0x10 0+0x30
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekReplicaNotRepaired", alertstate="firing"})
        eval_time: 35m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekDiskFull
    interval: 1m
    input_series:
      - series: odradek_log_directory_full{job="odradek-sick"}
        values: 1+0x40
      - series: odradek_log_directory_full{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekDiskFull", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekDiskFillingUp
    # Little free space is harmless while it does not shrink.
    interval: 1m
    input_series:
      - series: odradek_log_directory_usable_bytes{job="odradek-sick"}
        values: 250-1x40
      - series: odradek_log_directory_total_bytes{job="odradek-sick"}
        values: 1000+0x40
      - series: odradek_log_directory_usable_bytes{job="odradek-well"}
        values: 200+0x40
      - series: odradek_log_directory_total_bytes{job="odradek-well"}
        values: 1000+0x40
      - series: odradek_log_directory_usable_bytes{job="odradek-moving"}
        values: 250-1x40
      - series: odradek_log_directory_total_bytes{job="odradek-moving"}
        values: 1000+0x40
      - series: kafka_server_brokertopicmetrics_reassignmentbytesin_total{job="odradek-moving"}
        values: 0+1x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekDiskFillingUp", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekDiskFullSoon
    # A burst after a quiet time fills the disk long before the trend of hours shows it.
    interval: 1m
    input_series:
      - series: odradek_log_directory_usable_bytes{job="odradek-sick"}
        values: 900+0x30 800-100x5
      - series: odradek_log_directory_full{job="odradek-sick"}
        values: 0+0x40
      - series: odradek_log_directory_usable_bytes{job="odradek-well"}
        values: 900-5x40
      - series: odradek_log_directory_full{job="odradek-well"}
        values: 0+0x40
      - series: kafka_server_brokertopicmetrics_reassignmentbytesin_total{job="odradek-sick"}
        values: 0+1x40
      - series: odradek_log_directory_usable_bytes{job="odradek-moving"}
        values: 900+0x30 800-100x5
      - series: odradek_log_directory_full{job="odradek-moving"}
        values: 0+0x40
      - series: kafka_server_brokertopicmetrics_reassignmentbytesin_total{job="odradek-moving"}
        values: 0+0x30 100+100x5
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekDiskFullSoon", alertstate="firing"})
        eval_time: 34m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekCompactionFails
    interval: 1m
    input_series:
      - series: kafka_log_logcleanermanager_uncleanable_partitions_count{job="odradek-sick"}
        values: 1+0x40
      - series: kafka_log_logcleanermanager_uncleanable_partitions_count{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekCompactionFails", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekProduceErrors
    # Some errors are normal when leaders move.
    interval: 1m
    input_series:
      - series: kafka_network_requestmetrics_errors_total{job="odradek-sick", request="Produce", error="NONE"}
        values: 0+100x30
      - series: kafka_network_requestmetrics_errors_total{job="odradek-sick", request="Produce", error="NOT_ENOUGH_REPLICAS"}
        values: 0+20x30
      - series: kafka_network_requestmetrics_errors_total{job="odradek-well", request="Produce", error="NONE"}
        values: 0+100x30
      - series: kafka_network_requestmetrics_errors_total{job="odradek-well", request="Produce", error="NOT_ENOUGH_REPLICAS"}
        values: 0+1x30
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekProduceErrors", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekProduceSlow
    interval: 1m
    input_series:
      - series: kafka_network_requestmetrics_totaltime_seconds_bucket{job="odradek-sick", request="Produce", le="1.0"}
        values: 0+900x30
      - series: kafka_network_requestmetrics_totaltime_seconds_bucket{job="odradek-sick", request="Produce", le="5.0"}
        values: 0+1000x30
      - series: kafka_network_requestmetrics_totaltime_seconds_bucket{job="odradek-sick", request="Produce", le="+Inf"}
        values: 0+1000x30
      - series: kafka_network_requestmetrics_totaltime_seconds_bucket{job="odradek-well", request="Produce", le="1.0"}
        values: 0+999x30
      - series: kafka_network_requestmetrics_totaltime_seconds_bucket{job="odradek-well", request="Produce", le="5.0"}
        values: 0+1000x30
      - series: kafka_network_requestmetrics_totaltime_seconds_bucket{job="odradek-well", request="Produce", le="+Inf"}
        values: 0+1000x30
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekProduceSlow", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekBrokerBusy
    interval: 1m
    input_series:
      - series: kafka_network_socketserver_networkprocessoravgidlepercent{job="odradek-sick"}
        values: 0.1+0x40
      - series: kafka_network_socketserver_networkprocessoravgidlepercent{job="odradek-well"}
        values: 0.6+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekBrokerBusy", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekFewDescriptors
    interval: 1m
    input_series:
      - series: process_open_fds{job="odradek-sick"}
        values: 950+0x40
      - series: process_max_fds{job="odradek-sick"}
        values: 1000+0x40
      - series: process_open_fds{job="odradek-well"}
        values: 500+0x40
      - series: process_max_fds{job="odradek-well"}
        values: 1000+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekFewDescriptors", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekGroupLate
    # A group that catches up needs no help.
    interval: 1m
    input_series:
      - series: odradek_group_lag_max_seconds{job="odradek-sick", group="billing"}
        values: 700+60x30
      - series: odradek_group_lag_max_seconds{job="odradek-well", group="billing"}
        values: 9000-100x30
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekGroupLate", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekGroupLostRecords
    # The consumer's next commit hides the loss, and the alert outlasts it.
    interval: 1m
    input_series:
      - series: odradek_group_lost_records{job="odradek-sick", group="billing"}
        values: 0 0 9900 0+0x20
      - series: odradek_group_lost_records{job="odradek-well", group="billing"}
        values: 0+0x20
      - series: odradek_losses_unacknowledged{job="odradek-sick"}
        values: 0 0 1+0x20
      - series: odradek_group_lost_records{job="odradek-acknowledged", group="billing"}
        values: 0 0 9900 0+0x20
      - series: odradek_losses_unacknowledged{job="odradek-acknowledged"}
        values: 0 0 1 1 0+0x20
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekGroupLostRecords", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekQueueGivesUp
    interval: 1m
    input_series:
      - series: odradek_share_group_events_total{job="odradek-sick", group="workers", event="letter"}
        values: 0 0 3+0x20
      - series: odradek_share_group_events_total{job="odradek-well", group="workers", event="retried"}
        values: 0+5x20
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekQueueGivesUp", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: a group that gives up before its first scrape
    # Prometheus has only just discovered the healthy cluster, whose count is old.
    interval: 1m
    input_series:
      - series: up{job="odradek-sick", instance="a"}
        values: 1+0x30
      - series: odradek_share_group_events_total{job="odradek-sick", instance="a", group="workers", event="dropped"}
        values: _x20 1+0x10
      - series: up{job="odradek-well", instance="a"}
        values: _x20 1+0x10
      - series: odradek_share_group_events_total{job="odradek-well", instance="a", group="workers", event="dropped"}
        values: _x20 1+0x10
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekQueueGivesUp", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekRecordsLost
    interval: 1m
    input_series:
      - series: odradek_losses_unacknowledged{job="odradek-sick"}
        values: 0 0 1+0x20
      - series: odradek_losses_unacknowledged{job="odradek-well"}
        values: 0 1 0+0x20
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekRecordsLost", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekBalancerStuck
    interval: 1m
    input_series:
      - series: odradek_balance_problems{job="odradek-sick"}
        values: 0 0 1+0x20
      - series: odradek_balance_problems{job="odradek-well"}
        values: 0 1 1 0+0x20
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekBalancerStuck", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekUploadsStalled
    interval: 1m
    input_series:
      - series: odradek_remote_upload_wait_seconds{job="odradek-sick"}
        values: 3600+60x20
      - series: odradek_remote_upload_wait_seconds{job="odradek-well"}
        values: 0+60x20
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekUploadsStalled", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekBackupOld
    interval: 1m
    input_series:
      - series: odradek_remote_backup_age_seconds{job="odradek-sick"}
        values: 3600+60x20
      - series: odradek_remote_backup_age_seconds{job="odradek-well"}
        values: 0+60x20
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekBackupOld", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekRebalanceLoop
    interval: 1m
    input_series:
      - series: kafka_server_group_coordinator_metrics_group_completed_rebalance_count{job="odradek-sick"}
        values: 0+10x30
      - series: kafka_server_group_coordinator_metrics_consumer_group_rebalance_count{job="odradek-sick"}
        values: 0+0x40
      - series: kafka_server_group_coordinator_metrics_group_completed_rebalance_count{job="odradek-well"}
        values: 0+1x30
      - series: kafka_server_group_coordinator_metrics_consumer_group_rebalance_count{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekRebalanceLoop", alertstate="firing"})
        eval_time: 25m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekCoordinatorNotLoaded
    interval: 1m
    input_series:
      - series: kafka_server_group_coordinator_metrics_num_partitions{job="odradek-sick", state="active"}
        values: 9+0x40
      - series: kafka_server_group_coordinator_metrics_num_partitions{job="odradek-sick", state="failed"}
        values: 1+0x40
      - series: kafka_server_transaction_coordinator_metrics_num_partitions{job="odradek-sick", state="active"}
        values: 0+0x40
      - series: kafka_server_transaction_coordinator_metrics_num_partitions{job="odradek-sick", state="failed"}
        values: 0+0x40
      - series: kafka_server_group_coordinator_metrics_num_partitions{job="odradek-well", state="active"}
        values: 10+0x40
      - series: kafka_server_group_coordinator_metrics_num_partitions{job="odradek-well", state="failed"}
        values: 0+0x40
      - series: kafka_server_transaction_coordinator_metrics_num_partitions{job="odradek-well", state="active"}
        values: 0+0x40
      - series: kafka_server_transaction_coordinator_metrics_num_partitions{job="odradek-well", state="failed"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekCoordinatorNotLoaded", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekForeignRegistry
    interval: 1m
    input_series:
      - series: odradek_registry_foreign_records_total{job="odradek-sick"}
        values: 0+0x5 2+0x35
      - series: odradek_registry_foreign_records_total{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekForeignRegistry", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]

  - name: OdradekHangingTransaction
    interval: 1m
    input_series:
      - series: kafka_server_replicamanager_partitionswithlatetransactionscount{job="odradek-sick"}
        values: 1+0x40
      - series: kafka_server_replicamanager_partitionswithlatetransactionscount{job="odradek-well"}
        values: 0+0x40
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="OdradekHangingTransaction", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{ labels: '{job="odradek-sick"}', value: 1 }]
