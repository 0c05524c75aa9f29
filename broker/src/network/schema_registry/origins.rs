//! Rejects writes that a web page of another site makes through its visitor's browser (cross-site request forgery).
//!
//! A browser sends a POST with a simple media type to any address without a CORS preflight, and names the page in
//! `Origin`. Other clients send no such header. A user interface that a proxy serves from the schema registry's own
//! origin is allowed.

use hyper::header::{HOST, ORIGIN};
use hyper::{HeaderMap, Uri};
use odradek_registry::{Problem, RegistryError};

pub(super) fn check(headers: &HeaderMap) -> Result<(), RegistryError> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let Some(origin) = text(ORIGIN.as_str()) else { return Ok(()) };
    let page = origin.parse::<Uri>().ok().filter(|uri| uri.scheme().is_some());
    let is_allowed = page.as_ref().and_then(Uri::authority).is_some_and(|page| {
        text("sec-fetch-site").map_or_else(
            || text(HOST.as_str()).is_some_and(|host| host.eq_ignore_ascii_case(page.as_str())),
            |site| site == "same-origin",
        )
    });
    if is_allowed {
        return Ok(());
    }
    Err(Problem::Denied.because(format!(
        "The web page {origin:.100} may only read from this registry. A proxy for a user interface must remove the header Origin."
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_of_the_same_address_may_write() {
        for (origin, host, site, expected) in [
            ("", "localhost:8081", "", true),
            ("http://localhost:8081", "localhost:8081", "", true),
            ("http://[::1]:8081", "[::1]:8081", "same-origin", true),
            ("http://localhost:3000", "localhost:8081", "same-site", false),
            ("https://other.example", "localhost:8081", "", false),
            ("null", "null", "", false),
            ("https://ui.example", "broker:8081", "same-origin", true),
            ("https://other.example", "broker:8081", "cross-site", false),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in [("origin", origin), ("host", host), ("sec-fetch-site", site)] {
                if !value.is_empty() {
                    headers.insert(name, value.parse().expect("a header"));
                }
            }
            assert_eq!(check(&headers).is_ok(), expected, "{origin} to {host}");
        }
    }
}
