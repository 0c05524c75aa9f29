//! The requests and responses of webhooks.
//!
//! | service | message | limit | signature | success |
//! | --- | --- | --- | --- | --- |
//! | Slack | blocks of `plain_text` | 150 characters a header, 3,000 a section | none | status 2xx, `ok` or no body |
//! | DingTalk | `text` | 20,000 bytes | in the query | `errcode` 0 |
//! | WeCom | `text` | 2,048 bytes | none | `errcode` 0 |
//! | Feishu | `post` | 20 KB a request | in the body | `code` 0 |
//! | JSON | the event | | in a header | any status 2xx |
//! | Alertmanager | alerts | | a bearer token | status 2xx without a body |

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use odradek_client::text::time;
use odradek_node::World;
use odradek_node::http::{HttpClient, HttpErrorKind, HttpRequest, HttpUrl};
use serde_json::{Value, json};

use super::address::{guarded, is_forbidden_host};
use super::alertmanager;
use super::channel::{AlarmChannel, ChannelKind};
use super::delivery::{DELIVERY_TIME_MAX, DeliveryFailure};
use super::message::{AlarmMessage, MessagePurpose};

const RESPONSE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
struct WebhookRequest {
    /// A query string to append to the channel's URL, for DingTalk's signature.
    query: String,
    signature_header: Option<String>,
    body: String,
}

pub async fn send(world: &World, channel: &AlarmChannel, message: &AlarmMessage<'_>) -> Result<(), DeliveryFailure> {
    post(world, channel, request(channel, message, world.timestamp().0)).await
}

/// Posts the state of the alarms to an Alertmanager.
pub async fn send_alerts(world: &World, channel: &AlarmChannel, alerts: String) -> Result<(), DeliveryFailure> {
    post(world, channel, WebhookRequest { body: alerts, ..Default::default() }).await
}

async fn post(world: &World, channel: &AlarmChannel, request: WebhookRequest) -> Result<(), DeliveryFailure> {
    let WebhookRequest { query, signature_header, body } = request;
    let is_alertmanager = channel.kind == ChannelKind::Alertmanager;
    let url = channel.url.reveal().parse().and_then(|url: HttpUrl| {
        url.join(if is_alertmanager && !url.path().ends_with(alertmanager::PATH) { alertmanager::PATH } else { &query })
    });
    let url = url.map_err(|_| DeliveryFailure::InvalidChannel)?;

    let mut request = HttpRequest::post(&url, "application/json; charset=utf-8", body);
    if let Some(signature) = signature_header {
        request = request.header("x-odradek-signature", signature);
    }
    if is_alertmanager && !channel.secret.is_empty() {
        request = request.header("authorization", format!("Bearer {}", channel.secret.reveal()));
    }

    // The operator configures the proxy, so its address is trusted. A console user chooses the server, so its address
    // must be checked.
    let is_proxied = HttpClient::is_proxied(&url);
    if is_proxied && is_forbidden_host(world, url.host()).await {
        return Err(DeliveryFailure::ForbiddenAddress);
    }
    let client = if is_proxied { HttpClient::new(world) } else { HttpClient::new(&guarded(world)) };

    match client.send(request.time_limit(DELIVERY_TIME_MAX).body_limit(RESPONSE_BYTES_MAX)).await {
        Ok(response) => verdict(channel.kind, response.status, &response.body),
        // A proxy that refuses a plain HTTP request may close the connection before its response is read.
        Err(error) if is_proxied && error.kind == HttpErrorKind::Disconnected => Err(DeliveryFailure::Proxy),
        Err(error) => Err(DeliveryFailure::of_transport(error.kind)),
    }
}

/// Builds and signs the request for a message. DingTalk's and Feishu's signatures expire after an hour, so this is
/// repeated for each attempt.
fn request(channel: &AlarmChannel, message: &AlarmMessage<'_>, now_ms: i64) -> WebhookRequest {
    let secret = Some(channel.secret.reveal()).filter(|secret| !secret.is_empty());
    let mut body = match channel.kind {
        ChannelKind::Slack => slack(message),
        ChannelKind::Dingtalk | ChannelKind::Wecom => json!({"msgtype": "text", "text": {"content": message.text()}}),
        ChannelKind::Feishu => feishu(message),
        ChannelKind::Json | ChannelKind::Mail => generic(message),
        ChannelKind::Alertmanager => alertmanager::notice(message, channel.heartbeat_ms, now_ms),
    };

    let mut request = WebhookRequest::default();
    match (channel.kind, secret) {
        (ChannelKind::Dingtalk, Some(secret)) => {
            let sign = STANDARD.encode(sign(secret, &format!("{now_ms}\n{secret}")));
            let sign: String = form_urlencoded::byte_serialize(sign.as_bytes()).collect();
            request.query = format!("?timestamp={now_ms}&sign={sign}");
        }
        (ChannelKind::Feishu, Some(secret)) => {
            // Feishu expects a timestamp in seconds, and an HMAC of the empty string whose key is the timestamp and the
            // secret.
            let seconds = now_ms / 1000;
            body["timestamp"] = seconds.to_string().into();
            body["sign"] = STANDARD.encode(sign(&format!("{seconds}\n{secret}"), "")).into();
        }
        (ChannelKind::Json, Some(secret)) => {
            let tag = sign(secret, &body.to_string());
            request.signature_header = Some(format!("sha256={}", hex::encode(tag)));
        }
        _ => {}
    }
    WebhookRequest { body: body.to_string(), ..request }
}

fn sign(key: &str, text: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), text.as_bytes())
}

fn slack(message: &AlarmMessage<'_>) -> Value {
    let plain = |text: &str| json!({"type": "plain_text", "text": text, "emoji": false});
    let mut blocks = vec![
        json!({"type": "header", "text": plain(&message.title)}),
        json!({"type": "section", "text": plain(&message.lines.join("\n"))}),
    ];
    for (label, link) in message.links() {
        let link = link.replace('&', "&amp;").replace('<', "%3C").replace('>', "%3E").replace('|', "%7C");
        let text = json!({"type": "mrkdwn", "text": format!("<{link}|{label}>"), "verbatim": true});
        blocks.push(json!({"type": "section", "text": text}));
    }
    // Slack shows the top-level `text` field in push notifications.
    json!({"text": message.title, "mrkdwn": false, "unfurl_links": false, "blocks": blocks})
}

fn feishu(message: &AlarmMessage<'_>) -> Value {
    let mut content: Vec<Value> = message.lines.iter().map(|line| json!([{"tag": "text", "text": line}])).collect();
    content.extend(message.links().map(|(label, link)| json!([{"tag": "a", "text": label, "href": link}])));
    let locale = message.language.pick("en_us", "zh_cn");
    json!({"msg_type": "post", "content": {"post": {locale: {"title": message.title, "content": content}}}})
}

/// Builds the body for a generic JSON webhook. The `subjects` and `cluster` fields contain unescaped names, while
/// `title` and `text` are safe to show in a chat.
fn generic(message: &AlarmMessage<'_>) -> Value {
    let mut body = json!({
        "version": 1,
        "status": if message.purpose == MessagePurpose::Heartbeat { "heartbeat" } else { "test" },
        "cluster": message.origin.cluster,
        "title": message.title,
        "text": message.text(),
        "url": message.link(),
    });

    if let Some(event) = message.event {
        let rule = &event.rule;
        for (field, value) in [
            ("status", json!(event.change)),
            ("rule", json!(rule.name)),
            ("kind", json!(rule.kind)),
            ("level", json!(rule.level)),
            ("threshold", json!(rule.threshold)),
            ("at", json!(time::format(event.at_ms))),
            ("since", json!(time::format(event.since_ms))),
            ("count", json!(event.count)),
            ("subjects", json!(event.subjects)),
            ("reminder", json!(message.purpose == MessagePurpose::Reminder)),
        ] {
            body[field] = value;
        }
        for detail in &message.details {
            body["subjects"][detail.position]["reason"] = json!(detail.reason);
            body["subjects"][detail.position]["url"] = json!(detail.link);
        }
    }
    body
}

fn verdict(kind: ChannelKind, status: u16, body: &[u8]) -> Result<(), DeliveryFailure> {
    if !(200..300).contains(&status) {
        return Err(DeliveryFailure::HttpStatus(status));
    }
    let field = match kind {
        ChannelKind::Json | ChannelKind::Mail => return Ok(()),
        // Slack-compatible services may respond with an empty body.
        ChannelKind::Slack if matches!(body.trim_ascii(), b"ok" | b"") => return Ok(()),
        ChannelKind::Alertmanager if body.trim_ascii().is_empty() => return Ok(()),
        ChannelKind::Slack | ChannelKind::Alertmanager => return Err(DeliveryFailure::UnexpectedResponse),
        ChannelKind::Dingtalk | ChannelKind::Wecom => "errcode",
        ChannelKind::Feishu => "code",
    };

    let response: Value = serde_json::from_slice(body).unwrap_or_default();
    // Older Feishu servers report success only in `StatusCode`.
    let code = response.get(field).or_else(|| response.get("StatusCode").filter(|_| kind == ChannelKind::Feishu));
    match code.and_then(Value::as_i64).and_then(|code| i32::try_from(code).ok()) {
        Some(0) => Ok(()),
        Some(code) => Err(DeliveryFailure::ServiceCode(code)),
        None => Err(DeliveryFailure::UnexpectedResponse),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::channel::tests::draft;
    use crate::alarms::message::tests::{lagging, origin};
    use crate::alarms::wording::MessageLanguage;

    fn made(kind: ChannelKind, secret: &str, group: &str) -> (WebhookRequest, Value) {
        let channel = draft(kind).check("https://hooks.example/a", secret).unwrap();
        let event = lagging(&[group]);
        let origin = origin();
        let message =
            AlarmMessage::of(&event, &origin, MessageLanguage::En, &|_, name| Some(format!("{name} is slow.")));
        let request = request(&channel, &message, 100_000);
        let body = serde_json::from_str(&request.body).unwrap();
        (request, body)
    }

    /// The expected values were computed with Python's `hmac`.
    #[test]
    fn signatures_follow_each_service() {
        assert_eq!(
            made(ChannelKind::Dingtalk, "demo", "g").0.query,
            "?timestamp=100000&sign=E630T7hSCE9OkfMyFShhl6y7ipBq9XKXb1ji7Gkm%2F5Y%3D"
        );
        let feishu = made(ChannelKind::Feishu, "demo", "g").1;
        assert_eq!(
            (&feishu["timestamp"], &feishu["sign"]),
            (&json!("100"), &json!("jquNHnVOwmDRfw+vqTIrY5dooJAgi5EcRtLsQE4wfXg="))
        );
        assert!(made(ChannelKind::Feishu, "", "g").1.get("sign").is_none());
        let (generic, _) = made(ChannelKind::Json, "demo", "g");
        let hex = generic.signature_header.unwrap().strip_prefix("sha256=").unwrap().to_owned();
        let tag = hex::decode(hex).unwrap();
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, b"demo"), generic.body.as_bytes(), &tag).unwrap();
    }

    #[test]
    fn each_service_receives_a_name_as_text() {
        let name = "<!channel> <at user_id=\"all\"> <@all> [a](https://b.example)";
        for (kind, place) in [
            (ChannelKind::Slack, "/blocks/1/text/text"),
            (ChannelKind::Dingtalk, "/text/content"),
            (ChannelKind::Wecom, "/text/content"),
            (ChannelKind::Feishu, "/content/post/en_us/content/0/0/text"),
        ] {
            let (request, body) = made(kind, "", name);
            assert!(body.pointer(place).unwrap().as_str().unwrap().contains("Group ＜!channel＞"), "{body}");
            assert!(!["<!", "<at", "@", "](", "https://b"].iter().any(|word| request.body.contains(word)), "{body}");
            assert!(request.body.contains("https://ops.example/kafka/alarms"), "{body}");
            assert!(request.body.contains("https://ops.example/kafka/groups/group?name=%3C%21channel"), "{body}");
        }
        let generic = made(ChannelKind::Json, "", name).1;
        assert_eq!((&generic["subjects"][0]["name"], &generic["status"]), (&json!(name), &json!("firing")));
    }

    #[test]
    fn status_200_is_no_proof_of_delivery() {
        use {ChannelKind::*, DeliveryFailure::*};
        for (kind, status, body, expected) in [
            (Slack, 200, "ok", None),
            (Slack, 200, "<html>", Some(UnexpectedResponse)),
            (Slack, 404, "no_service", Some(HttpStatus(404))),
            (Dingtalk, 200, r#"{"errcode":0}"#, None),
            (Dingtalk, 200, r#"{"errcode":310000}"#, Some(ServiceCode(310000))),
            (Wecom, 200, r#"{"errcode":93000}"#, Some(ServiceCode(93000))),
            (Wecom, 200, "", Some(UnexpectedResponse)),
            (Feishu, 200, r#"{"StatusCode":0}"#, None),
            (Feishu, 200, r#"{"code":19021,"StatusCode":0}"#, Some(ServiceCode(19021))),
            (Alertmanager, 200, "<html>", Some(UnexpectedResponse)),
            (Json, 204, "", None),
            (Json, 302, "", Some(HttpStatus(302))),
        ] {
            assert_eq!(verdict(kind, status, body.as_bytes()).err(), expected, "{kind:?} {body}");
        }
    }
}
