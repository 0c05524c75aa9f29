//! The error type of request handlers, and the page that shows an error.

use std::fmt;

use odradek_client::error::{Denial, ErrorKind};
use odradek_client::text::some_of;
use odradek_schemas::registry::RegistryFailure;

use crate::prelude::*;

pub type PageResult<T = Page> = Result<T, PageError>;

#[derive(Clone, Debug)]
pub struct PageError {
    /// The HTTP status code.
    pub status: u16,
    /// The text for the user, which should name the problem and its remedy.
    pub message: String,
    /// The name of the form field whose value is wrong, if any.
    pub field: Option<String>,
}

impl PageError {
    pub fn new(status: u16, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), field: None }
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(404, message)
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(400, message)
    }

    pub fn field(name: &str, message: impl fmt::Display) -> Self {
        Self { field: Some(name.to_owned()), ..Self::invalid(message.to_string()) }
    }

    /// Creates the error for a feature that this kind of cluster does not have.
    pub fn unsupported(message: impl Into<String>) -> Self {
        Self::new(501, message)
    }

    /// Creates the error for an operation that the cluster rejected or that failed.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(422, message)
    }

    /// Creates the error for a handler that panicked. The panic's message is only in the log.
    pub fn panicked(reader: &Reader) -> Self {
        let english = "This is an internal error of the console. Its log has the details.";
        Self::new(500, reader.t(english, "这是控制台自身的错误，详情见其日志。"))
    }

    pub fn is_denial(&self) -> bool {
        self.status == 403
    }

    /// Returns true if the request might succeed with different input.
    pub fn concerns_input(&self) -> bool {
        matches!(self.status, 400 | 404 | 409 | 422)
    }

    pub fn page(&self, v: &Visit) -> Page {
        let headline = match self.status {
            400 | 405 | 408 | 415 => v.t("The console cannot use this request", "控制台无法处理此请求"),
            403 => v.t("This is not allowed", "不允许此操作"),
            404 => v.t("This does not exist", "找不到该内容"),
            410 => v.t("This preview has expired", "此预览已过期"),
            413 => v.t("The input is too large", "输入内容过大"),
            501 => v.t("This cluster does not provide that", "此集群不提供该功能"),
            503 => v.t("The cluster or a part of it does not respond", "集群或其部分节点没有响应"),
            _ => v.t("That did not work", "操作未成功"),
        };
        let (entry, entry_name) = super::layout::entry_of(v);
        Page::new(headline, headline).status(self.status).lead(ui::message(&self.message)).body(html! {
            p.actions {
                @if self.status == 503 && !v.is_post() { (ui::button(&v.url(), v.t("Try again", "重试"))) }
                @if !self.is_denial() || entry.path() != v.url().path() {
                    (ui::button(&entry, tr!(v, "To {entry_name}", "前往{entry_name}")))
                }
            }
        })
    }
}

impl fmt::Display for PageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<ClientError> for PageError {
    fn from(error: ClientError) -> Self {
        let status = match error.kind {
            ErrorKind::Denied(Denial::Permission) => 403,
            ErrorKind::Invalid => 400,
            ErrorKind::NotFound => 404,
            ErrorKind::Exists => 409,
            ErrorKind::Failed | ErrorKind::Denied(_) | ErrorKind::OutputClosed => 422,
            ErrorKind::Unreachable => 503,
        };
        let missing =
            error.missing_rights.iter().map(|(pattern, operation)| format!("{operation} on {}", pattern.text()));
        let missing = (!error.missing_rights.is_empty()).then(|| some_of(missing));
        let remedy = missing.map(|rights| format!("; the user lacks {rights}")).unwrap_or_default();
        Self::new(status, error.message + &remedy)
    }
}

impl From<RegistryFailure> for PageError {
    fn from(failure: RegistryFailure) -> Self {
        ClientError::from(failure).into()
    }
}

impl From<std::io::Error> for PageError {
    fn from(error: std::io::Error) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<anyhow::Error> for PageError {
    fn from(error: anyhow::Error) -> Self {
        error.downcast::<ClientError>().map_or_else(|error| Self::failed(format!("{error:#}")), Self::from)
    }
}
