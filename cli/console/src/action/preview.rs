//! The preview that describes an action's change before it is made, and the result that is shown afterwards.

use std::fmt::Debug;

use super::{NAME_FIELD, TICKET_FIELD};
use crate::prelude::*;

/// The longest confirmation name that a preview shows in full. Every topic name fits.
const TYPED_CHARS_MAX: usize = 250;

pub struct Preview<P> {
    pub(super) plan: P,
    pub(super) terms: PreviewTerms,
    pub(super) view: PreviewView,
}

/// The part of a preview that is stored for its confirmation: the audit text, the facts that must be unchanged, and the
/// name that the user must type.
#[derive(Default)]
pub(super) struct PreviewTerms {
    pub audit: String,
    pub facts: String,
    pub typed_name: Option<String>,
    /// The size of the records that the plan contains.
    pub record_bytes: usize,
}

#[derive(Default)]
pub(super) struct PreviewView {
    headline: Html,
    effects: Vec<ActionEffect>,
    undo: Option<Html>,
    detail: Html,
    commands: Vec<String>,
    button: Option<String>,
    back: Option<Url>,
    pub refusal: Option<Html>,
}

impl<P> Preview<P> {
    /// Creates a preview. `audit` describes the change for the audit log, in English and without secrets.
    pub fn new(plan: P, headline: impl ToHtml, audit: impl Into<String>) -> Self {
        let terms = PreviewTerms { audit: audit.into(), ..Default::default() };
        Self { plan, terms, view: PreviewView { headline: headline.to_html(), ..Default::default() } }
    }

    /// Adds a line to the list of effects. `text` should quantify the effect in records, time or bytes.
    pub fn effect(self, tone: Tone, tag: &'static str, text: impl ToHtml) -> Self {
        self.effects([ActionEffect { tone, tag, text: text.to_html() }])
    }

    pub fn effects(mut self, effects: impl IntoIterator<Item = ActionEffect>) -> Self {
        self.view.effects.extend(effects);
        self
    }

    /// Sets the text that explains how to undo the change, or that it is irreversible.
    pub fn undo(mut self, text: impl ToHtml) -> Self {
        self.view.undo = Some(text.to_html());
        self
    }

    /// Adds an equivalent shell command, which is shown with the preview.
    pub fn command(mut self, command: impl Into<String>) -> Self {
        self.view.commands.push(command.into());
        self
    }

    /// Adds facts that must be unchanged at the confirmation, such as IDs, epochs and old values. Values that change
    /// continuously do not belong here, because the confirmation would always fail.
    pub fn facts(mut self, facts: impl Debug) -> Self {
        self.terms.facts += &format!("{facts:?}\n");
        self
    }

    /// Declares the size of the records that the plan contains, which counts towards the memory of stored previews.
    pub fn holding(mut self, record_bytes: usize) -> Self {
        self.terms.record_bytes = record_bytes;
        self
    }

    /// Requires the user to type `name` to confirm.
    pub fn destructive(mut self, name: impl Into<String>) -> Self {
        self.terms.typed_name = Some(name.into());
        self
    }

    /// Adds markup below the effects.
    pub fn detail(mut self, detail: Html) -> Self {
        self.view.detail = html! { (self.view.detail) (detail) };
        self
    }

    /// Refuses the action: the preview shows `reason` and has no confirmation button.
    pub fn refuse(mut self, reason: impl ToHtml) -> Self {
        self.view.refusal = Some(reason.to_html());
        self
    }

    pub fn button(mut self, label: impl Into<String>) -> Self {
        self.view.button = Some(label.into());
        self
    }

    /// Sets the URL that the "Cancel" button leads to.
    pub fn back(mut self, url: Url) -> Self {
        self.view.back = Some(url);
        self
    }
}

impl PreviewTerms {
    /// Returns true if `typed` matches the name that the user must type, or if none is required. A name that is very
    /// long or has control characters is also accepted as the page displays it.
    pub fn accepts(&self, typed: &str) -> bool {
        self.typed_name.as_deref().is_none_or(|name| {
            let forms = [name.to_owned(), ui::plain(name), ui::plain_up_to(name, TYPED_CHARS_MAX)];
            forms.iter().any(|form| form.trim() == typed.trim())
        })
    }
}

impl PreviewView {
    /// Renders the preview. `ticket` is `None` for a refused preview, which then has no confirmation button.
    pub fn page(self, v: &Visit, ticket: Option<&str>, typed_name: Option<&str>) -> Page {
        let cancel = ui::button(&self.back.unwrap_or_else(links::overview), v.t("Cancel", "取消"));
        let label = self.button.as_deref().unwrap_or(v.t("Confirm", "确认"));
        let confirmation = html! {
            @if let Some(name) = typed_name {
                @let name = html! { code.typed { (ui::text_up_to(name, TYPED_CHARS_MAX)) } };
                (Field::text(v, NAME_FIELD, say!(v, { "Type " (name) " to confirm" }, { "输入 " (name) " 以确认" })))
            }
            @for command in &self.commands { (ui::same(v, command)) }
            div.actions {
                (cancel)
                @if let Some(ticket) = ticket {
                    input type="hidden" name=(TICKET_FIELD) value=(ticket);
                    button.(if typed_name.is_some() { "danger" } else { "main" }) { (label) }
                }
            }
        };

        Page::new(v.t("Preview", "预览"), self.headline)
            .lead(v.t("This is a preview. Nothing has changed yet.", "这是预览，尚未做任何更改。"))
            .body(html! {
                div.preview {
                    @if let Some(reason) = &self.refusal { (ui::notice(Tone::Warn, reason)) }
                    ul.effects {
                        @for effect in &self.effects { (effect) }
                        @if let Some(undo) = &self.undo { (ActionEffect::plain(v.t("undo", "撤销"), undo)) }
                    }
                    (self.detail)
                    (ui::form(v, &v.url(), confirmation))
                }
            })
    }
}

/// The result of an applied action: the page to redirect to, and the message to show there.
pub struct Done {
    pub(super) next: Url,
    message: Html,
    pub(super) problem: Option<String>,
}

impl Done {
    /// Creates a result that redirects to `next` and shows `message` there.
    pub fn new(next: Url, message: impl ToHtml) -> Self {
        Self { next, message: message.to_html(), problem: None }
    }

    /// Marks the change as partially failed.
    pub fn partly(self, problem: impl Into<String>) -> Self {
        Self { problem: Some(problem.into()), ..self }
    }

    pub(super) fn flash(&self) -> Html {
        let tone = if self.problem.is_some() { Tone::Warn } else { Tone::Good };
        html! {
            div.notice.flash.(tone.class()) role="status" {
                (self.message)
                @if let Some(problem) = &self.problem { " " (ui::message(problem)) }
            }
        }
    }
}
