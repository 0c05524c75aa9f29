//! Chooses the proxy of a request by `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
//!
//! Each variable is also read in lower case. An invalid proxy URL fails the request, because connecting directly would
//! bypass the route that the operator has prescribed.

use hyper_util::client::proxy::matcher::Matcher;

use super::HttpErrorKind::{Proxy, ProxyStatus};
use super::{HttpError, HttpUrl};

/// These loopback names always bypass the proxy, which would resolve them to its own host.
const OWN_MACHINE: &str = "localhost,127.0.0.1,::1";

/// Returns the proxy for `url`, an error if the proxy variable is invalid, or `None` for a direct connection.
pub(super) fn of(url: &HttpUrl) -> Option<Result<HttpUrl, HttpError>> {
    choose(url, |name| std::env::var(name).ok())
}

fn choose(url: &HttpUrl, variable: impl Fn(&str) -> Option<String>) -> Option<Result<HttpUrl, HttpError>> {
    let non_empty = |name: &str| variable(name).filter(|value| !value.trim().is_empty());
    let value = |name: &str| non_empty(name).or_else(|| non_empty(&name.to_ascii_lowercase()));
    let name = if url.is_https() { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    let proxy = value(name)?;

    // A pod reaches the address of its own Kubernetes API server directly.
    let lists = [Some(OWN_MACHINE.to_owned()), value("NO_PROXY"), variable("KUBERNETES_SERVICE_HOST")];
    let entries = lists.iter().flatten().flat_map(|list| list.split([',', ' ', '\t', '\n']));
    // The matcher knows neither `HOST:PORT` nor `*.DOMAIN`.
    let port = format!(":{}", url.port);
    let hosts = entries.flat_map(|entry| [entry, entry.strip_suffix(&port).unwrap_or_default()]);
    let hosts: Vec<&str> = hosts.map(|host| host.trim_start_matches("*.").trim_matches(['[', ']'])).collect();
    // It is asked only about the exceptions, because it would take an invalid proxy URL for none.
    let matcher = Matcher::builder().all("proxy").no(hosts.join(",")).build_lossy();
    matcher.intercept(&url.to_string().parse().ok()?).map(|_| parse(name, proxy.trim()))
}

/// Parses the value of the proxy variable `name`. The error does not quote the value, which may contain a password.
fn parse(name: &str, value: &str) -> Result<HttpUrl, HttpError> {
    let url = if value.contains("://") { value.parse() } else { format!("http://{value}").parse() };
    let url = url.ok().filter(|url: &HttpUrl| !url.is_https());
    url.ok_or_else(|| Proxy.because(format_args!("{name} must have the form http://[USER:PASSWORD@]HOST:PORT")))
}

pub(super) fn refusal(proxy: &HttpUrl, status: u16) -> HttpError {
    ProxyStatus(status).because(format_args!("the proxy {proxy} refuses the connection with status {status}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proxy, `direct`, or the error. No connection is opened.
    fn route(variables: &[(&str, &str)], url: &str) -> String {
        let variable = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, it)| (*it).to_owned());
        match choose(&url.parse().unwrap(), variable) {
            None => "direct".to_owned(),
            Some(proxy) => proxy.map_or_else(|error| error.to_string(), |url| url.to_string()),
        }
    }

    #[test]
    fn each_scheme_has_its_variable() {
        let both = [("HTTPS_PROXY", ""), ("https_proxy", " u:secret@a:3128 "), ("HTTP_PROXY", "http://b:8080/")];
        assert_eq!(route(&both, "https://hooks.example"), "http://a:3128");
        assert_eq!(route(&both, "http://hooks.example"), "http://b:8080");
        assert_eq!(route(&both[..2], "http://hooks.example"), "direct");
        assert_eq!(route(&[both[1], ("KUBERNETES_SERVICE_HOST", "fd00::1")], "https://[fd00::1]:443"), "direct");
        let refused = route(&[("HTTPS_PROXY", "socks5://u:secret@a:1080")], "https://hooks.example");
        assert_eq!(refused, "HTTPS_PROXY must have the form http://[USER:PASSWORD@]HOST:PORT");
    }

    #[test]
    fn exceptions_name_domains_addresses_and_networks() {
        for (exceptions, host, is_direct) in [
            ("", "localhost:9090", true),
            ("", "[::1]", true),
            ("*", "192.0.2.7", true),
            ("other, Corp.example", "a.corp.EXAMPLE.", true),
            (".corp.example", "corp.example", true),
            ("*.corp.example", "a.corp.example", true),
            ("corp.example", "notcorp.example", false),
            ("corp.example:443", "corp.example", true),
            ("corp.example:8443", "corp.example", false),
            ("192.0.2.0/24", "192.0.2.7", true),
            ("192.0.2.0/30,2.7", "192.0.2.7", false),
            ("2001:db8::7", "[2001:db8:0::7]", true),
            ("[2001:db8::7]:443", "[2001:db8::7]", true),
            (",.", "corp.example", false),
        ] {
            let route = route(&[("HTTPS_PROXY", "a:1"), ("no_proxy", exceptions)], &format!("https://{host}"));
            assert_eq!(route == "direct", is_direct, "{host} with {exceptions}");
        }
    }
}
