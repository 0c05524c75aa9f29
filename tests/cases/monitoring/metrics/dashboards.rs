//! A real Prometheus scrapes the nodes with `strimzi.yml` and `confluent.yml`, and has the series that those families' panels select.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use odradek_tests::cluster::{free_port, repository};
use odradek_tests::process::Process;
use odradek_tests::{Cluster, http, wait_for};
use serde_json::Value;

use super::LIMIT;

/// The labels by which a family's panels select, and the series that they show.
const PANELS: [(&str, &[&str]); 3] = [
    (
        r#"namespace="local",strimzi_io_cluster="odradek",strimzi_io_name="odradek-kafka",kubernetes_pod_name=~"odradek-.+""#,
        &[
            "kafka_server_raftmetrics_append_records_rate{",
            "kafka_server_raftmetrics_fetch_records_rate{",
            "kafka_server_raftmetrics_commit_latency_avg{",
            r#"kafka_server_raftmetrics_current_state{current_state="leader","#,
            "kafka_server_raftmetrics_current_leader{",
            "kafka_server_raftmetrics_current_vote{",
            "kafka_server_raftmetrics_current_epoch{",
            "kafka_server_raftmetrics_high_watermark{",
            "kafka_server_raftmetrics_log_end_offset{",
            "kafka_server_brokermetadatametrics_last_applied_record_offset{",
            "kafka_network_socketserver_networkprocessoravgidle_percent{",
            "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent{",
            "kafka_server_socket_server_metrics_connection_count{",
            r#"kafka_server_brokertopicmetrics_bytesin_total{topic!="","#,
            r#"process_open_fds{container="kafka","#,
        ],
    ),
    (
        r#"job="kafka-broker",env="odradek""#,
        &[
            r#"kafka_server_brokertopicmetrics_messagesinpersec{topic!="","#,
            r#"kafka_server_brokertopicmetrics_bytesinpersec{topic!="","#,
            r#"kafka_server_brokertopicmetrics_bytesoutpersec{topic!="","#,
            r#"kafka_server_brokertopicmetrics_totalproducerequestspersec{topic!="","#,
            r#"kafka_server_brokertopicmetrics_totalfetchrequestspersec{topic!="","#,
            r#"kafka_network_requestmetrics_requestspersec{request="Produce","#,
            r#"kafka_network_requestmetrics_errorspersec{error!="NONE","#,
            "kafka_server_replicamanager_isrshrinkspersec{",
            "kafka_server_fetchsessioncache_incrementalfetchsessionevictionspersec{",
            "kafka_server_socketservermetrics_connection_count{",
            "kafka_server_kafkarequesthandlerpool_requesthandleravgidlepercent_oneminuterate{",
            r#"kafka_server_replicafetchermanager_maxlag{clientid="Replica","#,
            "kafka_log_log_size{",
        ],
    ),
    (
        r#"job="kafka-controller",env="odradek""#,
        &[
            "kafka_controller_controllerstats_uncleanleaderelectionspersec{",
            "kafka_controller_kafkacontroller_globaltopiccount{",
            "kafka_server_raft_metrics_high_watermark{",
        ],
    ),
];

/// Both files as one config, with the cluster's first broker and its active controller in place of the example's nodes.
fn config(cluster: &Cluster) -> anyhow::Result<String> {
    let mut config = "global: { scrape_interval: 1s }\nscrape_configs:\n".to_owned();
    for name in ["strimzi.yml", "confluent.yml"] {
        let text = fs::read_to_string(repository().join("deploy/monitoring").join(name))?;
        config += text.split_once("scrape_configs:\n").context("no scrape_configs")?.1;
    }
    for (port, node) in [(9292, cluster.broker(1)), (9392, cluster.active_controller()?)] {
        let example = Vec::from_iter((port..port + 3).map(|port| format!("\"127.0.0.1:{port}\""))).join(", ");
        ensure!(config.matches(&example).count() == 2, "{example} is not in both files");
        config = config.replace(&example, &format!("\"{}\"", node.metrics_address()?));
    }
    Ok(config)
}

pub(super) fn check(tool: &Path, cluster: &Cluster) -> anyhow::Result<()> {
    let dir = cluster.scratch("prometheus")?;
    fs::write(dir.join("prometheus.yml"), config(cluster)?)?;
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(tool);
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address", &address]);
    command.current_dir(&dir);
    let _prometheus = Process::start(command, &dir.join("log"))?;
    for (labels, selectors) in PANELS {
        for selector in selectors {
            let query = format!("{selector}{labels}}}");
            wait_for(&query, LIMIT, || {
                let response = http::get(&address, &http::url("/api/v1/query", &[("query", &query)]), &[])?;
                let found: Value = serde_json::from_str(&response.text()?)?;
                ensure!(found["data"]["result"].get(0).is_some(), "{found}");
                Ok(Some(()))
            })?;
        }
    }
    Ok(())
}
