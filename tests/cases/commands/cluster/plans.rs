//! Reassignment plans that were written by hand.

use odradek_tests::client::NewTopic;

use super::{Operator, spec};

#[test]
fn a_plan_needs_no_version_and_names_each_partition_once() {
    spec(1, 2).run(|cluster| {
        cluster.client().create_topic(&NewTopic::assigned("orders", &[&[1]]))?;
        let operator = Operator::new(cluster.bootstrap())?;
        let entry = |broker| format!(r#"{{"topic":"orders","partition":0,"replicas":[{broker}]}}"#);
        operator.ok(&format!(r#"echo '{{"version":1,"partitions":[{},{}]}}' >twice"#, entry(2), entry(1)))?;
        operator.ok(&format!(r#"echo '{{"partitions":[{}]}}' >plain"#, entry(2)))?;
        operator.types(&[
            ("reassign run --plan twice", 2, "orders:0 is named twice"),
            ("reassign run --plan twice --dry-run", 2, "orders:0 is named twice"),
            ("reassign run orders:0=2 orders:0=1", 2, "orders:0 is named twice"),
        ])?;
        cluster.client().wait_isr("orders", 0, &[1])?;
        operator.ok("odradek reassign run --plan plain")?;
        cluster.client().wait_isr("orders", 0, &[2]).map(drop)
    });
}
