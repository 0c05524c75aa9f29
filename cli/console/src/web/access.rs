//! Access control for HTTP requests, and the identification of their senders.
//!
//! With or without logins, the main threat is another site that uses the user's browser:
//!
//! - DNS rebinding: the site points its own name at the console's address. Only known host names and IP addresses are
//!   served, except for the health probes.
//! - Cross-site request forgery (CSRF): the site submits a form. A POST must come from the console's own origin, and
//!   carry the token of the user's session.

use std::net::IpAddr;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderName, header};
use odradek_node::http::hosts::KnownHosts;

use crate::args::WebArgs;

/// The name of the form field that holds the CSRF token.
pub const TOKEN_FIELD: &str = "_token";

pub struct AccessPolicy {
    hosts: KnownHosts,
    public_origin: Option<String>,
    is_https: bool,
    user_header: Option<HeaderName>,
    /// The addresses of the trusted proxies. If this is empty, loopback addresses are trusted to name the user.
    proxies: Vec<IpAddr>,
    token_key: hmac::Key,
}

impl AccessPolicy {
    pub fn new(args: &WebArgs) -> anyhow::Result<Self> {
        let public = args.url.iter().map(|url| url.host.clone());
        Ok(Self {
            hosts: KnownHosts::new(public.chain([args.listen.host.clone()]).chain(args.allow_host.iter().cloned())),
            public_origin: args.url.as_ref().map(|url| url.origin.clone()),
            is_https: args.is_https(),
            user_header: args.user_header.clone(),
            proxies: args.trusted_proxy.iter().map(IpAddr::to_canonical).collect(),
            token_key: hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new())
                .map_err(|_| anyhow::anyhow!("the system provides no random numbers"))?,
        })
    }

    pub(super) fn allows_host(&self, headers: &HeaderMap) -> bool {
        self.hosts.allows(headers)
    }

    /// Returns true if `Sec-Fetch-Site` or `Origin` shows that another site caused the request. Clients other than
    /// browsers send neither header.
    pub(super) fn is_foreign(&self, headers: &HeaderMap) -> bool {
        if let Some(site) = headers.get("sec-fetch-site") {
            return site != "same-origin" && site != "none";
        }
        headers.get(header::ORIGIN).is_some_and(|origin| {
            let origin = origin.to_str().unwrap_or_default();
            let authority = origin.split_once("://").map(|(_, authority)| authority);
            let is_own = authority.is_some() && authority == text(headers, header::HOST.as_str());
            !is_own && Some(origin) != self.public_origin.as_deref()
        })
    }

    /// Returns true if browsers connect over HTTPS, so that cookies need the `Secure` attribute.
    pub(super) fn is_secure(&self) -> bool {
        self.is_https
    }

    /// Returns the client's IP address: the last entry of `X-Forwarded-For` if the peer is listed in `--trusted-proxy`,
    /// and otherwise the peer's.
    pub(super) fn client(&self, headers: &HeaderMap, peer: IpAddr) -> IpAddr {
        let line = headers.get_all("x-forwarded-for").iter().next_back().filter(|_| self.proxies.contains(&peer));
        line.and_then(|line| line.to_str().ok()?.rsplit(',').next()?.trim().parse().ok()).unwrap_or(peer)
    }

    /// Returns the user name from a trusted proxy's header. The last such header is used, because a proxy may append
    /// its own to one that the client sent.
    pub(super) fn user(&self, headers: &HeaderMap, peer: IpAddr) -> Option<String> {
        let is_trusted = if self.proxies.is_empty() { peer.is_loopback() } else { self.proxies.contains(&peer) };
        let name = headers.get_all(self.user_header.as_ref().filter(|_| is_trusted)?).iter().next_back()?;
        Some(String::from_utf8_lossy(name.as_bytes()).into_owned()).filter(|name| !name.is_empty())
    }

    /// Returns the CSRF token for a session's forms. It is valid until the process ends, or until the browser logs in
    /// or out.
    pub(super) fn token(&self, session: &str, login: &str) -> String {
        URL_SAFE_NO_PAD.encode(hmac::sign(&self.token_key, format!("{session} {login}").as_bytes()))
    }
}

/// Returns 128 random bits, encoded as URL-safe Base64.
pub fn random_token() -> String {
    let bytes = aws_lc_rs::rand::generate::<[u8; 16]>(&SystemRandom::new()).expect("the start has checked the source");
    URL_SAFE_NO_PAD.encode(bytes.expose())
}

pub(super) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::ConsoleArgs;

    fn policy(flags: &str) -> AccessPolicy {
        AccessPolicy::new(&ConsoleArgs::parse_from(format!("console {flags}").split_whitespace()).web).expect("valid")
    }

    fn headers(lines: &str) -> HeaderMap {
        let pairs = lines.split(';').filter_map(|line| line.split_once('='));
        pairs.map(|(name, value)| (name.parse::<HeaderName>().expect(name), value.parse().expect(value))).collect()
    }

    #[test]
    fn only_addresses_and_known_names_are_served() {
        let policy = policy("--url https://ops.example.org/kafka --allow-host Inner");
        for host in ["localhost:1", "10.1.2.3", "[::1]:9191", "OPS.example.org.", "inner:80"] {
            assert!(policy.allows_host(&headers(&format!("host={host}"))), "{host}");
        }
        for host in ["", "example.org", "127.0.0.1.example.org", "localhost.example.org", "localhost@example.org"] {
            assert!(!policy.allows_host(&headers(&format!("host={host}"))), "{host}");
        }
    }

    #[test]
    fn another_port_or_site_is_foreign() {
        let policy = policy("--url https://ops.example.org");
        for (lines, expected) in [
            ("", false),
            ("sec-fetch-site=same-origin;origin=https://behind.example.org", false),
            ("sec-fetch-site=same-site", true),
            ("host=localhost:1;origin=http://localhost:1", false),
            ("host=localhost:1;origin=https://ops.example.org", false),
            ("host=localhost:1;origin=http://localhost:2", true),
            ("origin=null", true),
        ] {
            assert_eq!(policy.is_foreign(&headers(lines)), expected, "{lines}");
        }
    }

    #[test]
    fn only_a_named_proxy_states_the_address() {
        let headers = headers("x-forwarded-for=192.0.2.1, 192.0.2.2");
        let client = |flags| policy(flags).client(&headers, [127, 0, 0, 1].into()).to_string();
        assert_eq!(client(""), "127.0.0.1");
        assert_eq!(client("--trusted-proxy 127.0.0.1"), "192.0.2.2");
    }

    #[test]
    fn only_a_trusted_proxy_names_the_user() {
        let user = |flags, peer: &str| policy(flags).user(&headers("x-user=a;x-user=b"), peer.parse().expect(peer));
        assert_eq!(user("", "127.0.0.1"), None);
        assert_eq!(user("--user-header X-User", "127.0.0.1").as_deref(), Some("b"));
        assert_eq!(user("--user-header X-User", "10.0.0.1"), None);
        assert_eq!(user("--user-header X-User --trusted-proxy 10.0.0.1", "10.0.0.1").as_deref(), Some("b"));
        assert_eq!(user("--user-header X-User --trusted-proxy 10.0.0.1", "127.0.0.1"), None);
    }
}
