//! `odradek top`. A loaded machine changes rates, so the tests compare them only with each other.

use anyhow::ensure;
use odradek_tests::client::NewTopic;
use odradek_tests::wait_for;
use serde_json::Value;

use super::operator::{LIMIT, Operator, RunningCommand};

fn load(operator: &Operator, topic: &str) -> anyhow::Result<RunningCommand> {
    operator.start(&format!("odradek perf produce {topic} --records 1000000 --record-bytes 1000 --throughput 50"))
}

/// The first report in which the number at each of these JSON pointers is above zero.
fn report_with(operator: &Operator, pointers: &[&str]) -> anyhow::Result<Value> {
    wait_for("traffic", LIMIT, || {
        let report: Value = serde_json::from_str(&operator.ok("odradek top --interval 1s -o json")?)?;
        ensure!(pointers.iter().all(|at| report.pointer(at).and_then(Value::as_f64) > Some(0.0)), "{report}");
        Ok(Some(report))
    })
}

#[test]
fn brokers_count_their_clients_and_not_their_followers() {
    super::on_odradek(|operator| {
        operator.create_as(NewTopic::assigned("busy", &[&[2, 1, 3]]))?;
        operator.create("idle", 1)?;
        let _producer = load(operator, "busy")?;
        let report = report_with(operator, &["/producers/0/records_in_per_second"])?;
        wait_for("the partition's rate", LIMIT, || {
            operator.mentions("odradek top partitions --interval 1s", 0, "busy:0").map(Some)
        })?;
        let producer = &report["producers"][0];
        ensure!(
            producer["name"] == "odradek-cli" && producer["host"] == "127.0.0.1" && producer["topics"][0] == "busy",
            "{report}"
        );
        let rate = |name: &str| producer[name].as_f64().unwrap_or_default();
        ensure!((1000.0..1100.0).contains(&(rate("bytes_in_per_second") / rate("records_in_per_second"))), "{report}");
        ensure!(report["topics"][0]["name"] == "busy" && report["topics"][1].is_null(), "{report}");
        ensure!(report["brokers"][0]["name"] == "2" && report["total"]["bytes_out_per_second"] == 0.0, "{report}");

        let _consumer = operator.start("odradek consume busy")?;
        report_with(operator, &["/consumers/0/bytes_out_per_second", "/topics/0/bytes_out_per_second"])?;
        operator.mentions("odradek top --topic idle --interval 0.1", 0, "No client produces.")?;
        if operator.has("script") {
            let top = operator.start_at_terminal(60, "env NO_COLOR=1 odradek top --interval 0.3")?;
            let shown = top.shows("PRODUCER")?.replace("\x1b[H\x1b[J", "");
            ensure!(!shown.contains('\x1b') && shown.lines().all(|line| line.chars().count() <= 60), "{shown}");
        }
        Ok(())
    });
}

pub fn offsets_and_log_sizes_give_an_estimate(operator: &Operator) -> anyhow::Result<()> {
    operator.create("busy", 2)?;
    let _clients = (load(operator, "busy")?, operator.start("odradek consume busy --group readers")?);
    let rates = [
        "/topics/0/bytes_in_per_second",
        "/brokers/0/records_in_per_second",
        "/consumers/0/records_committed_per_second",
    ];
    let report = report_with(operator, &rates)?;
    ensure!(report["estimated"] == true && report["total"]["bytes_out_per_second"].is_null(), "{report}");
    ensure!(report["topics"][0]["name"] == "busy" && report["consumers"][0]["name"] == "readers", "{report}");
    operator.mentions("odradek top --topic busy --interval 0.1", 0, "From offsets and log sizes")
}
