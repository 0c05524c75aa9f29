//! The consumer group pages: lag and its cause, members, offsets and rebalances, and the actions on groups.

mod detail;
pub mod findings;
mod journal;
mod letters;
mod list;
pub mod queue;
mod reasons;
mod removal;
mod reset;
mod settings;
mod topology;

use odradek_client::relay::groups::{SHARE, STREAMS};
use odradek_operations::cluster::ClusterCall;
use odradek_operations::insight::group_findings::GroupTrouble;
use odradek_proto::admin::{DescribeGroupRequest, DescribeGroupResponse, GroupMember};

pub use self::reasons::why;
pub use self::reset::with_moves;
use crate::prelude::*;

pub fn routes(routes: &mut Routes) {
    routes.page("/groups", list::show);
    routes.page("/groups/group", detail::show);
    routes.action::<reset::ResetOffsets>();
    routes.action::<letters::ReplayLetters>();
    routes.action::<removal::DeleteGroup>();
    routes.action::<removal::DeleteOffsets>();
    routes.action::<removal::RemoveMember>();
}

pub fn count(v: &Visit) -> Option<(String, Tone)> {
    let snapshot = v.console.watcher.snapshot();
    let lost = snapshot.groups.iter().filter(|group| group.trouble == Some(GroupTrouble::Lost)).count();
    if lost > 0 {
        let lost = v.number(lost);
        return Some((tr!(v, "{lost} with loss", "{lost} 个有丢失"), Tone::Bad));
    }
    match (snapshot.late_groups().count(), snapshot.groups.len()) {
        (_, 0) => None,
        (0, all) => Some((v.number(all), Tone::Plain)),
        (late, _) => {
            let late = v.number(late);
            Some((tr!(v, "{late} late", "{late} 个落后"), Tone::Bad))
        }
    }
}

/// Returns the request's `name` parameter. Unlike `Visit::required`, it accepts an empty value, because Kafka allows an
/// empty group ID.
fn group_name(v: &Visit) -> PageResult<&str> {
    if v.has("name") { Ok(v.param("name")) } else { v.required("name") }
}

/// Describes the group named in the request, by querying its coordinator.
async fn describe(v: &Visit) -> PageResult<DescribeGroupResponse> {
    let name = group_name(v)?;
    let request = DescribeGroupRequest { group: Some(name.to_owned()), ..Default::default() };
    let mut brokers = v.cluster().await?.brokers().await?;
    request.through_brokers(&mut brokers).await.map_err(|error| group_error(v, name, error))
}

fn group_error(v: &Visit, name: &str, error: ClientError) -> PageError {
    let name = ui::plain(name);
    match error.kind {
        odradek_client::error::ErrorKind::NotFound => {
            PageError::not_found(tr!(v, "There is no group {name}.", "消费组 {name} 不存在。"))
        }
        _ => error.into(),
    }
}

/// Returns the topics in which the group has a committed offset or an assigned partition.
fn topics_of(group: &DescribeGroupResponse) -> Vec<&str> {
    group.offsets.chunk_by(|a, b| a.topic == b.topic).map(|offsets| offsets[0].topic.as_str()).collect()
}

/// Renders a tag that marks a share group or a streams group, and nothing for other types.
fn type_tag(v: &Reader, group_type: &str) -> Html {
    match group_type.to_lowercase().as_str() {
        SHARE => ui::tag(Tone::Plain, v.t("share", "共享")),
        STREAMS => ui::tag(Tone::Plain, "streams"),
        _ => html! {},
    }
}

/// Returns the title of the offset column: a share group has start offsets instead of committed offsets.
fn offset_title(v: &Reader, is_share: bool) -> &'static str {
    if is_share { v.t("Start", "起始位移") } else { v.t("Committed", "已提交") }
}

/// Returns the name of the config that decides where the group starts in a partition for which it has no offset.
fn reset_config(is_share: bool) -> &'static str {
    if is_share { "share.auto.offset.reset" } else { "auto.offset.reset" }
}

/// Returns a member's display name: its instance ID, or else its client ID, or else its member ID.
fn member_name(member: &GroupMember) -> &str {
    member.instance_id.as_deref().or(Some(&*member.client_id).filter(|id| !id.is_empty())).unwrap_or(&member.member_id)
}
