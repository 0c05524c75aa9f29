//! The pages of groups: their lag with its reason, their members, offsets and rebalances, and the actions on them.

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

/// The group of a page. Kafka allows an empty name.
fn group_name(v: &Visit) -> PageResult<&str> {
    if v.has("name") { Ok(v.param("name")) } else { v.required("name") }
}

/// Reads the group of a page from its coordinator.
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

/// The topics with a committed offset or an assigned partition, in order.
fn topics_of(group: &DescribeGroupResponse) -> Vec<&str> {
    group.offsets.chunk_by(|a, b| a.topic == b.topic).map(|offsets| offsets[0].topic.as_str()).collect()
}

/// The tag of a share group or a streams group.
fn type_tag(v: &Reader, group_type: &str) -> Markup {
    match group_type.to_lowercase().as_str() {
        SHARE => ui::tag(Tone::Plain, v.t("share", "共享")),
        STREAMS => ui::tag(Tone::Plain, "streams"),
        _ => html! {},
    }
}

/// The title of the column with a group's offsets.
fn offset_title(v: &Reader, is_share: bool) -> &'static str {
    if is_share { v.t("Start", "起始位移") } else { v.t("Committed", "已提交") }
}

/// The config that chooses the start in a partition without an offset.
fn reset_config(is_share: bool) -> &'static str {
    if is_share { "share.auto.offset.reset" } else { "auto.offset.reset" }
}

/// The name that people know a member by.
fn member_name(member: &GroupMember) -> &str {
    member.instance_id.as_deref().or(Some(&*member.client_id).filter(|id| !id.is_empty())).unwrap_or(&member.member_id)
}
