//! Python's gRPC against a cluster with a broker 0. The guide's page on gRPC drives grpcurl and Go.

use std::process::Command;

use odradek_tests::cluster::{format_storage, free_port, program, repository};
use odradek_tests::install::install;
use odradek_tests::process::{Process, run_ok};

use super::*;

#[test]
fn a_python_program_works() {
    let Some(programs) = install("grpc") else { return };
    spec(3, 1).run(|cluster| {
        let dir = cluster.scratch("broker-0")?;
        let file = dir.join("server.properties");
        let voters = cluster.voters();
        let port = free_port();
        let config = format!(
            "process.roles=broker\nnode.id=0\ncontroller.quorum.voters={voters}\ncontroller.listener.names=CONTROLLER\n\
             listeners=PLAINTEXT://127.0.0.1:{port}\noffsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n\
             log.dirs={}/data\n",
            dir.display()
        );
        std::fs::write(&file, config)?;
        format_storage(&cluster.cluster_id, &file)?;
        let mut command = program("odradek-broker");
        command.arg("--config").arg(&file);
        let _broker = Process::start(command, &dir.join("log"))?;
        wait_for("broker 0", LIMIT, || {
            Ok(ask_any(cluster, ListBrokersRequest::default())?
                .brokers
                .into_iter()
                .find(|one| one.broker_id == 0 && !one.fenced))
        })?;
        let installed = repository().join("target/interop/grpc");
        let mut python = Command::new(installed.join("bin/python"));
        python.arg(programs.join("present.py")).env("PYTHONPATH", installed.join("present"));
        python.args(cluster.controllers().map(|node| &node.address));
        run_ok(python, LIMIT * 2).map(drop)
    });
}

#[test]
#[ignore = "long: waits for a keepalive of 15 s"]
fn the_python_example_notices_a_frozen_controller() {
    let Some(programs) = install("grpc") else { return };
    spec(1, 1).run(|cluster| {
        let controller = cluster.active_controller()?;
        let installed = repository().join("target/interop/grpc");
        let mut python = Command::new(installed.join("bin/python"));
        python.arg(programs.join("frozen.py")).env("PYTHONPATH", installed.join("present"));
        python.arg(&controller.address).arg(controller.pid().expect("it runs").to_string());
        run_ok(python, Duration::from_secs(60)).map(drop)
    });
}
