//! Commands that succeed, but not as the user may think, say so.

use super::{Operator, spec};

#[test]
fn a_config_without_effect_is_named() {
    spec(1, 1).run(|cluster| {
        let operator = Operator::new(cluster.bootstrap())?;
        let meant = "has no effect: brokers have no such config; did you mean log.retention.ms?";
        operator.types(&[
            ("config set brokers retention.ms=-1 --dry-run", 0, meant),
            ("config set brokers retention.ms=-1", 0, meant),
            ("config set broker/1 log.retenton.ms=-1", 0, meant),
            ("config set brokers retention.ms=-1 -o json", 0, "\"without_effect\""),
        ])?;
        operator.sees(&[("config list", 0, "warning: brokers: retention.ms has no effect")])?;
        operator.types(&[("config unset brokers retention.ms", 0, meant)])?;
        operator.prints("odradek config set brokers log.retention.ms=-1", "brokers: changed log.retention.ms")?;

        operator.types(&[
            ("topic create both -c 'cleanup.policy=[compact,delete]'", 0, ""),
            ("topic describe both", 0, "cleanup.policy=compact,delete\n"),
            ("config set topic/both 'cleanup.policy-=[delete]'", 0, ""),
            ("topic describe both", 0, "cleanup.policy=compact\n"),
        ])
    });
}

#[test]
fn fewer_replicas_and_a_time_in_the_future_are_named() {
    spec(1, 2).run(|cluster| {
        let operator = Operator::new(cluster.bootstrap())?;
        let lowered = "lowers the replication factor of first-0 from 2 to 1";
        operator.types(&[("topic create first -p 1 -r 2", 0, ""), ("produce first < <(seq 5)", 0, "")])?;
        operator.prints("odradek reassign run first:0=2,1 >/dev/null", "")?;
        let reset = "odradek group reset-offsets app --topic first --to-datetime";
        operator.mentions(&format!("{reset} 2200-01-01"), 0, "is in the future")?;
        operator.prints(&format!("{reset} -1h >/dev/null"), "")?;
        // As milliseconds this date has ten digits, and must not be taken for seconds.
        operator.prints(&format!("{reset} 1970-03-01 -o tsv | cut -f4"), "0")?;
        operator.types(&[("reassign run first:0=1 --dry-run", 0, lowered), ("reassign run first:0=1", 0, lowered)])
    });
}
