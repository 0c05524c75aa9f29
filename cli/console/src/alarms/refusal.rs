//! The reasons why a change of the alarms' settings is refused. No reason contains a URL or a password.

use odradek_client::error::{ClientError, ErrorKind};

use super::rule::{PATTERN_BYTES_MAX, RuleKind, word};
use super::wording::MessageLanguage;

#[derive(Clone, Debug, PartialEq)]
pub enum AlarmRefusal {
    Name,
    Threshold(RuleKind),
    RuleDuration,
    PatternLength,
    PatternForCluster,
    SilenceDuration,
    SilenceReason,
    Url,
    ForbiddenAddress,
    SecretLength,
    SecretUnused,
    MailServer,
    MailAddress,
    MailLogin,
    MailLoginInClear,
    MailFieldsUnused,
    Remind,
    RemindUnused,
    Heartbeat,
    NoRule(String),
    NoChannel(String),
    NoSilence(u64),
    ChannelInUse { rule: String },
    TooMany { limit: usize },
    File(String),
}

impl AlarmRefusal {
    pub fn text(&self, language: MessageLanguage) -> String {
        let fixed = |english: &str, chinese: &str| language.pick(english, chinese).to_owned();
        match self {
            Self::Name => fixed(
                "A name has 1 to 40 letters, digits, hyphens and underscores, and starts with a letter or digit.",
                "名称由 1 到 40 个字母、汉字、数字、连字符或下划线组成，且不能以符号开头。",
            ),
            Self::Threshold(kind) => match (word(kind), kind.example()) {
                (kind, "") => language.pick(
                    format!("A rule of the kind {kind} has no threshold; leave it out."),
                    format!("{kind} 类型的规则没有阈值，请留空。"),
                ),
                (kind, example) => language.pick(
                    format!("A rule of the kind {kind} needs a threshold such as {example}."),
                    format!("{kind} 类型的规则需要阈值，例如 {example}。"),
                ),
            },
            Self::RuleDuration => fixed(
                "The duration of a rule lies between 0s and 7d, such as 30s or 5m.",
                "规则的持续时间须在 0s 到 7d 之间，例如 30s 或 5m。",
            ),
            Self::PatternLength => language.pick(
                format!("A pattern has at most {PATTERN_BYTES_MAX} bytes; shorten it with *."),
                format!("匹配模式最长 {PATTERN_BYTES_MAX} 字节，请用 * 缩短。"),
            ),
            Self::PatternForCluster => fixed(
                "This kind of rule concerns the whole cluster; leave the pattern out.",
                "此类规则针对整个集群，请不要填写匹配模式。",
            ),
            Self::SilenceDuration => {
                fixed("A silence lasts between 1s and 90d, such as 2h.", "静默时长须在 1s 到 90d 之间，例如 2h。")
            }
            Self::SilenceReason => {
                fixed("A silence needs a reason of at most 200 characters.", "静默需要填写原因，最多 200 个字符。")
            }
            Self::Url => fixed(
                "A webhook needs a URL of at most 2,000 bytes, such as https://HOST/PATH.",
                "Webhook 需要形如 https://HOST/PATH 的地址，最长 2,000 字节。",
            ),
            Self::ForbiddenAddress => fixed(
                "Alarms are not sent to link-local, multicast or metadata addresses; use another server.",
                "告警不会发往链路本地、组播或元数据地址，请使用其他服务器。",
            ),
            Self::SecretLength => fixed("A secret has at most 2,000 bytes.", "密钥最长 2,000 字节。"),
            Self::SecretUnused => fixed(
                "This kind of channel does not sign its messages; leave the secret out.",
                "此类渠道不使用签名，请不要填写密钥。",
            ),
            Self::MailServer => fixed(
                "Mail needs a server as HOST:PORT, such as mail.example.com:587.",
                "邮件需要形如 HOST:PORT 的服务器，例如 mail.example.com:587。",
            ),
            Self::MailAddress => fixed(
                "Mail needs one sender and 1 to 20 recipients, each an address such as ops@example.com.",
                "邮件需要一个发件人和 1 到 20 个收件人，地址形如 ops@example.com。",
            ),
            Self::MailLogin => fixed(
                "Authentication needs both a user of at most 255 bytes and a password.",
                "登录需要同时提供用户名（最长 255 字节）和密码。",
            ),
            Self::MailLoginInClear => fixed(
                "A password is not sent without encryption; choose starttls or tls.",
                "密码不会以明文发送，请选择 starttls 或 tls。",
            ),
            Self::MailFieldsUnused => fixed(
                "A server, a sender, recipients and a user belong only to the kind mail; leave them out.",
                "服务器、发件人、收件人和用户名仅用于邮件渠道，请留空。",
            ),
            Self::Remind => fixed(
                "The interval of reminders lies between 5s and 7d, such as 4h, or is off.",
                "提醒间隔须在 5s 到 7d 之间，例如 4h，或填 off。",
            ),
            Self::RemindUnused => fixed(
                "Alertmanager repeats alerts itself; set repeat_interval in its route.",
                "Alertmanager 会自行重复告警，请在其路由中设置 repeat_interval。",
            ),
            Self::Heartbeat => fixed(
                "The interval of heartbeats lies between 5s and 7d, such as 1m, or is off.",
                "心跳间隔须在 5s 到 7d 之间，例如 1m，或填 off。",
            ),
            Self::NoRule(name) => language.pick(
                format!("There is no rule {name}; `odradek console alarm list` shows all."),
                format!("规则 {name} 不存在；`odradek console alarm list` 可列出全部规则。"),
            ),
            Self::NoChannel(name) => language.pick(
                format!("There is no channel {name}; `odradek console alarm list` shows all."),
                format!("渠道 {name} 不存在；`odradek console alarm list` 可列出全部渠道。"),
            ),
            Self::NoSilence(id) => language.pick(
                format!("There is no silence {id}; it may have ended."),
                format!("静默 {id} 不存在，可能已经结束。"),
            ),
            Self::ChannelInUse { rule } => language.pick(
                format!("The rule {rule} names this channel; change that rule first."),
                format!("规则 {rule} 指定了此渠道，请先修改该规则。"),
            ),
            Self::TooMany { limit } => language.pick(
                format!("The limit of {limit} is reached; delete one first."),
                format!("已达到 {limit} 个的上限，请先删除一个。"),
            ),
            Self::File(problem) => problem.clone(),
        }
    }
}

impl From<AlarmRefusal> for ClientError {
    fn from(refusal: AlarmRefusal) -> Self {
        use AlarmRefusal::*;
        let kind = match refusal {
            NoRule(_) | NoChannel(_) | NoSilence(_) => ErrorKind::NotFound,
            ChannelInUse { .. } | TooMany { .. } | File(_) => ErrorKind::Failed,
            _ => ErrorKind::Invalid,
        };
        Self::new(kind, refusal.text(MessageLanguage::En))
    }
}
