//! The sentences in which a mirror tells operators what hinders it, and what it leaves out.

use odradek_client::relay::status::shortened;
use odradek_controller_core::mirrors::{MirrorNote, MirrorNoteKind};
use odradek_metadata::mirrors::Mirror;
use odradek_proto::admin::MirrorRemark;

/// A message may quote the source, whose texts have no useful limit.
const MESSAGE_BYTES_MAX: usize = 1_000;

#[derive(Clone, Default, Debug)]
pub struct MirrorRemarks {
    /// The copy is not complete while one of these lasts.
    pub problems: Vec<MirrorRemark>,
    pub notes: Vec<MirrorRemark>,
}

impl MirrorRemarks {
    pub fn of_problem(problem: MirrorRemark) -> Self {
        Self { problems: vec![problem], notes: Vec::new() }
    }

    /// Adds what a decision has left out.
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

/// Says what a reversal does to an ACL or a quota.
pub fn of_take_over(MirrorNote { kind, subject, reason }: MirrorNote) -> MirrorRemark {
    let (kind, noun) = if kind == MirrorNoteKind::Acl { ("acl", "ACL") } else { ("quota", "quota") };
    remark(kind, format!("{noun} {subject} {reason}"), "")
}

/// `admin.proto` lists the kinds.
pub fn remark(kind: &str, message: impl AsRef<str>, remedy: impl Into<String>) -> MirrorRemark {
    let message = shortened(message.as_ref(), MESSAGE_BYTES_MAX);
    MirrorRemark { kind: kind.to_owned(), message, remedy: remedy.into(), ..Default::default() }
}

/// Only those who may describe the topic see such a remark.
pub fn on_topic(topic: &str, remark: MirrorRemark) -> MirrorRemark {
    MirrorRemark { topic: topic.to_owned(), ..remark }
}

pub fn on_group(group: &str, remark: MirrorRemark) -> MirrorRemark {
    MirrorRemark { group: group.to_owned(), ..remark }
}
