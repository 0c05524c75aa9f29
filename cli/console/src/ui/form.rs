//! Forms, and form fields that keep their input and show their validation error.

use crate::prelude::*;
use crate::web::TOKEN_FIELD;

/// Renders a POST form with its CSRF token. Put the names that identify a resource in the query of `url`, because
/// browsers rewrite line breaks in hidden fields.
pub fn form(v: &Visit, url: &Url, content: Html) -> Html {
    html! {
        form method="post" action=(url) {
            input type="hidden" name=(TOKEN_FIELD) value=(v.token());
            (content)
        }
    }
}

/// Renders a GET form whose fields filter the page at `url`, keeping its other query parameters.
pub fn filters(url: &Url, content: Html) -> Html {
    html! {
        form.filters action=(Url::new(url.path())) {
            @for (name, value) in url.query() { input type="hidden" name=(name) value=(value); }
            (content)
        }
    }
}

/// Renders a form's main submit button.
pub fn submit(label: impl ToHtml) -> Html {
    html! { button.main { (label) } }
}

enum FieldKind {
    Text,
    Number,
    Area,
    Checkbox,
    /// A drop-down list, with its options as `(value, label)` pairs.
    Select(Vec<(String, String)>),
}

/// A labelled form field. It shows the submitted value, or else its default.
pub struct Field<'a> {
    visit: &'a Visit,
    kind: FieldKind,
    name: String,
    label: Html,
    default: String,
    hint: Option<Html>,
    placeholder: Option<String>,
    autocomplete: &'static str,
    is_required: bool,
    is_secret: bool,
    grows: bool,
}

impl<'a> Field<'a> {
    pub fn text(visit: &'a Visit, name: &str, label: impl ToHtml) -> Self {
        Self {
            visit,
            kind: FieldKind::Text,
            name: name.to_owned(),
            label: label.to_html(),
            default: String::new(),
            hint: None,
            placeholder: None,
            autocomplete: "off",
            is_required: false,
            is_secret: false,
            grows: false,
        }
    }

    /// Creates the field with the time zone of a form's times; see [`Visit::time_parser`].
    pub fn zone(visit: &'a Visit) -> Self {
        Self::text(visit, "zone", visit.t("Time zone", "时区")).value(visit.zone_name())
    }

    pub fn number(visit: &'a Visit, name: &str, label: impl ToHtml) -> Self {
        Self { kind: FieldKind::Number, ..Self::text(visit, name, label) }
    }

    pub fn area(visit: &'a Visit, name: &str, label: impl ToHtml) -> Self {
        Self { kind: FieldKind::Area, ..Self::text(visit, name, label) }
    }

    /// Creates a checkbox, which submits `on` if it is checked. A default value of `true` checks it initially.
    pub fn checkbox(visit: &'a Visit, name: &str, label: impl ToHtml) -> Self {
        Self { kind: FieldKind::Checkbox, ..Self::text(visit, name, label) }
    }

    pub fn select(
        visit: &'a Visit,
        name: &str,
        label: impl ToHtml,
        options: impl IntoIterator<Item = (impl ToString, impl ToString)>,
    ) -> Self {
        let options = options.into_iter().map(|(value, text)| (value.to_string(), text.to_string()));
        Self { kind: FieldKind::Select(options.collect()), ..Self::text(visit, name, label) }
    }

    pub fn value(self, default: impl ToString) -> Self {
        Self { default: default.to_string(), ..self }
    }

    pub fn hint(self, hint: impl ToHtml) -> Self {
        Self { hint: Some(hint.to_html()), ..self }
    }

    pub fn placeholder(self, example: impl Into<String>) -> Self {
        Self { placeholder: Some(example.into()), ..self }
    }

    /// Sets the `autocomplete` attribute, which lets the browser fill in the field. It is `off` by default.
    pub fn autocomplete(self, autocomplete: &'static str) -> Self {
        Self { autocomplete, ..self }
    }

    pub fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    /// Makes the field take up the remaining width of its row.
    pub fn grow(self) -> Self {
        Self { grows: true, ..self }
    }

    /// Makes this a password field, whose submitted value is never sent back to the browser.
    pub fn secret(self) -> Self {
        Self { is_secret: true, ..self }
    }

    fn control(&self, invalid: Option<&str>) -> Html {
        let Self { visit: v, name, placeholder, .. } = self;
        let value = if v.has(name) { v.param(name) } else { &self.default };
        let value = if self.is_secret { "" } else { value };
        let input_type = match self.kind {
            _ if self.is_secret => "password",
            FieldKind::Number => "number",
            _ => "text",
        };

        html! {
            @match &self.kind {
                FieldKind::Text | FieldKind::Number => {
                    input type=(input_type) name=(name) value=(value) placeholder=[placeholder]
                        required[self.is_required] aria-invalid=[invalid] autocomplete=(self.autocomplete)
                        autocapitalize="off" spellcheck="false";
                }
                // HTML parsers drop a line break at the start of a textarea, so add one to protect the value's own.
                FieldKind::Area => {
                    textarea name=(name) rows="6" placeholder=[placeholder] required[self.is_required]
                        aria-invalid=[invalid] spellcheck="false" { "\n" (value) }
                }
                // Browsers do not submit an unchecked box, so the default must not apply after a POST.
                FieldKind::Checkbox => {
                    @let is_checked = v.has(name) || !v.is_post() && self.default == "true";
                    input type="checkbox" name=(name) value="on" checked[is_checked] aria-invalid=[invalid];
                }
                FieldKind::Select(options) => {
                    select name=(name) aria-invalid=[invalid] {
                        @for (option, text) in options {
                            option value=(option) selected[option == value] { (ui::plain(text)) }
                        }
                    }
                }
            }
        }
    }
}

impl ToHtml for Field<'_> {
    fn append_html_to(&self, output: &mut maud::Output) {
        let error = self.visit.error_of(&self.name);
        let control = self.control(error.map(|_| "true"));
        let is_box = matches!(self.kind, FieldKind::Checkbox);
        output.push(html! {
            label.field.check[is_box].grow[self.grows] {
                @if is_box { (control) span { (self.label) } } @else { span { (self.label) } (control) }
                @if let Some(error) = error { small.bad { (ui::message(error)) } }
                @if let Some(hint) = &self.hint { small { (hint) } }
            }
        });
    }
}
