//! Notification channels, such as a chat webhook or a list of mail recipients, and their secrets.

use std::fmt;

use clap::{Args, ValueEnum};
use odradek_common::config::HostPort;
use odradek_node::http::HttpUrl;
use serde::{Deserialize, Serialize};

use super::address::is_forbidden;
use super::mail::parse_address;
use super::refusal::AlarmRefusal;
use super::rule::{AlarmLevel, AlarmRule, DAY_MS, checked_name, duration_ms, duration_text};
use super::wording::MessageLanguage;

/// The environment variables from which the command line reads secrets. Arguments would be visible to other users.
pub const URL_VARIABLE: &str = "ODRADEK_ALARM_URL";
pub const SECRET_VARIABLE: &str = "ODRADEK_ALARM_SECRET";

const SECRET_BYTES_MAX: usize = 2000;
const FIELD_BYTES_MAX: usize = 255;
const RECIPIENTS_MAX: usize = 20;
pub const REMIND_DEFAULT_MS: i64 = 4 * 3_600_000;
const INTERVAL_MS_MIN: i64 = 5_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AlarmChannel {
    /// Kept when the channel is replaced, so that a corrected channel receives the queued messages.
    pub id: u64,
    pub name: String,
    pub kind: ChannelKind,
    pub language: MessageLanguage,
    /// The lowest level that the channel receives.
    pub level: AlarmLevel,
    /// The webhook's URL. Empty for a mail channel.
    pub url: ChannelSecret,
    /// The signing key, the SMTP password, or Alertmanager's bearer token. May be empty.
    pub secret: ChannelSecret,
    pub mail: Option<MailRoute>,
    /// The interval of reminders while an alarm fires; 0 for none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub remind_ms: i64,
    /// The interval of heartbeats; 0 for none.
    #[serde(default, skip_serializing_if = "is_default")]
    pub heartbeat_ms: i64,
    /// How often the channel's destination has been changed. A new destination is notified of the alarms that fire.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: u32,
}

/// Returns true if serde should omit a field, because it has its default value.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum ChannelKind {
    Slack,
    Dingtalk,
    Wecom,
    Feishu,
    Json,
    Mail,
    Alertmanager,
}

/// A string that `Debug` does not print.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ChannelSecret(String);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MailRoute {
    /// The SMTP server, as `HOST:PORT`.
    pub server: String,
    pub security: MailSecurity,
    pub from: String,
    pub to: Vec<String>,
    /// The SMTP user name. Empty if the channel does not authenticate.
    pub user: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum MailSecurity {
    /// Requires the upgrade to TLS, usually on port 587.
    Starttls,
    /// TLS from the first byte, usually on port 465.
    Tls,
    /// No encryption and no authentication.
    None,
}

impl AlarmChannel {
    pub fn has_same_destination(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|channel| channel.mail.as_ref().map(|route| &route.to));
        self.kind == other.kind && self.url == other.url && own == others
    }

    pub fn receives(&self, rule: &AlarmRule) -> bool {
        rule.level >= self.level && (rule.channels.is_empty() || rule.channels.contains(&self.name))
    }
}

impl ChannelKind {
    pub fn takes_secret(self) -> bool {
        !matches!(self, Self::Slack | Self::Wecom)
    }
}

impl ChannelSecret {
    pub fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    pub fn reveal(&self) -> &str {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for ChannelSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// A channel as typed into a form or a command line, without its secrets.
#[derive(Clone, Debug, Args)]
pub struct ChannelDraft {
    /// The channel's name. A channel of the same name is replaced.
    pub name: String,
    #[arg(long, value_enum)]
    pub kind: ChannelKind,
    /// The language of the messages.
    #[arg(long, value_enum, default_value = "en")]
    pub language: MessageLanguage,
    /// The lowest level that the channel receives.
    #[arg(long, value_enum, default_value = "info")]
    pub level: AlarmLevel,
    /// Repeats an alarm at this interval while it fires, or `off`. Default: 4h. Alertmanager has its own repeat_interval.
    #[arg(long, value_name = "DURATION")]
    pub remind: Option<String>,
    /// Sends a heartbeat at this interval, so that the receiver can detect that the console is down. Default: off.
    #[arg(long, value_name = "DURATION")]
    pub heartbeat: Option<String>,
    /// Mail: the SMTP server.
    #[arg(long, value_name = "HOST:PORT")]
    pub server: Option<String>,
    /// Mail: the encryption.
    #[arg(long, value_enum, default_value = "starttls")]
    pub security: MailSecurity,
    /// Mail: the sender.
    #[arg(long, value_name = "ADDRESS", allow_hyphen_values = true)]
    pub from: Option<String>,
    /// Mail: the recipients.
    #[arg(long, value_name = "ADDRESS,...", value_delimiter = ',', allow_hyphen_values = true)]
    pub to: Vec<String>,
    /// Mail: the SMTP user name.
    #[arg(long, allow_hyphen_values = true)]
    pub user: Option<String>,
}

impl ChannelDraft {
    /// Validates the draft and builds the channel, whose ID is assigned later, when it is added to the settings. A
    /// channel never inherits the secrets of the one that it replaces, because it could send them to another server.
    pub fn check(&self, url: &str, secret: &str) -> Result<AlarmChannel, AlarmRefusal> {
        let name = checked_name(&self.name)?;
        if secret.len() > SECRET_BYTES_MAX {
            return Err(AlarmRefusal::SecretLength);
        }
        if !secret.is_empty() && !self.kind.takes_secret() {
            return Err(AlarmRefusal::SecretUnused);
        }

        // A mail password may begin or end with spaces. Around any other secret they come from pasting, and are
        // trimmed.
        let (url, secret, mail) = match self.kind {
            ChannelKind::Mail => ("", secret, Some(self.mail_route(secret)?)),
            _ if self.server.is_some() || self.from.is_some() || !self.to.is_empty() || self.user.is_some() => {
                return Err(AlarmRefusal::MailFieldsUnused);
            }
            _ => (checked_url(url.trim())?, secret.trim(), None),
        };
        let url = ChannelSecret::new(url);
        let secret = ChannelSecret::new(secret);

        let remind_ms = match (interval_ms(self.remind.as_deref(), AlarmRefusal::Remind)?, self.kind) {
            (Some(1..), ChannelKind::Alertmanager) => return Err(AlarmRefusal::RemindUnused),
            (_, ChannelKind::Alertmanager) => 0,
            (given, _) => given.unwrap_or(REMIND_DEFAULT_MS),
        };
        let heartbeat_ms = interval_ms(self.heartbeat.as_deref(), AlarmRefusal::Heartbeat)?.unwrap_or(0);
        let Self { kind, language, level, .. } = *self;
        Ok(AlarmChannel { id: 0, name, kind, language, level, url, secret, mail, remind_ms, heartbeat_ms, revision: 0 })
    }

    fn mail_route(&self, password: &str) -> Result<MailRoute, AlarmRefusal> {
        let field = |text: &Option<String>| text.as_deref().unwrap_or_default().trim().to_owned();
        let server = field(&self.server);
        let from = field(&self.from);
        let user = field(&self.user);

        let is_plain = server.starts_with(|letter: char| letter != '-')
            && server.chars().all(|letter| letter.is_ascii_alphanumeric() || ".-_:[]".contains(letter));
        let address = server.parse::<HostPort>().ok().filter(|address| !address.host.is_empty() && address.port > 0);
        check_host(
            &address.filter(|_| is_plain && server.len() <= FIELD_BYTES_MAX).ok_or(AlarmRefusal::MailServer)?.host,
        )?;

        let to: Vec<String> = self.to.iter().map(|address| address.trim().to_owned()).collect();
        let is_address = |text: &String| text.len() <= FIELD_BYTES_MAX && parse_address(text).is_some();
        if !(is_address(&from) && (1..=RECIPIENTS_MAX).contains(&to.len()) && to.iter().all(is_address)) {
            return Err(AlarmRefusal::MailAddress);
        }

        if user.is_empty() != password.is_empty() || user.len() > FIELD_BYTES_MAX {
            return Err(AlarmRefusal::MailLogin);
        }
        if !user.is_empty() && self.security == MailSecurity::None {
            return Err(AlarmRefusal::MailLoginInClear);
        }
        Ok(MailRoute { server, security: self.security, from, to, user })
    }
}

/// Parses an interval of 5 seconds to 7 days. `off`, `0` and `0s` yield 0. Other numbers without a unit are refused,
/// because `30` could mean seconds or minutes.
fn interval_ms(text: Option<&str>, refusal: AlarmRefusal) -> Result<Option<i64>, AlarmRefusal> {
    match text.map(str::trim) {
        None => Ok(None),
        Some("off" | "0" | "0s") => Ok(Some(0)),
        Some(text) if text.parse::<f64>().is_ok() => Err(refusal),
        Some(text) => duration_ms(text, 7 * DAY_MS).filter(|ms| *ms >= INTERVAL_MS_MIN).map(Some).ok_or(refusal),
    }
}

/// Formats an interval in the syntax that users type: a duration, or `off` for 0.
pub fn interval_text(ms: i64) -> String {
    if ms == 0 { "off".to_owned() } else { duration_text(ms) }
}

fn checked_url(url: &str) -> Result<&str, AlarmRefusal> {
    if url.len() > SECRET_BYTES_MAX || url.parse::<HttpUrl>().is_err() {
        return Err(AlarmRefusal::Url);
    }
    check_host(url.parse::<hyper::Uri>().map_err(|_| AlarmRefusal::Url)?.host().unwrap_or_default())?;
    Ok(url)
}

/// Refuses a host that is a forbidden IP address. Host names are resolved and checked at each delivery instead.
fn check_host(host: &str) -> Result<(), AlarmRefusal> {
    if host.trim_matches(['[', ']']).parse().is_ok_and(is_forbidden) {
        Err(AlarmRefusal::ForbiddenAddress)
    } else {
        Ok(())
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn draft(kind: ChannelKind) -> ChannelDraft {
        let of_mail = |text: &str| (kind == ChannelKind::Mail).then(|| text.to_owned());
        ChannelDraft {
            name: "ops".into(),
            kind,
            language: MessageLanguage::En,
            level: AlarmLevel::Info,
            remind: Some("off".into()),
            heartbeat: None,
            server: of_mail("mail.example:587"),
            security: MailSecurity::Starttls,
            from: of_mail("kafka@example.com"),
            to: of_mail("ops@example.com").into_iter().collect(),
            user: None,
        }
    }

    #[test]
    fn invalid_channels_are_refused() {
        use AlarmRefusal::*;
        let mail = draft(ChannelKind::Mail);
        let some = |text: &str| Some(text.to_owned());
        let with_login = ChannelDraft { user: some("u"), ..mail.clone() };
        for (draft, url, secret, expected) in [
            (draft(ChannelKind::Json), "", "", Url),
            (draft(ChannelKind::Json), "file:///a", "", Url),
            (draft(ChannelKind::Json), "http://[fe80::7]:80/a", "", ForbiddenAddress),
            (draft(ChannelKind::Slack), "https://hooks.example/a", "key", SecretUnused),
            (ChannelDraft { kind: ChannelKind::Json, ..mail.clone() }, "https://hooks.example/a", "", MailFieldsUnused),
            (ChannelDraft { server: some("mail.example"), ..mail.clone() }, "", "", MailServer),
            (ChannelDraft { server: some("169.254.0.7:25"), ..mail.clone() }, "", "", ForbiddenAddress),
            (ChannelDraft { from: some("a@example.com\r\nBcc: b@example.com"), ..mail.clone() }, "", "", MailAddress),
            (ChannelDraft { to: Vec::new(), ..mail.clone() }, "", "", MailAddress),
            (ChannelDraft { remind: some("30"), ..mail.clone() }, "", "", Remind),
            (ChannelDraft { heartbeat: some("1s"), ..mail.clone() }, "", "", Heartbeat),
            (ChannelDraft { remind: some("1h"), ..draft(ChannelKind::Alertmanager) }, "http://a", "", RemindUnused),
            (with_login.clone(), "", "", MailLogin),
            (ChannelDraft { security: MailSecurity::None, ..with_login }, "", "p", MailLoginInClear),
        ] {
            assert_eq!(draft.check(url, secret), Err(expected));
        }
    }

    #[test]
    fn debug_output_contains_no_secret() {
        let channel = draft(ChannelKind::Feishu).check("https://hooks.example/hidden", "hidden").unwrap();
        assert!(!format!("{channel:?}").contains("hidden"));
    }
}
