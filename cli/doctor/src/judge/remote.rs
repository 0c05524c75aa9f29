//! Findings about a broker's object store.

use odradek_common::remote::{StoreErrorKind, StoreLocation};
use odradek_stores::{ProbeFailure, ProbeStep};

use super::cannot_start;
use crate::diagnosis::Diagnosis;
use crate::facts::{NodeFacts, RemoteFacts};

const NO_STORE: &str = "the broker can neither upload segments nor read remote records, and its disks fill";
const CHECK_THE_WAY: &str = "check the store, odradek.remote.endpoint, and the network between them";

pub fn judge(node: &NodeFacts, out: &mut Diagnosis) {
    let Some(settings) = node.node.broker().and_then(|config| config.remote_store()) else { return };
    let location = &settings.location;
    match &node.remote {
        RemoteFacts::Untried => return,
        RemoteFacts::Unusable(error) => {
            let remedy = "correct the configs odradek.remote.*, or run the doctor with the broker's variables";
            out.error("remote.unusable", &error.message, &cannot_start(&node.node), remedy);
        }
        RemoteFacts::Silent => {
            out.error("remote.silent", &format!("{location} has not responded in time"), NO_STORE, CHECK_THE_WAY);
        }
        RemoteFacts::Probed(failures) => judge_failures(failures, location, out),
    }
    out.pass("remote", format!("{location}: put, get, list, multipart upload, delete"));
}

fn judge_failures(failures: &[ProbeFailure], location: &StoreLocation, out: &mut Diagnosis) {
    let is_denied = |step| failures.iter().any(|it| it.step == step && it.error.kind == StoreErrorKind::Denied);
    if let Some(first) = failures.first()
        && ProbeStep::ALL.into_iter().all(is_denied)
    {
        let mut needed = ProbeStep::ALL.map(|step| step.permission(location)).to_vec();
        needed.sort_unstable();
        needed.dedup();
        let remedy = format!("check the broker's credentials; it needs {} on {location}", needed.join(", "));
        out.error("remote.denied", &format!("every request is denied: {}", first.error), NO_STORE, &remedy);
        return;
    }

    for ProbeFailure { step, error } in failures {
        let permission = step.permission(location);
        if *step == ProbeStep::Multipart
            && is_denied(ProbeStep::Put)
            && permission == ProbeStep::Put.permission(location)
        {
            continue;
        }

        let (check, remedy) = match error.kind {
            StoreErrorKind::Denied => ("remote.permission", format!("grant the broker {permission} on {location}")),
            StoreErrorKind::NotFound => ("remote.failed", "create the bucket, or correct odradek.remote.url".into()),
            StoreErrorKind::Archived => ("remote.failed", "give new objects a storage class that can be read".into()),
            StoreErrorKind::Misconfigured => ("remote.failed", "correct the configs odradek.remote.*".into()),
            StoreErrorKind::Throttled | StoreErrorKind::Unavailable => ("remote.failed", CHECK_THE_WAY.into()),
        };
        out.error(check, &error.message, effect(*step), &remedy);
    }
}

fn effect(step: ProbeStep) -> &'static str {
    match step {
        ProbeStep::Put | ProbeStep::Multipart => "the broker cannot upload segments, and its disks fill",
        ProbeStep::Get => "consumers cannot read remote records",
        ProbeStep::List => "the broker cannot find objects that are no longer needed",
        ProbeStep::Delete => "expired records stay in the store, and so do the objects of this probe",
    }
}

#[cfg(test)]
mod tests {
    use odradek_common::remote::StoreError;

    use super::super::tests::{BROKER, check};
    use super::*;
    use crate::Wording;

    fn config() -> String {
        format!(
            "{BROKER}remote.log.storage.system.enable=true\nodradek.remote.url=s3://bucket/kafka\n\
             odradek.remote.credentials=environment\n"
        )
    }

    fn failed(steps: &[ProbeStep], kind: StoreErrorKind) -> RemoteFacts {
        let fail = |step: &ProbeStep| ProbeFailure { step: *step, error: StoreError::new(kind, format!("{step:?}")) };
        RemoteFacts::Probed(steps.iter().map(fail).collect())
    }

    #[test]
    fn each_outcome_of_the_probe_has_its_finding() {
        for (remote, expected) in [
            (RemoteFacts::Probed(Vec::new()), ""),
            (RemoteFacts::Silent, "error remote.silent"),
            (RemoteFacts::Unusable(StoreError::new(StoreErrorKind::Misconfigured, "no key")), "error remote.unusable"),
            (failed(&ProbeStep::ALL, StoreErrorKind::Denied), "error remote.denied"),
            (failed(&[ProbeStep::Put], StoreErrorKind::NotFound), "error remote.failed"),
            (failed(&[ProbeStep::Multipart], StoreErrorKind::Denied), "error remote.permission"),
        ] {
            check(&config(), |facts| facts.nodes[0].remote = remote, expected);
        }
    }

    #[test]
    fn a_denied_deletion_on_azure_names_the_permission_of_the_batch() {
        let config = config().replace("s3://bucket", "az://container") + "odradek.remote.azure.account=shop\n";
        let spoil = |facts: &mut crate::Facts| {
            facts.nodes[0].remote = failed(&[ProbeStep::Delete], StoreErrorKind::Denied);
            let remedy = crate::judge(facts, Wording::PLAIN).findings.remove(0).remedy;
            assert!(remedy.contains("containers/blobs/delete and ") && remedy.contains("containers/write"), "{remedy}");
        };
        check(&config, spoil, "error remote.permission");
    }

    #[test]
    fn each_missing_permission_is_named_once() {
        let spoil = |facts: &mut crate::Facts| {
            let steps = [ProbeStep::Put, ProbeStep::Multipart, ProbeStep::Delete];
            facts.nodes[0].remote = failed(&steps, StoreErrorKind::Denied);
            let findings = crate::judge(facts, Wording::PLAIN).findings;
            let remedies: Vec<_> = findings.into_iter().map(|finding| finding.remedy).collect();
            let expected =
                ["s3:PutObject", "s3:DeleteObject"].map(|it| format!("grant the broker {it} on s3://bucket/kafka"));
            assert_eq!(remedies, expected);
        };
        check(&config(), spoil, "error remote.permission, error remote.permission");
    }
}
