//! The one error of all operations. Its kind says what the caller should do, and its message tells a person the same.
//!
//! Nothing may choose by the message: it contains names that users have typed.

use std::fmt::Display;
use std::io;
use std::path::Path;

use odradek_common::ErrorCode;
use odradek_node::security::sasl::{DialRefusal, RefusalKind};

use crate::access::rights::AccessRight;
use crate::text;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorKind {
    /// The caller's input is wrong. Correct it.
    Invalid,
    /// No broker or controller responds. Try again later; a change may have taken effect.
    Unreachable,
    /// The topic, partition, group, broker, user or token does not exist.
    NotFound,
    /// The topic, user or certificate exists already.
    Exists,
    /// Use other credentials, or grant a permission.
    Denied(Denial),
    /// The reader of the output has gone, as with `| head`. Stop without a word.
    OutputClosed,
    /// The cluster refused the operation, or it failed. The message has the remedy.
    Failed,
}

impl ErrorKind {
    pub fn of(code: ErrorCode) -> Self {
        use ErrorCode as Kafka;
        match code {
            Kafka::UnknownTopicOrPartition
            | Kafka::UnknownTopicId
            | Kafka::GroupIdNotFound
            | Kafka::BrokerIdNotRegistered
            | Kafka::ControllerIdNotRegistered => Self::NotFound,
            // Another broker may take over as the coordinator.
            Kafka::CoordinatorNotAvailable | Kafka::CoordinatorLoadInProgress | Kafka::NotCoordinator => {
                Self::Unreachable
            }
            Kafka::TopicAlreadyExists => Self::Exists,
            Kafka::ClusterAuthorizationFailed
            | Kafka::TopicAuthorizationFailed
            | Kafka::GroupAuthorizationFailed
            | Kafka::TransactionalIdAuthorizationFailed
            | Kafka::DelegationTokenAuthorizationFailed => Self::Denied(Denial::Permission),
            _ => Self::Failed,
        }
    }

    /// For the field `error` of an item's outcome, which has the name of a Kafka error.
    pub fn of_name(name: &str) -> Self {
        ErrorCode::from_name(name).map_or(Self::Failed, Self::of)
    }
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ClientError {
    pub kind: ErrorKind,
    /// One line that names the remedy.
    pub message: String,
    /// The error with which the cluster refused.
    pub code: Option<ErrorCode>,
    pub missing: Option<MissingName>,
    /// The field of the request that a controller has refused.
    pub wrong_field: Option<String>,
    /// The permissions that the caller lacks. Empty unless the operation knows them.
    pub missing_rights: Box<[AccessRight]>,
}

/// A refusal for reasons of security. Another attempt would be refused too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Denial {
    /// A certificate is not trusted, or the listener has another protocol.
    Connection,
    Login,
    Permission,
}

/// A name that the cluster does not know, and that may be a near miss.
#[derive(Clone, Debug)]
pub enum MissingName {
    Topic(String),
    Group(String),
}

impl ClientError {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            code: None,
            missing: None,
            wrong_field: None,
            missing_rights: Box::default(),
        }
    }

    /// The cluster's refusal with this code.
    pub fn refused(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code: Some(code), ..Self::new(ErrorKind::of(code), message) }
    }

    /// As [`Self::refused`], with the code's name, which a newer cluster may have added.
    pub fn named(name: &str, message: impl Into<String>) -> Self {
        Self { code: ErrorCode::from_name(name), ..Self::new(ErrorKind::of_name(name), message) }
    }

    pub fn denied(denial: Denial, message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Denied(denial), message)
    }

    /// The error for a connection that TLS or SASL has refused. `None` for any other failure.
    pub fn of_refused(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        DialRefusal::of(error).map(Self::from)
    }

    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Failed, message)
    }

    /// A failure of a file or a directory.
    pub fn of_path(path: &Path, cause: impl Display) -> Self {
        Self::failed(format!("{}: {cause}", path.display()))
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub fn unreachable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unreachable, message)
    }

    /// The topic does not exist.
    pub fn no_topic(topic: &str) -> Self {
        if crate::text::names::is_pattern(topic) {
            return Self::new(
                ErrorKind::NotFound,
                format!("there is no topic {topic}; this command takes names, not patterns"),
            );
        }
        let word = text::quote(topic);
        let message = format!(
            "there is no topic {topic}; `odradek topic list` shows all, `odradek topic create {word}` makes it"
        );
        Self { missing: Some(MissingName::Topic(topic.to_owned())), ..Self::new(ErrorKind::NotFound, message) }
    }

    /// Records the group of a call whose only missing thing can be that group.
    pub fn about_group(self, group: &str) -> Self {
        Self { missing: (self.kind == ErrorKind::NotFound).then(|| MissingName::Group(group.to_owned())), ..self }
    }

    /// Records the permissions whose lack has caused this error. Any other error stays as it is.
    pub fn for_lack_of(self, rights: impl IntoIterator<Item = AccessRight>) -> Self {
        if self.lacks_permission() { Self { missing_rights: rights.into_iter().collect(), ..self } } else { self }
    }

    /// The same error in other words.
    pub fn reworded(self, words: impl FnOnce(&str) -> String) -> Self {
        Self { message: words(&self.message), ..self }
    }

    /// The same error, followed by what to do.
    pub fn with_remedy(self, remedy: &str) -> Self {
        self.reworded(|message| format!("{}; {remedy}", message.trim_end_matches('.')))
    }

    /// The same error as the cause of a larger failure. Only a missing permission keeps its kind, which has a remedy of its own.
    pub fn into_failure(self) -> Self {
        if self.lacks_permission() { self } else { Self { kind: ErrorKind::Failed, missing: None, ..self } }
    }

    pub fn denial(&self) -> Option<Denial> {
        if let ErrorKind::Denied(denial) = self.kind { Some(denial) } else { None }
    }

    pub fn lacks_permission(&self) -> bool {
        self.kind == ErrorKind::Denied(Denial::Permission)
    }

    pub fn is_broken_pipe(&self) -> bool {
        self.kind == ErrorKind::OutputClosed
    }

    /// The error for a Kafka error code that a command on a topic got.
    pub fn kafka(code: ErrorCode, topic: &str, message: Option<&str>) -> Self {
        match code {
            ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => Self::no_topic(topic),
            ErrorCode::TopicAlreadyExists => Self::new(ErrorKind::Exists, format!("topic {topic} exists already")),
            code => {
                let error = Self::refused(
                    code,
                    match message.or(remedy(code)) {
                        Some(message) => format!("{topic}: {message} ({})", code.name()),
                        None => format!("{topic}: {}", code.name()),
                    },
                );
                // The caller has repeated what can be repeated, and a topic is all that can be missing.
                if error.lacks_permission() { error } else { Self { kind: ErrorKind::Failed, ..error } }
            }
        }
    }
}

/// Remedies for errors that a broker's response does not explain.
fn remedy(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge => {
            "a record or batch is larger than the topic's max.message.bytes; raise that with `odradek config set topic/NAME`, or \
             write smaller records"
        }
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "fewer replicas are in sync than min.insync.replicas requires; `odradek topic describe` shows the ISR, \
             `odradek broker list` the missing brokers"
        }
        ErrorCode::LeaderNotAvailable | ErrorCode::NotLeaderOrFollower => {
            "it has no leader; `odradek topic describe` shows its replicas, `odradek broker list` the missing brokers"
        }
        ErrorCode::InvalidTopicException => {
            "a topic's name has 1 to 249 of the characters a-z, A-Z, 0-9, dot, underscore and hyphen, and is not . or .."
        }
        ErrorCode::RequestTimedOut => "the request timed out; try again, or use a longer --timeout",
        ErrorCode::InvalidRequiredAcks => "acks must be 0, 1 or all",
        ErrorCode::InvalidTimestamp => {
            "a record's timestamp is too far from the current time; the topic's message.timestamp.before.max.ms and \
             message.timestamp.after.max.ms are the limits"
        }
        _ => return None,
    })
}

impl From<&DialRefusal> for ClientError {
    fn from(refusal: &DialRefusal) -> Self {
        let denial = if matches!(refusal.kind, RefusalKind::Login) { Denial::Login } else { Denial::Connection };
        Self::denied(denial, refusal.to_string())
    }
}

/// Errors of standard input and output.
impl From<io::Error> for ClientError {
    fn from(error: io::Error) -> Self {
        let is_closed = error.kind() == io::ErrorKind::BrokenPipe;
        Self::new(if is_closed { ErrorKind::OutputClosed } else { ErrorKind::Failed }, error.to_string())
    }
}
