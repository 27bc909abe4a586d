//! Forms, and the results of their actions.

use std::collections::BTreeMap;

use dunlin_api::ErrorBody;
use maud::{Html, html};

use crate::frame::Frame;
use crate::parts::{confirmed, failure, prose};

/// The values of a form. A page that reports an error shows them again.
#[derive(Clone, Default)]
pub struct Fields(pub BTreeMap<String, String>);

/// What an action has done. Its values, such as a token, are shown only this once.
pub struct Notice {
    pub text: String,
    pub values: Vec<(&'static str, String)>,
}

pub type Outcome = Option<Result<Notice, ErrorBody>>;

impl Notice {
    pub fn new(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            values: Vec::new(),
        }
    }

    /// A page with the notes of an action, since a live page would drop them.
    pub fn page(frame: &Frame, notes: &[String], back: &str) -> Html {
        let content = html! {
            h1 { "Before you go on" }
            @for note in notes { p.gap { (prose(note)) } }
            p.note { a.button href=(back) { "Continue" } }
        };
        frame.page(None, "Before you go on", false, content)
    }

    #[must_use]
    pub fn with(mut self, label: &'static str, value: String) -> Self {
        self.values.push((label, value));
        self
    }
}

impl Fields {
    pub fn raw(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn get(&self, name: &str) -> &str {
        self.raw(name).trim()
    }

    pub fn given(&self, name: &str) -> Option<String> {
        self.has(name).then(|| self.get(name).to_owned())
    }

    pub fn has(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    pub fn set(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.0.insert(name.into(), value.into());
    }

    pub fn take(&mut self, name: &str) -> String {
        self.0.remove(name).unwrap_or_default()
    }

    /// The fields whose names begin with `prefix`, without it.
    pub fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0
            .iter()
            .filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, value.as_str())))
    }

    fn line(&self, name: &str, label: &str, example: &str, is_required: bool) -> Html {
        html! { label.field { span { (label) } input name=(name) value=(self.raw(name)) placeholder=(example) required[is_required] autocapitalize="off" autocomplete="off" spellcheck="false"; } }
    }

    pub(crate) fn required(&self, name: &str, label: &str, example: &str) -> Html {
        self.line(name, label, example, true)
    }

    pub(crate) fn optional(&self, name: &str, label: &str, example: &str) -> Html {
        self.line(name, label, example, false)
    }

    pub(crate) fn password(&self, name: &str, label: &str) -> Html {
        html! { label.field { span { (label) } input type="password" name=(name) value=(self.raw(name)) autocomplete="new-password"; } }
    }

    pub(crate) fn area(&self, name: &str, label: &str, example: &str, least_rows: usize) -> Html {
        let rows = (self.raw(name).lines().count() + 1).clamp(least_rows, 32);
        html! {
            label.field.whole {
                span { (label) }
                // HTML drops the first line break after the opening tag.
                textarea name=(name) rows=(rows) placeholder=(example) autocapitalize="off" autocomplete="off" spellcheck="false" { "\n" (self.raw(name)) }
            }
        }
    }

    /// Each option is a value and its text.
    pub(crate) fn select<'a>(
        &self,
        name: &str,
        label: &str,
        options: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Html {
        html! {
            label.field {
                span { (label) }
                select name=(name) { @for (value, text) in options { option value=(value) selected[value == self.get(name)] { (text) } } }
            }
        }
    }

    pub(crate) fn choose<'a>(
        &self,
        name: &str,
        label: &str,
        values: impl IntoIterator<Item = &'a String>,
    ) -> Html {
        self.select(
            name,
            label,
            values
                .into_iter()
                .map(|value| (value.as_str(), value.as_str())),
        )
    }

    pub(crate) fn tick(&self, name: &str, label: &str) -> Html {
        html! { label.tick { input type="checkbox" name=(name) checked[self.has(name)]; span { (label) } } }
    }
}

pub(crate) fn hidden(name: &str, value: impl ToString) -> Html {
    html! { input type="hidden" name=(name) value=(value.to_string()); }
}

/// A form of the page itself, with fields and one button.
pub(crate) fn form(frame: &Frame, (act, label): (&str, &str), fields: Html) -> Html {
    html! { form.fields.gap method="post" { (frame.token()) (fields) button name="do" value=(act) { (label) } } }
}

/// A button that acts on `subject`. With a question, it asks first.
pub(crate) fn button(
    frame: &Frame,
    (act, label): (&str, &str),
    subject: impl ToString,
    question: &str,
) -> Html {
    html! {
        form.one method="post" {
            (frame.token())
            (hidden("subject", subject))
            @if question.is_empty() { button name="do" value=(act) { (label) } } @else { (confirmed(label, act, question)) }
        }
    }
}

pub(crate) fn result(outcome: &Outcome) -> Html {
    html! {
        @match outcome {
            None => {},
            Some(Err(error)) => { div.gap { (failure(error)) } },
            Some(Ok(notice)) => {
                div.empty.gap role="status" {
                    p.s.ok { strong { (notice.text) } }
                    @for (label, value) in &notice.values { (copy(label, value)) }
                }
            },
        }
    }
}

/// A value to copy. The keyboard can select text only in a field.
pub(crate) fn copy(label: &str, value: &str) -> Html {
    html! { label.field.whole { span { (label) } input.copy readonly value=(value); } }
}
