//! Builds the URLs of the console's pages.
//!
//! Paths are fixed, and names of topics or groups appear only in the query string, because browsers and proxies rewrite
//! `..` and `%2F` in a path but not in a query.

use std::fmt::{self, Display};
use std::sync::OnceLock;

use maud::{Output, ToHtml};

static BASE_PATH: OnceLock<String> = OnceLock::new();

/// Sets the path prefix of all the console's URLs. Call this once, at startup.
pub fn set_base_path(path: String) {
    BASE_PATH.get_or_init(|| path);
}

/// Returns the path prefix of all the console's URLs, which is empty or has no trailing slash.
pub fn base_path() -> &'static str {
    BASE_PATH.get().map_or("", String::as_str)
}

/// A URL within the console. `Display` prepends the base path.
#[derive(Clone, Debug, PartialEq)]
pub struct Url {
    path: String,
    query: Vec<(String, String)>,
    fragment: Option<String>,
}

impl Url {
    /// Creates a URL without a query. `path` is not validated, so use [`Self::parse`] for a link that a user supplied.
    pub fn new(path: &str) -> Self {
        Self { path: path.to_owned(), query: Vec::new(), fragment: None }
    }

    /// Parses the output of [`Self::local`]. Returns `None` for a string that could lead to another site.
    pub fn parse(text: &str) -> Option<Self> {
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let is_plain = path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-_".contains(&byte));
        (is_plain && path.starts_with('/') && !path.contains("//")).then(|| Self::of_request(path, query))
    }

    pub fn of_request(path: &str, query: &str) -> Self {
        Self { query: form_urlencoded::parse(query.as_bytes()).into_owned().collect(), ..Self::new(path) }
    }

    /// Sets a query parameter, replacing any previous values.
    pub fn with(self, name: &str, value: impl Display) -> Self {
        self.without(name).and(name, value)
    }

    /// Sets a query parameter, or removes it if `value` is `None`.
    pub fn with_some(self, name: &str, value: Option<impl Display>) -> Self {
        value.into_iter().fold(self.without(name), |url, value| url.and(name, value))
    }

    /// Appends a value of a query parameter, keeping any previous values.
    pub fn and(mut self, name: &str, value: impl Display) -> Self {
        self.query.push((name.to_owned(), value.to_string()));
        self
    }

    pub fn without(mut self, name: &str) -> Self {
        self.query.retain(|(known, _)| known != name);
        self
    }

    pub fn fragment(self, id: &str) -> Self {
        Self { fragment: Some(id.to_owned()), ..self }
    }

    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn query(&self) -> &[(String, String)] {
        &self.query
    }

    /// Returns the path and the query string, without the base path.
    pub fn local(&self) -> String {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.query).finish();
        if query.is_empty() { self.path.clone() } else { format!("{}?{query}", self.path) }
    }
}

impl Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", base_path(), self.local())?;
        let encoded = |id| percent_encoding::utf8_percent_encode(id, FRAGMENT);
        self.fragment.as_deref().map_or(Ok(()), |id| write!(f, "#{}", encoded(id)))
    }
}

const FRAGMENT: &percent_encoding::AsciiSet =
    &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

impl ToHtml for Url {
    fn append_html_to(&self, output: &mut Output) {
        output.push(self.to_string());
    }
}

pub fn overview() -> Url {
    Url::new("/")
}

pub fn topics() -> Url {
    Url::new("/topics")
}

pub fn topic(name: &str) -> Url {
    Url::new("/topics/topic").with("name", name)
}

pub fn messages(topic: &str) -> Url {
    Url::new("/messages").with("topic", topic)
}

pub fn record(topic: &str, partition: i32, offset: i64) -> Url {
    Url::new("/messages/record").with("topic", topic).with("partition", partition).with("offset", offset)
}

pub fn schemas() -> Url {
    Url::new("/schemas")
}

pub fn subject(name: &str) -> Url {
    schemas().with("subject", name)
}

pub fn groups() -> Url {
    Url::new("/groups")
}

pub fn group(name: &str) -> Url {
    Url::new("/groups/group").with("name", name)
}

pub fn transactions() -> Url {
    Url::new("/transactions")
}

pub fn transaction(id: &str) -> Url {
    Url::new("/transactions/transaction").with("id", id)
}

pub fn cluster() -> Url {
    Url::new("/cluster")
}

pub fn broker(id: i32) -> Url {
    Url::new("/cluster/broker").with("id", id)
}

pub fn mirror(name: &str) -> Url {
    Url::new("/mirrors").with("name", name)
}

pub fn alarms() -> Url {
    Url::new("/alarms")
}

pub fn timeline() -> Url {
    Url::new("/timeline")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_survives_a_link() {
        for name in ["..", "a/b?c#d&e=f", "<script>\"'", "a +%20\r\n\u{202e}订单"] {
            let link = group(name).to_string();
            assert!(link.bytes().all(|byte| byte.is_ascii_graphic() && !b"<>\"'#".contains(&byte)), "{link}");
            assert_eq!(Url::parse(&link).expect("valid").query(), [("name".to_owned(), name.to_owned())]);
        }
    }

    #[test]
    fn no_text_leads_to_another_site() {
        for text in ["", "//example.org", "/\\example.org", "https://example.org", "/\t/example.org", "/..//a", "a"] {
            assert_eq!(Url::parse(text), None, "{text}");
        }
    }
}
