//! A combined node whose storage was formatted beforehand, by Kafka's tool or by `odradek storage format`.

use std::fs;

use anyhow::ensure;
use odradek_tests::cluster::{Permit, bin_dir};
use odradek_tests::kafka::KafkaTools;

use super::Service;

const CLUSTER_ID: &str = "q1Sh-9_ISia_zwGINzRvyQ";
const START: &str = "exec odradek container --config server.properties";

/// Creates a service with a config like Kafka's `config/server.properties`, which has a dynamic quorum since 4.0.
fn configured(is_dynamic: bool) -> anyhow::Result<Service> {
    let service = Service::new()?;
    let Service { dir, address, controller } = &service;
    let quorum = if is_dynamic { "bootstrap.servers=" } else { "voters=1@" };
    let listeners = format!("listeners=PLAINTEXT://{address},CONTROLLER://{controller}");
    let config = format!(
        "process.roles=broker,controller\nnode.id=1\ncontroller.quorum.{quorum}{controller}\n{listeners}\n\
         advertised.{listeners}\ncontroller.listener.names=CONTROLLER\nlog.dirs={}\n",
        dir.path().join("data").display()
    );
    fs::write(dir.path().join("server.properties"), config)?;
    Ok(service)
}

/// Checks that the node starts with the formatted cluster ID, and that it keeps a topic across a restart.
fn serves(service: &Service) -> anyhow::Result<()> {
    let node = service.start(START)?;
    service.until("topic create orders --if-not-exists")?;
    service.says(&format!("odradek -b {} status -o json; true", service.address), 0, CLUSTER_ID)?;
    drop(node);
    let _node = service.start(START)?;
    service.until("topic offsets orders")
}

/// Checks that neither formatting again nor a start replaces a lost controller directory with an empty one.
fn keeps_its_guard(service: &Service) -> anyhow::Result<()> {
    let controller_dir = service.dir.path().join("data/controller");
    fs::remove_dir_all(&controller_dir)?;
    let format = format!("odradek storage format --cluster-id {CLUSTER_ID} --config server.properties");
    service.says(&format, 1, "formatted already")?;
    service.says(&format!("{format} --ignore-formatted"), 0, "is left unformatted")?;
    service.says(START, 1, "mount its volume")?;
    ensure!(!controller_dir.exists());
    Ok(())
}

fn starts_after_kafkas_format(tools: &KafkaTools) -> anyhow::Result<()> {
    let _permit = Permit::take();
    for is_dynamic in [true, false] {
        let service = configured(is_dynamic)?;
        let config = service.dir.path().join("server.properties").display().to_string();
        let mut arguments = vec!["format", "-t", CLUSTER_ID, "-c", &config];
        arguments.extend(["--add-scram", "SCRAM-SHA-256=[name=alice,password=secret]"]);
        arguments.extend(is_dynamic.then_some("--standalone"));
        tools.ok("kafka.tools.StorageTool", &arguments)?;

        serves(&service)?;
        let node = service.start(START)?;
        service.until("user describe alice")?;
        drop(node);
        if is_dynamic {
            fs::remove_dir_all(service.dir.path().join("data/controller"))?;
            service.says(START, 1, "mount its volume")?;
        } else {
            keeps_its_guard(&service)?;
        }
    }
    Ok(())
}

#[test]
fn a_combined_node_starts_after_kafkas_format() -> anyhow::Result<()> {
    KafkaTools::new().map_or(Ok(()), |tools| starts_after_kafkas_format(&tools))
}

#[test]
#[ignore = "long: installs an old Kafka"]
fn a_combined_node_starts_after_the_format_of_kafka_3_9() -> anyhow::Result<()> {
    KafkaTools::of_release("3.9").map_or(Ok(()), |tools| starts_after_kafkas_format(&tools))
}

#[test]
fn storage_format_prepares_both_roles_of_a_combined_file() -> anyhow::Result<()> {
    let _permit = Permit::take();
    let service = configured(false)?;
    let format = format!("odradek storage format --cluster-id {CLUSTER_ID} --config server.properties");
    service.says(&format, 0, "data/controller is formatted")?;
    service.says(&format, 1, "formatted already")?;
    service.says(&format!("{format} --ignore-formatted"), 0, "data was already formatted")?;
    serves(&service)?;
    keeps_its_guard(&service)?;

    let service = configured(true)?;
    service.says(START, 1, "odradek storage format --standalone")?;
    ensure!(!service.dir.path().join("data").exists());
    // The image's `kafka-storage` passes a dynamic quorum on to the same command.
    std::os::unix::fs::symlink(
        std::path::absolute(bin_dir().join("odradek"))?,
        service.dir.path().join("kafka-storage.sh"),
    )?;
    service.says(&format!("./kafka-storage.sh format --standalone -t {CLUSTER_ID} -c server.properties"), 0, "")?;
    serves(&service)
}
