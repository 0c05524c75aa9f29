//! The defence of the HTTP servers against DNS rebinding, in which a web page points its own name at a server's address
//! and then reads from it as its own origin. Only the `Host` header reveals that name.

use std::net::IpAddr;

use hyper::HeaderMap;
use hyper::header::{ACCEPT_LANGUAGE, HOST, ORIGIN, USER_AGENT};
use hyper::http::uri::Authority;

/// The response to a request for which [`KnownHosts::refuses_browser`] holds.
pub const FOREIGN_HOST: &str = "A browser must use the IP address of this server, localhost, or the machine's own name, because \
                                any web page can point another name here. A proxy must send one of those in the header Host.";

/// The names under which a server is meant to be reached, in lower case.
#[derive(Clone, Debug, Default)]
pub struct KnownHosts(Vec<String>);

impl KnownHosts {
    pub fn new(names: impl IntoIterator<Item = String>) -> Self {
        Self(names.into_iter().filter(|name| !name.is_empty()).map(|name| name.to_ascii_lowercase()).collect())
    }

    /// Returns true if the `Host` header is a known name, `localhost`, or any IP address. An IP address is safe,
    /// because DNS rebinding needs a name.
    pub fn allows(&self, headers: &HeaderMap) -> bool {
        let authority = headers.get(HOST).and_then(|host| host.to_str().ok()?.parse::<Authority>().ok());
        authority.is_some_and(|authority| {
            let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
            let is_local = host == "localhost" || host.ends_with(".localhost");
            is_local || self.0.contains(&host) || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        })
    }

    /// Returns true if a browser has sent the request under an unknown name. Other clients may use any name, such as
    /// that of a load balancer or a container.
    pub fn refuses_browser(&self, headers: &HeaderMap) -> bool {
        is_browser(headers) && !self.allows(headers)
    }
}

/// Recognises a browser by the headers that a page's script cannot remove.
///
/// Over plain HTTP to a name other than `localhost`, a browser sends no `Sec-Fetch-*` header, and no `Origin` with a GET
/// of the page's own origin. A script can suppress `Referer`, and replace `User-Agent` in Firefox. It can also replace
/// the value of `Accept-Language`, but the header stays. The `fetch` of Node.js sends that header too, and is told apart
/// by `Sec-Fetch-Mode`, which no script can set, and which a browser sends only together with `Sec-Fetch-Site`.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    let has_language = headers.contains_key(ACCEPT_LANGUAGE) && !headers.contains_key("sec-fetch-mode");
    has_language || agent.contains("Gecko") || headers.contains_key(ORIGIN) || headers.contains_key("sec-fetch-site")
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderName;

    use super::*;

    fn headers(lines: &str) -> HeaderMap {
        let pairs = lines.split('|').filter_map(|line| line.split_once('='));
        pairs.map(|(name, value)| (name.parse::<HeaderName>().expect(name), value.parse().expect(value))).collect()
    }

    #[test]
    fn only_browsers_need_a_known_name() {
        let hosts = KnownHosts::new(["Broker-1".to_owned()]);
        for (lines, is_refused) in [
            ("user-agent=Mozilla/5.0 (X11) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/156.0", true),
            ("user-agent=node|accept-language=*", true),
            ("user-agent=|accept-language=", true),
            ("origin=http://foreign.example:8081", true),
            ("accept-language=en|sec-fetch-mode=cors|sec-fetch-site=same-origin", true),
            ("user-agent=node|accept-language=*|sec-fetch-mode=cors", false),
            ("user-agent=Mozilla/5.0 (Windows NT; Windows NT 10.0; en-US) WindowsPowerShell/5.1", false),
            ("user-agent=python-requests/2.32|accept-encoding=gzip, deflate|connection=keep-alive", false),
            ("user-agent=Prometheus/3.5.0|accept-encoding=gzip", false),
            ("", false),
        ] {
            let refuses = |host: &str| hosts.refuses_browser(&headers(&format!("host={host}|{lines}")));
            assert_eq!(refuses("foreign.example:8081"), is_refused, "{lines}");
            for host in ["localhost:8081", "app.localhost", "192.0.2.1", "[::1]:8081", "broker-1.:8081"] {
                assert!(!refuses(host), "{host} {lines}");
            }
        }
    }
}
