//! An Apache Kafka with Kerberos is adopted. Its files, keytabs, ACLs and clients stay as they are.

use anyhow::ensure;
use odradek_tests::cli::{CliOutput, odradek};
use odradek_tests::kafka::KafkaTools;
use odradek_tests::process::Process;
use odradek_tests::{Cluster, Spec, ensure_eq, wait_for};
use rustix::process::Signal;

use super::{LIMIT, Site};

#[test]
#[ignore = "long: Apache Kafka"]
fn a_kafka_with_kerberos_is_adopted_and_its_clients_go_on() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let Some(site) = Site::new(&["alice", "etl/batch", "http/localhost"])? else { return Ok(()) };
    let tools = tools.with_option(&site.options());
    let records = || -> anyhow::Result<usize> {
        Ok(site
            .odradek(&site.by_keytab("alice")?, "consume orders --from beginning --exit-at-end")?
            .out
            .lines()
            .count())
    };
    let of_kafka = std::cell::Cell::new(0);
    let prepare = |cluster: &Cluster| {
        site.configure(cluster)?;
        let mut processes = Vec::new();
        for node in cluster.nodes() {
            let config = node.config().display().to_string();
            tools.ok("kafka.tools.StorageTool", &["format", "-t", &cluster.cluster_id, "-c", &config])?;
            processes.push(Process::start(tools.command("kafka.Kafka", &[&config]), &node.dir.join("log"))?);
        }
        wait_for("Apache Kafka serves", LIMIT * 2, || site.as_admin("topic create orders --partitions 1").map(Some))?;
        site.as_admin("acl grant alice --operation read,write --topic orders")?;
        site.as_admin("acl grant ETL-BATCH --operation create --topic etl*")?;
        site.run_clients()?;
        site.odradek(&site.by_keytab("etl/batch")?, "topic create etl-1")?.expect(0, "is created")?;
        of_kafka.set(records()?);
        for process in processes.iter_mut().rev() {
            process.signal(Signal::TERM)?;
            process.wait(LIMIT)?;
        }
        let metadata = site.kdc.file("metadata");
        std::fs::rename(cluster.node("controller-1").data(), &metadata)?;
        let mut adopt = odradek("adopt --controller");
        adopt.arg(cluster.node("controller-1").config()).arg("--broker").arg(cluster.broker(1).config());
        adopt.arg("--metadata").arg(metadata).env("KAFKA_OPTS", site.options());
        let said = CliOutput::of(adopt)?.expect(0, "ACLs: 3")?;
        ensure!(!said.contains("cannot start"), "{said}");
        Ok(())
    };
    Spec::new(1, 1).small_internal_topics().run_prepared(prepare, |_| {
        site.run_clients()?;
        ensure!(of_kafka.get() > 0, "no client has run");
        ensure_eq!(records()?, 2 * of_kafka.get());
        let etl = site.by_keytab("etl/batch")?;
        site.odradek(&etl, "topic create etl-2")?.expect(0, "is created")?;
        site.odradek(&etl, "topic create other")?.expect(1, "AUTHORIZATION_FAILED").map(drop)
    });
    Ok(())
}
