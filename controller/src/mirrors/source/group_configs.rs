//! Reads the configs that are set on the source's groups, such as a share group's dead-letter queue.

use std::collections::BTreeSet;

use odradek_client::kafka::BrokerClient;
use odradek_common::ErrorCode;
use odradek_metadata::mirrors::Mirror;
use odradek_operations::cluster::configs::describe;
use odradek_proto::admin::{ConfigResourceType, ConfigSource};
use odradek_wire::{ApiKey, ListConfigResourcesRequest, ListGroupsRequest};

use super::{SourceError, SourceState};
use crate::mirrors::SOURCE_TIMEOUT;
use crate::mirrors::remarks::{on_group, remark};

/// The first ListConfigResources version that lists groups, which came with the share groups of Kafka 4.1.
const LIST_CONFIG_RESOURCES: i16 = 1;
/// The first ListGroups version that filters by type.
const LIST_GROUPS: i16 = 5;

/// Fills in the group configs of `state`, and adds a problem for each group whose configs cannot be read.
pub(super) async fn read(
    source: &mut BrokerClient,
    mirror: &Mirror,
    state: &mut SourceState,
) -> Result<(), SourceError> {
    if mirror.groups.is_empty() || !source.serves(ApiKey::ListConfigResources, LIST_CONFIG_RESOURCES).await? {
        return Ok(());
    }

    // A group whose configs were copied is always described, because it leaves the list with its last config.
    let mut groups = configured_groups(source, state).await?;
    groups.extend(mirror.group_configs.keys().map(ToString::to_string));
    let selected = groups.into_iter().filter(|group| mirror.groups.matches(group));
    let resources = Vec::from_iter(selected.map(|group| (ConfigResourceType::Group, group)));

    for result in describe(source, &resources, &[]).await? {
        let group = result.resource_name.to_string();
        if result.error_code == 0 {
            let own =
                result.configs.iter().filter(|config| config.config_source == ConfigSource::DynamicGroupConfig as i8);
            let own = own.filter_map(|config| Some((config.name.to_string(), config.value.as_deref()?.to_owned())));
            state.group_configs.insert(group, own.collect());
        } else {
            let reason = ErrorCode::from_code(result.error_code).name();
            let message = format!("the configs of group {group} cannot be read at the source: {reason}");
            let remedy = "grant DESCRIBE_CONFIGS on the group there, or leave it out of the mirror's groups";
            state.remarks.problems.push(on_group(&group, remark("source", message, remedy)));
        }
    }
    Ok(())
}

/// Returns the groups that have configs. That list needs DESCRIBE_CONFIGS on the cluster. Without it, returns the share
/// groups and streams groups, whose configs decide what becomes of records.
async fn configured_groups(
    source: &mut BrokerClient,
    state: &mut SourceState,
) -> Result<BTreeSet<String>, SourceError> {
    let request =
        ListConfigResourcesRequest { resource_types: vec![ConfigResourceType::Group as i8], ..Default::default() };
    let listed = source.call((LIST_CONFIG_RESOURCES, LIST_CONFIG_RESOURCES), &request).await?;
    if listed.error_code == 0 {
        return Ok(listed.config_resources.iter().map(|resource| resource.resource_name.to_string()).collect());
    }

    let request = ListGroupsRequest { types_filter: vec!["share".into(), "streams".into()], ..Default::default() };
    let lists = source.call_all(SOURCE_TIMEOUT / 2, (LIST_GROUPS, LIST_GROUPS), &request).await;
    if lists.len() < source.addresses.len() || lists.values().any(|list| list.error_code != 0) {
        let message = "the source's list of groups is incomplete, so the configs of some may be missing";
        state.remarks.problems.push(remark("source", message, "check that all its brokers run"));
    }
    Ok(lists.values().flat_map(|list| &list.groups).map(|group| group.group_id.to_string()).collect())
}
