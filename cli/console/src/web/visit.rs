//! The context of one HTTP request, as a handler sees it.

use std::net::IpAddr;
use std::ops::Deref;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::preferences::ReaderPreferences;
use crate::history::{Series, SeriesMeasure, SeriesQuery, SeriesSubject};
use crate::login::{ClusterRights, LoginSession, Logins};
use crate::prelude::*;

/// The minimum timeout for a page's reads from the cluster. Pages otherwise use a third of `--timeout`, so that an
/// outage shows quickly.
const READ_TIMEOUT_MIN: Duration = Duration::from_secs(5);

/// One HTTP request with its parameters, its user and the `Console` that serves it. Conventionally named `v`. Cheap to
/// clone.
#[derive(Clone)]
pub struct Visit {
    pub console: Arc<Console>,
    pub(super) reader: Reader,
    pub(super) origin: Arc<VisitOrigin>,
    pub(super) input: Arc<FormInput>,
    /// The validation error to display when a form is shown again.
    pub(super) error: Option<PageError>,
}

/// Who sent a request, and how: address, identity, cookies and method.
pub(super) struct VisitOrigin {
    pub peer: IpAddr,
    /// The client's address as reported by a trusted proxy, or else the peer's.
    pub client: IpAddr,
    pub visitor: Visitor,
    pub logins: Option<Arc<Logins>>,
    /// The login cookie, if its session still exists, even if that is suspended.
    pub login_cookie: Option<String>,
    pub user: Option<String>,
    pub who: String,
    /// The CSRF token for this session's forms.
    pub token: String,
    pub is_post: bool,
    pub is_foreign: bool,
    pub preferences: ReaderPreferences,
    pub flash: Option<String>,
}

pub(super) enum Visitor {
    /// Any visitor of a console that requires no login.
    Anybody,
    /// A visitor who has not logged in, or whose session is suspended. The request runs with the console's own account,
    /// so it must reach only the login, the logout and the preferences.
    Guest,
    User(LoginSession),
}

impl Visitor {
    /// Completes when the visitor's login session ends, and never if there is none.
    pub async fn logged_out(&self) {
        match self {
            Self::User(session) => session.ended.cancelled().await,
            Self::Anybody | Self::Guest => std::future::pending().await,
        }
    }
}

/// The parameters of a request.
#[derive(Debug)]
pub struct FormInput {
    pub url: Url,
    /// The form fields in the request's body.
    pub fields: Vec<(String, String)>,
}

impl Deref for Visit {
    type Target = Reader;

    fn deref(&self) -> &Reader {
        &self.reader
    }
}

impl Visit {
    /// Returns a client for the cluster. A POST first makes the stricter cluster identity check for changes, and a GET
    /// gets a shorter timeout.
    pub async fn cluster(&self) -> Result<Client, ClientError> {
        if self.is_post() {
            return self.console.cluster_to_change().await;
        }
        let client = self.console.cluster().await?;
        Ok(client.within(READ_TIMEOUT_MIN.max(client.options.timeout / 3)))
    }

    pub fn rights(&self) -> ClusterRights {
        match &self.origin.visitor {
            Visitor::Anybody => ClusterRights::ALL,
            Visitor::Guest => ClusterRights::NONE,
            Visitor::User(session) => session.account.rights(),
        }
    }

    pub fn is_logged_in(&self) -> bool {
        matches!(self.origin.visitor, Visitor::User(_))
    }

    pub(super) fn is_guest(&self) -> bool {
        matches!(self.origin.visitor, Visitor::Guest)
    }

    /// Reads a chart series, restricted to what this user may see. The restriction is enforced here, because the
    /// history was recorded with the console's own account.
    pub async fn series(&self, query: SeriesQuery) -> PageResult<Series> {
        let snapshot = self.console.watcher.snapshot();
        let rights = self.rights();
        let refusal = |english: &str, chinese: &str| Err(PageError::new(403, self.t(english, chinese)));

        let subjects = match &query.subject {
            SeriesSubject::Cluster | SeriesSubject::Broker(_) if !rights.may_describe => {
                return refusal("they need the permission DESCRIBE on the cluster.", "需要集群的 DESCRIBE 权限。");
            }
            _ if rights.may_describe && (rights.sees_all_topics || query.measure == SeriesMeasure::DiskUsed) => {
                vec![query.subject.clone()]
            }
            SeriesSubject::Cluster | SeriesSubject::Broker(_) => {
                let english = "they sum up all topics, and so need the permission DESCRIBE on all topics.";
                return refusal(english, "它们汇总了所有主题，因此需要所有主题的 DESCRIBE 权限。");
            }
            SeriesSubject::Topic { id, name } | SeriesSubject::GroupTopic { id, name, .. } => {
                Vec::from_iter(snapshot.topic(name).filter(|topic| topic.id == *id).map(|_| query.subject.clone()))
            }
            SeriesSubject::Group(name) => match snapshot.group(name) {
                Some(_) if rights.sees_all_topics => vec![query.subject.clone()],
                Some(group) => SeriesSubject::topics_of(&snapshot, group),
                None => Vec::new(),
            },
        };

        let mut whole = Series::default();
        for subject in subjects {
            let part = self.console.history.series(SeriesQuery { subject, ..query.clone() }).await;
            whole.include(part.map_err(|error| PageError::failed(error.to_string()))?, query.measure);
        }
        Ok(whole)
    }

    /// Returns the first value of a parameter, or an empty string if it is absent.
    pub fn param(&self, name: &str) -> &str {
        self.params(name).first().copied().unwrap_or_default()
    }

    /// Returns all values of a parameter from the body, or from the query string if the body has none.
    pub fn params(&self, name: &str) -> Vec<&str> {
        let sources = [&self.input.fields[..], self.input.url.query()];
        let mut found = sources.into_iter().map(|pairs| {
            pairs.iter().filter(|(known, _)| known == name).map(|(_, value)| value.as_str()).collect::<Vec<_>>()
        });
        found.find(|values| !values.is_empty()).unwrap_or_default()
    }

    pub fn has(&self, name: &str) -> bool {
        !self.params(name).is_empty()
    }

    pub fn required(&self, name: &str) -> PageResult<&str> {
        let missing = || PageError::field(name, tr!(self, "A value for `{name}` is required.", "必须填写 `{name}`。"));
        Some(self.param(name)).filter(|value| !value.is_empty()).ok_or_else(missing)
    }

    /// Returns the text of a `textarea`, converting the CRLF line breaks that browsers send to LF.
    pub fn multiline(&self, name: &str) -> String {
        self.param(name).replace("\r\n", "\n")
    }

    /// Parses a parameter. Returns `None` if it is empty or absent.
    pub fn parsed<T: FromStr>(&self, name: &str) -> PageResult<Option<T>> {
        let text = Some(self.param(name).trim()).filter(|text| !text.is_empty());
        text.map(str::parse).transpose().map_err(|_| {
            let text = ui::plain(self.param(name));
            PageError::field(
                name,
                tr!(self, "“{text}” is not a valid value for `{name}`.", "“{text}”不是 `{name}` 的有效值。"),
            )
        })
    }

    /// Parses a parameter as a time, in any format that the command line accepts. See [`Self::time_parser`].
    pub fn time_param(&self, name: &str) -> PageResult<i64> {
        let examples = "-1h, 14:00, 2026-01-31 12:00, 2026-01-31T12:00:00Z";
        let problem =
            tr!(self, "Give a time after 1970, such as {examples}.", "请输入 1970 年之后的时间，例如 {examples}。");
        self.time_parser()?.parse_time(self.param(name).trim()).ok_or_else(|| PageError::field(name, problem))
    }

    /// Returns the reader that parses the times of this request. Its zone is the parameter `zone`, with which a link
    /// means the same to everyone, or else the user's.
    pub fn time_parser(&self) -> PageResult<Reader> {
        let zone = match self.param("zone").trim() {
            "" => self.reader.zone.clone(),
            "UTC" => jiff::tz::TimeZone::UTC,
            name => jiff::tz::TimeZone::get(name).map_err(|_| {
                let english = "Give a time zone such as UTC or Europe/Berlin.";
                PageError::field("zone", self.t(english, "请输入时区，例如 UTC 或 Asia/Shanghai。"))
            })?,
        };
        Ok(Reader { zone, ..self.reader.clone() })
    }

    /// Returns this request as if it had arrived at `now_ms`, from which times such as `-1h` count.
    pub fn arrived_at(&self, now_ms: i64) -> Self {
        Self { reader: Reader { now_ms, ..self.reader.clone() }, ..self.clone() }
    }

    /// Returns the URL of the current page, including its query.
    pub fn url(&self) -> Url {
        self.input.url.clone()
    }

    /// Returns the name for audit lines: the logged-in user, or the user that a trusted proxy reports, or else the
    /// peer's address.
    pub fn who(&self) -> &str {
        &self.origin.who
    }

    pub fn peer(&self) -> IpAddr {
        self.origin.peer
    }

    pub fn is_post(&self) -> bool {
        self.origin.is_post
    }

    /// Returns the CSRF token that each POST of this session must carry.
    pub fn token(&self) -> &str {
        &self.origin.token
    }

    /// Returns the validation error for a field, when its form is being shown again.
    pub fn error_of(&self, field: &str) -> Option<&str> {
        self.error.as_ref().filter(|error| error.field.as_deref() == Some(field)).map(|error| error.message.as_str())
    }

    pub fn input(&self) -> &Arc<FormInput> {
        &self.input
    }

    /// Returns a copy of this request with the parameters of an earlier one.
    pub fn with_input(&self, input: Arc<FormInput>) -> Self {
        Self { input, ..self.clone() }
    }

    pub fn with_error(&self, error: PageError) -> Self {
        Self { error: Some(error), ..self.clone() }
    }
}
