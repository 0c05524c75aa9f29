//! The oracle for `odradek status`, the console's overview and its alarms: never "safe" while a partition is not, and "safe" again
//! within 30 s after it is.
//!
//! The truth comes from the processes and from each broker, and not from the product's client.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use odradek_tests::client::Connection;
use odradek_tests::cluster::Node;
use odradek_tests::console::Console;
use odradek_tests::verdicts::{self, DataVerdict, RECOVERY_MAX};
use odradek_tests::{Cli, Cluster, ensure_eq, wait_for};
use parking_lot::Mutex;

use crate::history::History;
use crate::{ONE, admin, remade};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
const CLAIM_INTERVAL: Duration = Duration::from_secs(1);
/// The greatest age of the console's evidence: its interval, the timeouts of a reading, and a busy machine.
const CONSOLE_DELAY_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Danger {
    /// Its process has ended or is stopped.
    BrokerOut(i32),
    NoController,
    /// Every broker reports fewer than three replicas in sync for this partition of [`ONE`].
    ShortIsr(i32),
}

pub struct VerdictOracle<'a> {
    cluster: &'a Cluster,
    history: &'a History,
    console: Console,
    /// The time at which the last sample began, and each danger in it with the end of the first sample that had it.
    truth: Mutex<(Instant, Vec<(Danger, Instant)>)>,
}

impl<'a> VerdictOracle<'a> {
    pub fn start(cluster: &'a Cluster, history: &'a History) -> Result<Self> {
        let console = Console::start_at(cluster.bootstrap(), &["--interval", "1s"])?;
        verdicts::hasten_alarms(&console)?;
        Ok(Self { cluster, history, console, truth: Mutex::new((Instant::now(), Vec::new())) })
    }

    pub fn sample_truth(&self) -> Result<()> {
        while !self.history.stops() {
            let began = Instant::now();
            let dangers = dangers(self.cluster);
            let mut truth = self.truth.lock();
            let since =
                |danger| truth.1.iter().find(|(known, _)| *known == danger).map_or_else(Instant::now, |known| known.1);
            *truth = (began, dangers.into_iter().map(|danger| (danger, since(danger))).collect());
            drop(truth);
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        Ok(())
    }

    pub fn check_status(&self) -> Result<()> {
        let cli = admin::cli(self.cluster, self.history)?;
        self.check("status", Duration::ZERO, || {
            let (verdict, output) = verdicts::of_status(&cli)?;
            Ok((verdict == DataVerdict::Safe).then_some(output.out))
        })
    }

    pub fn check_overview(&self) -> Result<()> {
        self.check("the overview", CONSOLE_DELAY_MAX, || {
            let (verdict, headline) = verdicts::of_overview(&self.console)?;
            Ok((verdict == DataVerdict::Safe).then_some(headline))
        })
    }

    pub fn check_alarms(&self) -> Result<()> {
        self.check("the alarms", CONSOLE_DELAY_MAX, || {
            Ok(verdicts::firing(&self.console)?.is_empty().then(|| "none fires".to_owned()))
        })
    }

    /// `claim` returns its words if it says that all is well. No danger may last from `delay` before the claim until after it.
    fn check(&self, who: &str, delay: Duration, claim: impl Fn() -> Result<Option<String>>) -> Result<()> {
        while !self.history.stops() {
            let began = Instant::now();
            let words = claim()?;
            let ended = Instant::now();
            while self.truth.lock().0 < ended && !self.history.stops() {
                std::thread::sleep(SAMPLE_INTERVAL);
            }
            let (sampled, dangers) = self.truth.lock().clone();
            if let Some((danger, _)) = dangers.iter().find(|(_, since)| *since + delay < began && sampled >= ended) {
                ensure!(words.is_none(), "all is well for {who} during {danger:?}: {words:?}");
                self.history.count(&format!("verdicts of {who} during a danger, none \"safe\""), 1);
            }
            std::thread::sleep(CLAIM_INTERVAL);
        }
        Ok(())
    }

    /// For a cluster whose ISRs are full. Operators still move replicas, so each observer may choose its own moment.
    pub fn await_safe(&self, slack: Duration) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_MAX + slack;
        let left = || deadline.saturating_duration_since(Instant::now());
        let cli = admin::cli(self.cluster, self.history)?;
        wait_for("the overview says \"safe\" again", left(), || {
            let (verdict, headline) = verdicts::of_overview(&self.console)?;
            if verdict != DataVerdict::Safe {
                self.judge_ledger(&cli)?;
            }
            ensure_eq!(verdict, DataVerdict::Safe, "{headline}");
            Ok(Some(()))
        })?;
        wait_for("the alarms resolve", left(), || {
            ensure_eq!(verdicts::firing(&self.console)?, BTreeSet::new());
            Ok(Some(()))
        })?;
        wait_for("the status says \"safe\" again", left(), || {
            let (verdict, output) = verdicts::of_status(&cli)?;
            if verdict != DataVerdict::Safe {
                self.judge_ledger(&cli)?;
            }
            ensure_eq!(verdict, DataVerdict::Safe, "{output}");
            Ok(Some(()))
        })?;
        self.history.count("verdicts \"safe\" again after the last fault", 1);
        Ok(())
    }

    /// Acknowledges the ledger's entries. One that the workload does not explain breaks a rule.
    fn judge_ledger(&self, cli: &Cli) -> Result<()> {
        for loss in cli.json("loss list")?["losses"].as_array().into_iter().flatten() {
            let topic = loss["topic"].as_str().unwrap_or_default();
            let is_explained = match loss["cause"].as_str() {
                // A broker was killed before it had created a new log, which then looks like a deleted one.
                Some("lost_replicas") => {
                    let id = serde_json::from_value(loss["topic_id"].clone())?;
                    self.history.creations.may_lack_log(self.cluster, topic, id) && loss["to_offset"].is_null()
                }
                // These topics get DeleteRecords beyond their group's offset.
                Some("unread") => loss["reader"] == remade::GROUP,
                _ => false,
            };
            if is_explained {
                self.history.note(format_args!("ledger: {loss}"));
                self.history.count("explained entries of the ledger", 1);
            } else {
                self.history.broken(format_args!("ledger: {loss}"));
            }
            cli.ok(&format!("loss ack {}", loss["id"]))?;
        }
        Ok(())
    }
}

fn dangers(cluster: &Cluster) -> BTreeSet<Danger> {
    let out = cluster.brokers().filter(|broker| is_out(broker));
    let mut dangers: BTreeSet<_> = out.map(|broker| Danger::BrokerOut(broker.id)).collect();
    // After a recovery, one controller is the whole quorum for a while.
    dangers.extend(cluster.controllers().all(is_out).then_some(Danger::NoController));
    if dangers.is_empty() {
        let reports = cluster.brokers().map(|broker| short_partitions(broker).unwrap_or_default());
        dangers.extend(reports.reduce(|all, one| &all & &one).into_iter().flatten().map(Danger::ShortIsr));
    }
    dangers
}

fn is_out(node: &Node) -> bool {
    let status = node.pid().and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/status")).ok());
    status.is_none_or(|status| status.contains("State:\tT") || status.contains("State:\tZ"))
}

fn short_partitions(broker: &Node) -> Result<BTreeSet<i32>> {
    let mut connection = Connection::open(&broker.address)?;
    connection.set_answer_timeout(SAMPLE_INTERVAL)?;
    let partitions = connection.metadata(Some(&[ONE]), false)?.topics.into_values().flat_map(|topic| topic.partitions);
    Ok(partitions.filter(|(_, partition)| partition.isr.len() < 3).map(|(index, _)| index).collect())
}
