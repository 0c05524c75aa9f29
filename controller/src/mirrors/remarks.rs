//! The messages that tell operators about a mirror's problems, and about what it does not copy.

use odradek_client::relay::status::shortened;
use odradek_controller_core::mirrors::{MirrorNote, MirrorNoteKind};
use odradek_metadata::mirrors::Mirror;
use odradek_proto::admin::MirrorRemark;

/// The length limit of a remark. It may quote the source, whose strings have no useful limit.
const MESSAGE_BYTES_MAX: usize = 1_000;

#[derive(Clone, Default, Debug)]
pub struct MirrorRemarks {
    /// Problems that keep the copy incomplete for as long as they last.
    pub problems: Vec<MirrorRemark>,
    pub notes: Vec<MirrorRemark>,
}

impl MirrorRemarks {
    pub fn of_problem(problem: MirrorRemark) -> Self {
        Self { problems: vec![problem], notes: Vec::new() }
    }

    /// Adds a problem or note for each topic, config, ACL or quota that a decision could not copy.
    pub fn add_left_out(&mut self, mirror: &Mirror, left_out: Vec<MirrorNote>) {
        for MirrorNote { kind, subject, reason } in left_out {
            let of_topic =
                |kind, remedy| on_topic(&subject, remark(kind, format!("topic {subject}: {reason}"), remedy));
            let exclude = format!("`odradek mirror alter {} --exclude-topics ...` leaves it out", mirror.name);
            match kind {
                MirrorNoteKind::Conflict => self.problems.push(of_topic("topic", exclude)),
                MirrorNoteKind::Topic => self.problems.push(of_topic("topic", String::new())),
                MirrorNoteKind::DeletedHere => self.notes.push(of_topic("topic", String::new())),
                MirrorNoteKind::Config => self.notes.push(of_topic("config", String::new())),
                MirrorNoteKind::GroupConfig => {
                    let note = remark("group_configs", format!("group {subject}: {reason}"), "");
                    self.notes.push(on_group(&subject, note));
                }
                MirrorNoteKind::Acl => {
                    self.notes.push(remark("acl", format!("ACL {subject} does not follow: {reason}"), ""))
                }
                MirrorNoteKind::CopiedGroups => {
                    let remedy = "check that both clusters have the same identity provider and sasl.oauthbearer.groups.claim.name";
                    self.notes.push(remark("acl", format!("the ACLs of {subject} are copied: {reason}"), remedy))
                }
                MirrorNoteKind::Quota => {
                    self.notes.push(remark("quota", format!("quota {subject} does not follow: {reason}"), ""))
                }
            }
        }
    }
}

/// Describes what reversing a mirror does to a local ACL or quota.
pub fn of_take_over(MirrorNote { kind, subject, reason }: MirrorNote) -> MirrorRemark {
    let (kind, noun) = if kind == MirrorNoteKind::Acl { ("acl", "ACL") } else { ("quota", "quota") };
    remark(kind, format!("{noun} {subject} {reason}"), "")
}

/// Builds a remark with a length-limited message. `admin.proto` lists the values of `kind`.
pub fn remark(kind: &str, message: impl AsRef<str>, remedy: impl Into<String>) -> MirrorRemark {
    let message = shortened(message.as_ref(), MESSAGE_BYTES_MAX);
    MirrorRemark { kind: kind.to_owned(), message, remedy: remedy.into(), ..Default::default() }
}

/// Attaches a remark to a topic, so that a mirror's status shows it according to the caller's permissions on that
/// topic.
pub fn on_topic(topic: &str, remark: MirrorRemark) -> MirrorRemark {
    MirrorRemark { topic: topic.to_owned(), ..remark }
}

pub fn on_group(group: &str, remark: MirrorRemark) -> MirrorRemark {
    MirrorRemark { group: group.to_owned(), ..remark }
}
