//! Feature levels for operators.

use odradek_client::relay::status::{status_at, status_of_state};
use odradek_common::ErrorCode;
use odradek_controller_core::ApiError;
use odradek_controller_core::update_features::{FeatureUpdate, UpgradeType};
use odradek_metadata::features;
use odradek_proto::admin as proto;
use tonic::Status;

use super::Call;

pub async fn describe(
    call: Call,
    _: proto::DescribeFeaturesRequest,
) -> Result<proto::DescribeFeaturesResponse, Status> {
    let features = features::SUPPORTED.iter().map(|feature| proto::FeatureDescription {
        name: feature.name.to_owned(),
        finalized_level: i32::from(call.image.feature_level(feature.name)),
        min_level: i32::from(feature.min_level),
        max_level: i32::from(feature.max_level),
    });
    Ok(proto::DescribeFeaturesResponse { features: features.collect(), ..Default::default() })
}

pub async fn update(call: Call, request: proto::UpdateFeatureRequest) -> Result<proto::UpdateFeatureResponse, Status> {
    let level = i16::try_from(request.level()).map_err(|_| {
        let message = format!("The level {} of {} is out of range.", request.level(), request.name);
        status_at("level", &ApiError::new(ErrorCode::InvalidUpdateVersion, message))
    })?;
    let upgrade_type = match request.upgrade_type {
        0 => UpgradeType::Upgrade,
        other => i8::try_from(other).map_or(UpgradeType::Unknown, UpgradeType::from_code),
    };

    let decided = call.decide(request, move |decider, context, request| {
        let update = FeatureUpdate { name: request.name, level, upgrade_type };
        let supported = features::SUPPORTED.iter().find(|feature| feature.name == update.name);
        let refusal = |error| match supported {
            None => status_at("name", &error),
            Some(feature) if !(feature.min_level..=feature.max_level).contains(&level) => status_at("level", &error),
            Some(_) => status_of_state(&error),
        };
        decider
            .update_features(context, &[update], false)
            .map(|result| result.map(|()| Default::default()).map_err(refusal))
    });
    decided.await
}
