//! The command line's commands on a cluster, typed into a shell. The everyday stories run on three paths: through the controllers,
//! through one broker with the controllers behind a firewall, and on Apache Kafka.

mod addresses;
mod everyday;
mod health;
mod lag;
mod losses;
mod outages;
mod plans;
mod reported_facts;
mod round_trips;
mod screens;
mod surprises;

use anyhow::Context;
use odradek_tests::cluster::Permit;
use odradek_tests::faults::LinkEnd;
use odradek_tests::kafka::{KafkaNode, KafkaTools};
use odradek_tests::{Spec, wait_for};

use crate::commands::records::operator::{LIMIT, Operator};

fn spec(controllers: u16, brokers: u16) -> Spec {
    Spec::new(controllers, brokers)
        .set("group.initial.rebalance.delay.ms", 0)
        .set("offsets.topic.num.partitions", 1)
        .set("transaction.state.log.num.partitions", 1)
}

impl Operator {
    /// Runs `odradek` once with each line, and checks the exit code and some words of the output.
    fn types(&self, lines: &[(&str, i32, &str)]) -> anyhow::Result<()> {
        lines.iter().try_for_each(|(line, exit, words)| self.mentions(&format!("odradek {line}"), *exit, words))
    }

    /// Like `types`, but repeats each line until the cluster has reached that state.
    fn sees(&self, lines: &[(&str, i32, &str)]) -> anyhow::Result<()> {
        lines.iter().try_for_each(|line| wait_for(line.0, LIMIT, || self.types(&[*line]).map(Some)))
    }
}

/// Needs the brokers 1 and 2.
fn everyday_stories(operator: &Operator, is_kafka: bool) -> anyhow::Result<()> {
    everyday::nodes(operator).context("nodes")?;
    everyday::topics(operator).context("topics")?;
    everyday::replicas(operator).context("replicas")?;
    everyday::configs(operator).context("configs")?;
    everyday::patterns(operator).context("patterns")?;
    everyday::groups(operator).context("groups")?;
    losses::previews(operator).context("previews of losses")?;
    lag::reasons(operator, is_kafka).context("lag")
}

#[test]
fn the_address_of_a_controller_is_enough() {
    spec(1, 2).run(|cluster| {
        let operator = Operator::new("")?;
        operator.ok(&format!("mkdir .odradek; echo ADMIN={} >.odradek/env", cluster.admin()))?;
        everyday_stories(&operator, false)?;
        operator.sees(&[("group lag team", 0, "no members since ")])
    });
}

#[test]
#[ignore = "long: waits for timeouts"]
fn the_address_of_a_broker_is_enough_behind_a_firewall() {
    spec(1, 2).proxied().run(|cluster| {
        let controller = cluster.nodes().iter().position(|node| node.address == cluster.admin());
        cluster.network().block(LinkEnd::Clients, LinkEnd::Node(controller.context("a controller")?));
        let operator = Operator::new(cluster.broker(1).advertised())?;
        operator.sees(&[("changes --timeout 1", 3, "`changes` needs a controller")])?;
        everyday_stories(&operator, false)
    });
}

#[test]
#[ignore = "long: Apache Kafka"]
fn the_address_of_a_broker_is_enough_on_apache_kafka() -> anyhow::Result<()> {
    let Some(tools) = KafkaTools::new() else { return Ok(()) };
    let _permit = Permit::take();
    // Both brokers must agree on this number, and the second one has the default.
    let kafka = KafkaNode::start(&tools, &[("offsets.topic.num.partitions", "50")])?;
    let mut second = kafka.join(&tools, 2)?;
    let operator = Operator::new(&kafka.bootstrap)?;
    everyday_stories(&operator, true)?;
    operator.types(&[("changes", 1, "works only on Odradek"), ("broker fence 2", 1, "works only on Odradek")])?;
    second.stop()?;
    operator.sees(&[("status --timeout 2", 1, "broker 2 does not serve")])?;
    operator.types(&[("broker unregister 2", 0, "broker 2 is unregistered")])
}
