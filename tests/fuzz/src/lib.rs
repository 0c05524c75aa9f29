//! Every decoder of bytes that come from the network or from a disk, as a function that may be called with anything: it answers
//! or refuses, and never panics, hangs or takes memory without a bound (rule 12 of `docs/RELIABILITY.md`).
//!
//! Two programs call them: `fuzz` here changes good inputs at random, from a seed, and needs nothing but this compiler;
//! `libfuzzer/` has a program of cargo-fuzz, which finds its way by coverage and needs a nightly one.

mod acls;
mod backups;
mod configs;
mod controller;
mod coordinators;
pub mod driver;
mod files;
mod journal;
mod mirrors;
mod own_fields;
mod remote;
mod sasl;
mod schemas;
mod shares;
mod streams;
mod telemetry;
mod texts;
mod tls;
mod wire;

/// A decoder, and inputs that it accepts.
pub struct Target {
    pub name: &'static str,
    pub run: fn(&[u8]),
    pub seeds: fn() -> Vec<Vec<u8>>,
}

const fn target(name: &'static str, run: fn(&[u8]), seeds: fn() -> Vec<Vec<u8>>) -> Target {
    Target { name, run, seeds }
}

pub const TARGETS: &[Target] = &[
    // From clients and other brokers.
    target("messages", wire::messages, wire::messages_seeds),
    target("request_frame", wire::request_frame, wire::request_frame_seeds),
    target("response_frame", wire::response_frame, wire::response_frame_seeds),
    target("record_batches", wire::record_batches, wire::record_batches_seeds),
    target("compressed", wire::compressed, wire::compressed_seeds),
    target("own_fields", own_fields::own_fields, own_fields::own_fields_seeds),
    target("pushed_metrics", telemetry::pushed_metrics, telemetry::pushed_metrics_seeds),
    target("due_times", shares::due_times, shares::due_times_seeds),
    target("topologies", streams::topologies, streams::topologies_seeds),
    target("avro_schemas", schemas::avro, schemas::avro_seeds),
    target("protobuf_schemas", schemas::protobuf, schemas::protobuf_seeds),
    target("json_schemas", schemas::json, schemas::json_seeds),
    // From the source of a mirror.
    target("source_batches", mirrors::source_batches, mirrors::source_batches_seeds),
    // From the disks of brokers.
    target("broker_files", files::broker_files, files::broker_files_seeds),
    target("log", files::log, files::log_seeds),
    target("journal", journal::journal, journal::journal_seeds),
    target("group_records", coordinators::group_records, coordinators::group_records_seeds),
    target("transaction_records", coordinators::transaction_records, coordinators::transaction_records_seeds),
    target("share_state", shares::share_state, shares::share_state_seeds),
    // From the store of tiered storage.
    target("remote_objects", remote::objects, remote::objects_seeds),
    target("remote_keys", remote::keys, remote::keys_seeds),
    // From the disks of controllers, and between controllers and brokers.
    target("raft_log", controller::raft_log, controller::raft_log_seeds),
    target("raft_snapshot", controller::raft_snapshot, controller::raft_snapshot_seeds),
    target("raft_messages", controller::raft_messages, controller::raft_messages_seeds),
    target("metadata_batch", controller::metadata_batch, controller::metadata_batch_seeds),
    target("metadata_snapshot", controller::metadata_snapshot, controller::metadata_snapshot_seeds),
    target("metadata_copy", controller::metadata_copy, controller::metadata_copy_seeds),
    // Written by people.
    target("properties", texts::properties, texts::properties_seeds),
    target("patterns", texts::patterns, texts::patterns_seeds),
    target("meta_properties", texts::meta_properties, texts::meta_properties_seeds),
    target("backup", backups::backup, backups::backup_seeds),
    target("source_settings", mirrors::source_settings, mirrors::source_settings_seeds),
    // From clients that log in, their servers, and identity providers.
    target("sasl_plain", sasl::plain, sasl::plain_seeds),
    target("scram_server", sasl::scram_server, sasl::scram_server_seeds),
    target("scram_client", sasl::scram_client, sasl::scram_client_seeds),
    target("bearer", sasl::bearer, sasl::bearer_seeds),
    target("jwt", sasl::jwt, sasl::jwt_seeds),
    target("jwks", sasl::jwks, sasl::jwks_seeds),
    // From peers that begin TLS, and from key stores.
    target("tls_peer", tls::peer, tls::peer_seeds),
    target("tls_paths", tls::paths, tls::paths_seeds),
    target("tls_stores", tls::stores, tls::stores_seeds),
    target("principal_rules", tls::principal_rules, tls::principal_rules_seeds),
    // Written by people, with secrets.
    target("jaas", configs::jaas, configs::jaas_seeds),
    target("kerberos_rules", configs::kerberos_rules, configs::kerberos_rules_seeds),
    target("placeholders", configs::placeholders, configs::placeholders_seeds),
    target("acls", acls::acls, acls::acls_seeds),
];

pub fn find(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_takes_its_seeds_and_a_thousand_changes_of_them() {
        for target in TARGETS {
            let inputs = driver::Inputs::new(target, 1);
            assert!(!(target.seeds)().is_empty(), "{} has seeds", target.name);
            for input in inputs.take(1_000) {
                (target.run)(&input);
            }
        }
    }
}
