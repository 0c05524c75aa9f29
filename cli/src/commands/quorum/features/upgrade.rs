//! `odradek quorum features upgrade` raises the feature levels that older versions do not support.
//!
//! Features that already existed in release 0.1.0 and can be lowered keep their levels, because an operator may have
//! chosen them deliberately. All changes are validated before the first is made. Each change is a separate request, so
//! an interrupted upgrade continues when the command is repeated.

use odradek_client::error::ClientError;
use odradek_metadata::features::{
    KRAFT_VERSION, METADATA_VERSION, RECORD_LEVEL, RECORDS, SHARE_VERSION, STREAMS_VERSION,
};
use odradek_proto::admin::{DescribeFeaturesRequest, FeatureDescription, UpdateFeatureRequest, UpgradeType};
use odradek_terminal::output::{self, Page, Table};
use serde::Serialize;

use crate::args::features::FeaturesUpgradeArgs;
use crate::commands::Context;

/// Each feature level that the upgrade enables, with a description, in the order in which they are raised.
const LEVELS: &[(&str, i16, &str)] = &[
    (RECORDS, RECORD_LEVEL, "the level that this release needs; ACLs for Group:NAME take effect"),
    (KRAFT_VERSION, 1, "controllers can be added, removed and moved"),
    (METADATA_VERSION, 33, "the level of Kafka 4.4; ranges of addresses in ACLs"),
    (SHARE_VERSION, 1, "share groups"),
    (SHARE_VERSION, 2, "dead letters of share groups"),
    (STREAMS_VERSION, 1, "streams groups"),
];

#[derive(Serialize)]
struct FeatureUpgradeReport {
    features: Vec<FeatureUpgradeEntry>,
    changed: bool,
}

#[derive(Serialize)]
struct FeatureUpgradeEntry {
    feature: &'static str,
    from_level: i32,
    to_level: i32,
    /// A description of what each of the newly enabled levels adds.
    brings: Vec<&'static str>,
}

pub async fn execute(context: &Context, args: &FeaturesUpgradeArgs) -> Result<(), ClientError> {
    let finalized = context.admin()?.call("features", DescribeFeaturesRequest::default()).await?.features;
    let features = plan(&finalized);
    for entry in &features {
        raise(context, entry, true).await.map_err(|error| with_outcome("no level is changed", error))?;
    }
    if args.execute {
        for entry in &features {
            let raised = raise(context, entry, false).await;
            raised.map_err(|error| with_outcome("the upgrade is incomplete; repeat the command", error))?;
        }
    }
    let report = FeatureUpgradeReport { changed: args.execute && !features.is_empty(), features };
    output::print(context.output, &report, |report| page(report, args.dry_run))
}

/// Returns the features that need to be raised.
fn plan(finalized: &[FeatureDescription]) -> Vec<FeatureUpgradeEntry> {
    let of_feature = |levels: &[(&'static str, i16, &'static str)]| {
        let (feature, to_level, _) = *levels.last()?;
        let from_level = finalized.iter().find(|one| one.name == feature).map_or(0, |one| one.finalized_level);
        let new = levels.iter().filter(|(_, level, _)| i32::from(*level) > from_level);
        let brings: Vec<_> = new.map(|(_, _, effect)| *effect).collect();
        (!brings.is_empty()).then_some(FeatureUpgradeEntry { feature, from_level, to_level: to_level.into(), brings })
    };
    LEVELS.chunk_by(|a, b| a.0 == b.0).filter_map(of_feature).collect()
}

async fn raise(context: &Context, entry: &FeatureUpgradeEntry, validate_only: bool) -> Result<(), ClientError> {
    let request = UpdateFeatureRequest {
        name: entry.feature.to_owned(),
        level: Some(entry.to_level),
        upgrade_type: UpgradeType::Upgrade.into(),
        validate_only,
        ..Default::default()
    };
    context.admin()?.call(entry.feature, request).await.map(drop)
}

fn with_outcome(outcome: &str, error: ClientError) -> ClientError {
    error.reworded(|cause| format!("{outcome}: {cause}"))
}

fn page(report: &FeatureUpgradeReport, is_dry_run: bool) -> Page {
    if report.features.is_empty() {
        return Page::of("The upgrade is complete already.");
    }

    let rows = report.features.iter().flat_map(|entry| {
        let levels =
            LEVELS.iter().filter(|(name, level, _)| *name == entry.feature && i32::from(*level) > entry.from_level);
        levels.map(|(name, level, effect)| {
            [(*name).to_owned(), entry.from_level.to_string(), level.to_string(), (*effect).to_owned()]
        })
    });
    let page = Page::default().table(Table::new(&["FEATURE", "FROM", "TO", "BRINGS"], rows));

    if report.changed {
        return page.line("The upgrade is complete.");
    }
    let instead = if is_dry_run { " instead of --dry-run" } else { "" };
    page.line("This cannot be undone.").line(format!("Nothing is changed yet. Repeat with --execute{instead}."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upgrade_reaches_the_highest_level_of_each_feature_that_is_new_or_cannot_be_lowered() {
        let planned: Vec<_> = plan(&[]).iter().map(|entry| (entry.feature, entry.to_level)).collect();
        let lasting = odradek_metadata::features::SUPPORTED
            .iter()
            .filter(|one| [KRAFT_VERSION, METADATA_VERSION, SHARE_VERSION, STREAMS_VERSION].contains(&one.name));
        for feature in lasting {
            assert!(
                planned.contains(&(feature.name, feature.max_level.into())),
                "describe the new level of {}",
                feature.name
            );
        }
    }
}
