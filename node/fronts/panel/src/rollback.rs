//! The page that says what a rollback returns, and asks before it goes on.

use dunlin_api::{AnswerChoice, ErrorBody, RollbackReport};
use maud::{Html, html};

use crate::forms::{Fields, hidden};
use crate::frame::Frame;
use crate::parts::prose;

pub struct RollbackQuestion<'a> {
    pub plan: &'a RollbackReport,
    /// Its choices are the possible answers. Without one, the only question is whether to go on.
    pub refusal: Option<&'a ErrorBody>,
    /// The form that has led here, with the answers so far.
    pub fields: &'a Fields,
    pub back: &'a str,
}

impl RollbackQuestion<'_> {
    pub fn page(&self, frame: &Frame) -> Html {
        let content = html! {
            h1 { "Before you go on" }
            p.gap { (prose(self.plan.headline().trim_end_matches(':'))) }
            ul { @for line in &self.plan.returns { li { (prose(line)) } } }
            @if let Some(refusal) = self.refusal {
                p.gap { (prose(&refusal.message)) }
                @for choice in &refusal.choices { (self.answer(frame, Some(choice))) }
            } @else {
                (self.answer(frame, None))
            }
            p.note { a.button href=(self.back) { "Cancel" } }
        };
        frame.page(None, "Before you go on", false, content)
    }

    fn answer(&self, frame: &Frame, choice: Option<&AnswerChoice>) -> Html {
        let mut fields = self.fields.clone();
        fields.take("token");
        fields.set("basis", &self.plan.basis);
        if let Some(choice) = choice {
            let earlier = fields.take(&choice.parameter);
            let all = format!("{earlier},{}", choice.value);
            fields.set(&choice.parameter, all.trim_start_matches(','));
        }
        html! {
            form.gap method="post" {
                (frame.token())
                @for (name, value) in &fields.0 { (hidden(name, value)) }
                button { "Roll back" @if let Some(choice) = choice { ": this " (choice.meaning) } }
            }
        }
    }
}
