//! One line in a preview's list of effects. It is a separate value so that functions without I/O can return it.

use crate::prelude::*;

pub struct ActionEffect {
    pub tone: Tone,
    pub(super) tag: &'static str,
    pub text: Html,
}

impl ActionEffect {
    pub fn plain(tag: &'static str, text: impl ToHtml) -> Self {
        Self { tone: Tone::Plain, tag, text: text.to_html() }
    }

    pub fn warn(tag: &'static str, text: impl ToHtml) -> Self {
        Self { tone: Tone::Warn, ..Self::plain(tag, text) }
    }

    pub fn bad(tag: &'static str, text: impl ToHtml) -> Self {
        Self { tone: Tone::Bad, ..Self::plain(tag, text) }
    }

    /// Appends a second, less prominent line.
    pub fn note(self, note: impl ToHtml) -> Self {
        Self { text: html! { (self.text) br; span.soft { (note) } }, ..self }
    }
}

impl ToHtml for ActionEffect {
    fn append_html_to(&self, output: &mut maud::Output) {
        output.push(html! { li { (ui::tag(self.tone, self.tag)) div { (self.text) } } });
    }
}
