//! The metrics of the metadata: its content, the elections in it, and its snapshots.

use std::sync::atomic::Ordering;

use odradek_common::time::{Instant, Timestamp};
use odradek_metadata::features::METADATA_VERSION;
use odradek_metadata::{BrokerRegistration, Image};
use odradek_node::metrics::Metric;

use super::controller_name;
use crate::raft::activity::ControllerActivity;

/// The values of Kafka's `BrokerRegistrationState` metric, for a broker that is fenced, shutting down or active.
const FENCED: u8 = 10;
const CONTROLLED_SHUTDOWN: u8 = 20;
const ACTIVE: u8 = 30;

pub(super) fn of_image(image: &Image) -> Vec<Metric> {
    let mut partitions = 0;
    let mut offline = 0;
    let mut imbalanced = 0;
    for (_, _, registration) in image.partitions() {
        partitions += 1;
        offline += usize::from(!registration.has_leader());
        imbalanced += usize::from(!registration.has_preferred_leader());
    }

    let brokers = |state| image.brokers().filter(|broker| registration_state(broker) == state).count();
    let counts = [
        ("offlinepartitionscount", "Partitions without a leader.", offline),
        ("preferredreplicaimbalancecount", "Partitions whose leader is not the preferred one.", imbalanced),
        ("globaltopiccount", "Topics.", image.topic_count()),
        ("globalpartitioncount", "Partitions of all topics.", partitions),
        (
            "activebrokercount",
            "Registered brokers that are not fenced.",
            brokers(ACTIVE) + brokers(CONTROLLED_SHUTDOWN),
        ),
        ("fencedbrokercount", "Registered brokers that are fenced.", brokers(FENCED)),
        (
            "controlledshutdownbrokercount",
            "Brokers that hand over their leaderships to stop.",
            brokers(CONTROLLED_SHUTDOWN),
        ),
    ];

    let mut states =
        Metric::gauge(controller_name("brokerregistrationstate"), "10: fenced, 20: shuts down, 30: active.");
    for broker in image.brokers() {
        states.push(vec![("broker", broker.id.to_string())], registration_state(broker).into());
    }
    let mut levels = Metric::gauge("kafka_server_metadataloader_finalizedlevel", "The level of a feature.");
    for (feature, level) in image.features() {
        levels.push(vec![("featureName", camel_case(feature))], (*level).into());
    }

    let version = Metric::gauge("kafka_server_metadataloader_currentmetadataversion", "The level of metadata.version.");
    let counts = counts.map(|(name, help, count)| Metric::gauge(controller_name(name), help).of(count as f64));
    let losses =
        Metric::gauge("odradek_losses_unacknowledged", "Entries in the data loss ledger that nobody has acknowledged.");

    counts
        .into_iter()
        .chain([
            losses.of(image.losses().open_count() as f64),
            states,
            levels,
            version.of(image.feature_level(METADATA_VERSION).into()),
        ])
        .collect()
}

pub(super) fn of_backups(image: &Image, now: Timestamp) -> Option<Metric> {
    let age_ms = now.0.saturating_sub(image.last_backup_at()?.0).max(0);
    let age = Metric::gauge("odradek_remote_backup_age_seconds", "The age of the newest backup in the object store.");
    Some(age.of(age_ms as f64 / 1_000.0))
}

pub(super) fn of_loading(activity: &ControllerActivity, now: Instant) -> Vec<Metric> {
    let snapshot_age = now.saturating_since(Instant(activity.snapshot_written_at.load(Ordering::Relaxed)));
    vec![
        Metric::counter(
            "kafka_controller_controllerstats_uncleanleaderelections_total",
            "Elections of a replica that was neither in the ISR nor in the ELR.",
        )
        .of(activity.unclean_elections.get() as f64),
        Metric::counter(
            "kafka_controller_controllerstats_electionfromeligibleleaderreplicas_total",
            "Elections of a replica from the ELR.",
        )
        .of(activity.elr_elections.get() as f64),
        Metric::counter(controller_name("metadataerrorcount"), "Entries of the log that could not be applied.")
            .of(activity.apply_errors.get() as f64),
        Metric::counter("kafka_server_metadataloader_handleloadsnapshotcount", "Snapshots that were loaded.")
            .of(activity.snapshots_loaded.get() as f64),
        Metric::gauge(
            "kafka_server_snapshotemitter_latestsnapshotgeneratedbytes",
            "The size of the last snapshot that was written or loaded.",
        )
        .of(activity.snapshot_bytes.load(Ordering::Relaxed) as f64),
        Metric::gauge(
            "kafka_server_snapshotemitter_latestsnapshotgeneratedagems",
            "The time since the last snapshot was written, or since the start.",
        )
        .of(snapshot_age.as_millis() as f64),
    ]
}

fn registration_state(broker: &BrokerRegistration) -> u8 {
    match broker {
        BrokerRegistration { fenced: true, .. } => FENCED,
        BrokerRegistration { in_controlled_shutdown: true, .. } => CONTROLLED_SHUTDOWN,
        _ => ACTIVE,
    }
}

/// Converts a feature name to the label that Kafka uses: `metadata.version` becomes `metadataVersion`.
fn camel_case(name: &str) -> String {
    let previous = [' '].into_iter().chain(name.chars());
    let letters = name.chars().zip(previous).filter(|(letter, _)| *letter != '.');
    letters.map(|(letter, previous)| if previous == '.' { letter.to_ascii_uppercase() } else { letter }).collect()
}
