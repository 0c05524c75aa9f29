//! Errors of commands, with their exit codes.

use std::fmt;
use std::io;
use std::process::ExitCode;

use odradek_common::ErrorCode;
use odradek_node::security::sasl::{DialRefusal, RefusalKind};

use crate::output;

/// Exit codes other than 0. Scripts depend on the numbers; `odradek --help` lists them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    /// The cluster refused the command, or it failed.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    /// No broker or controller responds.
    Unreachable = 3,
    /// The topic, partition, group, broker, user or token does not exist.
    NotFound = 4,
    /// The topic, user or certificate exists already.
    Exists = 5,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

/// An error message of one line that names the remedy.
#[derive(Debug)]
pub struct CliError {
    pub exit: Exit,
    pub message: String,
    pub missing: Option<MissingName>,
    pub denial: Option<Denial>,
    broken_pipe: bool,
}

/// A refusal for reasons of security. Another attempt would be refused too.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Denial {
    /// A certificate is not trusted, or the listener has another protocol.
    Connection,
    Login,
    Permission,
}

impl Denial {
    /// Whether a message reports a missing permission. Every path of an error keeps Kafka's name for it, and some keep only text.
    pub fn is_permission(message: &str) -> bool {
        message.contains("_AUTHORIZATION_FAILED")
    }
}

/// A name that the cluster does not know, and that may be a near miss.
#[derive(Debug)]
pub enum MissingName {
    Topic(String),
    Group(String),
}

impl CliError {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        let message = message.into();
        let denial = Denial::is_permission(&message).then_some(Denial::Permission);
        Self { exit, message, missing: None, denial, broken_pipe: false }
    }

    pub fn denied(denial: Denial, message: impl Into<String>) -> Self {
        Self { denial: Some(denial), ..Self::failed(message) }
    }

    /// The error for a connection that TLS or SASL has refused. `None` for any other failure.
    pub fn of_refused(error: &(dyn std::error::Error + 'static)) -> Option<Self> {
        DialRefusal::of(error).map(Self::from)
    }

    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(Exit::Failed, message)
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub fn unreachable(message: impl Into<String>) -> Self {
        Self::new(Exit::Unreachable, message)
    }

    /// The topic does not exist.
    pub fn no_topic(topic: &str) -> Self {
        if crate::names::is_pattern(topic) {
            return Self::new(
                Exit::NotFound,
                format!("there is no topic {topic}; this command takes names, not patterns"),
            );
        }
        let word = output::quote(topic);
        let message = format!(
            "there is no topic {topic}; `odradek topic list` shows all, `odradek topic create {word}` makes it"
        );
        Self { missing: Some(MissingName::Topic(topic.to_owned())), ..Self::new(Exit::NotFound, message) }
    }

    /// Records the group of a call whose only missing thing can be that group.
    pub fn about_group(self, group: &str) -> Self {
        Self { missing: (self.exit == Exit::NotFound).then(|| MissingName::Group(group.to_owned())), ..self }
    }

    /// A failure that the command's output has described already.
    pub fn reported() -> Self {
        Self::failed("")
    }

    /// Prints all failures but the last, and returns that one. Its exit code stays only if all failures share it.
    pub fn of_all(mut failures: Vec<Self>) -> Result<(), Self> {
        let Some(mut last) = failures.pop() else { return Ok(()) };
        for failure in failures {
            output::note(&failure.message);
            if failure.exit != last.exit {
                last.exit = Exit::Failed;
            }
        }
        Err(last)
    }

    /// The reader of standard output has gone, as with `| head`.
    pub fn is_broken_pipe(&self) -> bool {
        self.broken_pipe
    }

    /// The error for a Kafka error code that a command on a topic got.
    pub fn kafka(code: ErrorCode, topic: &str, message: Option<&str>) -> Self {
        match code {
            ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId => Self::no_topic(topic),
            ErrorCode::TopicAlreadyExists => Self::new(Exit::Exists, format!("topic {topic} exists already")),
            code => Self::failed(match message.or(remedy(code)) {
                Some(message) => format!("{topic}: {message} ({})", code.name()),
                None => format!("{topic}: {}", code.name()),
            }),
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
            "fewer replicas are in sync than min.insync.replicas asks for; `odradek topic describe` shows the ISR, `odradek \
             broker list` who is missing"
        }
        ErrorCode::LeaderNotAvailable | ErrorCode::NotLeaderOrFollower => {
            "no broker leads it at present; `odradek topic describe` shows its replicas, `odradek broker list` who is missing"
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

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for CliError {}

impl From<&DialRefusal> for CliError {
    fn from(refusal: &DialRefusal) -> Self {
        let denial = if matches!(refusal.kind, RefusalKind::Login) { Denial::Login } else { Denial::Connection };
        Self::denied(denial, refusal.to_string())
    }
}

/// Errors of standard input and output.
impl From<io::Error> for CliError {
    fn from(error: io::Error) -> Self {
        Self { broken_pipe: error.kind() == io::ErrorKind::BrokenPipe, ..Self::failed(error.to_string()) }
    }
}
