//! Displays untrusted text: names, keys, values, and messages that contain them.
//!
//! Invisible characters are escaped, as on the command line. `<bdi>` keeps right-to-left text from reordering its
//! neighbours. Text is truncated as it is processed, so the cost does not depend on its length.

use maud::{Html, html};

const CHARS_MAX: usize = 120;
/// The length above which a text may wrap within a table cell.
const UNBROKEN_CHARS_MAX: usize = 32;
const MESSAGE_CHARS_MAX: usize = 2000;

/// Returns true for control characters, line separators, direction marks and the common zero-width characters.
/// Zero-width joiners are exempt, because some scripts and emoji need them.
fn is_invisible(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{ad}' | '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
        || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
}

fn visible(text: &str, chars_max: usize, kept: &[char]) -> String {
    let mut letters = text.chars();
    let mut shown = String::new();
    for letter in letters.by_ref().take(chars_max) {
        if is_invisible(letter) && !kept.contains(&letter) {
            shown.extend(letter.escape_default())
        } else {
            shown.push(letter)
        }
    }
    shown.extend(letters.next().map(|_| '…'));
    shown
}

/// Returns `text` truncated and with invisible characters escaped, as a string for use in a title, an attribute or a
/// formatted sentence.
pub fn plain(text: impl AsRef<str>) -> String {
    plain_up_to(text, CHARS_MAX)
}

pub fn plain_up_to(text: impl AsRef<str>, chars_max: usize) -> String {
    visible(text.as_ref(), chars_max, &[])
}

pub fn text(text: impl AsRef<str>) -> Html {
    text_up_to(text, CHARS_MAX)
}

pub fn text_up_to(text: impl AsRef<str>, chars_max: usize) -> Html {
    html! { bdi class=[is_long(text.as_ref()).then_some("long")] { (plain_up_to(text, chars_max)) } }
}

/// Like [`text`], but in the monospace font used for names.
pub fn name(name: impl AsRef<str>) -> Html {
    html! { bdi.mono.long[is_long(name.as_ref())] { (plain(name)) } }
}

fn is_long(text: &str) -> bool {
    text.chars().nth(UNBROKEN_CHARS_MAX).is_some()
}

/// Renders preformatted text, keeping its line breaks and tabs.
pub fn block(text: impl AsRef<str>, chars_max: usize) -> Html {
    // The `<bdi>` also preserves a leading line break, which HTML parsers drop directly after `<pre>`.
    html! { pre { bdi dir="ltr" { (visible(text.as_ref(), chars_max, &['\n', '\t'])) } } }
}

/// Renders a message in the command line's style, showing text between backticks as code.
pub fn message(message: impl AsRef<str>) -> Html {
    let message = plain_up_to(message, MESSAGE_CHARS_MAX);
    let is_paired = message.matches('`').count().is_multiple_of(2);
    html! {
        bdi dir="ltr" {
            @if is_paired {
                @for (position, part) in message.split('`').enumerate() {
                    @if position % 2 == 1 { code { (part) } } @else { (part) }
                }
            } @else { (message) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_text_stays_text() {
        for (markup, expected) in [
            (text("<script>\"\u{202e}\u{200f}\n"), r"<bdi>&lt;script&gt;&quot;\u{202e}\u{200f}\n</bdi>"),
            (text_up_to("订单订单", 3), "<bdi>订单订…</bdi>"),
            (text_up_to("abc", 3), "<bdi>abc</bdi>"),
            (block("\na\r", 9), "<pre><bdi dir=\"ltr\">\na\\r</bdi></pre>"),
            (message("use `a <b>`"), "<bdi dir=\"ltr\">use <code>a &lt;b&gt;</code></bdi>"),
            (message("a`b"), "<bdi dir=\"ltr\">a`b</bdi>"),
        ] {
            assert_eq!(markup.into_string(), expected);
        }
    }
}
