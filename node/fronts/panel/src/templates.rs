//! The catalogue of templates, and the form that installs one.

use dunlin_api::{Catalogue, ProjectEdit, ProjectKey, Template};
use maud::{Html, html};

use crate::forms::{Fields, Outcome, form, result};
use crate::frame::{Frame, Screen, Writes};
use crate::parts::{project_path, section, table};
use crate::words;

pub struct Templates;

impl Templates {
    pub fn list(frame: &Frame, catalogue: &Catalogue) -> Html {
        let rows = catalogue.templates.iter().map(|one| {
            [
                html! { a.button href={ "/templates/" (one.name) } { (one.name) } },
                html! { (words::plain(&one.description)) },
            ]
        });
        let content = html! {
            h1 { "Templates" }
            p.lead { "Each becomes an ordinary project, whose files you can edit afterwards." }
            (section("templates", "Catalogue", "dunlin git catalogue", html! {
                @for fault in &catalogue.faults { p.say { (words::sentence(fault)) } }
                (table(["Template", "Description"], rows, ""))
            }))
        };
        frame.page(Some(Screen::Projects), "Templates", false, content)
    }

    pub fn form(frame: &Frame, template: &Template, fields: &Fields, outcome: &Outcome) -> Html {
        let inputs = html! {
            (fields.required("name", "Project name", "shop"))
            @if let Writes::In(namespaces) = &frame.person.writes { (fields.choose("space", "Namespace", namespaces)) }
            @for variable in &template.variables {
                @let label = if variable.description.is_empty() { &variable.name } else { &variable.description };
                (fields.optional(&format!("variable:{}", variable.name), label, if variable.generated { "generated" } else { &variable.value }))
            }
        };
        let title = format!("Install {}", template.name);
        let file = html! { samp.last { @for line in template.files[ProjectEdit::COMPOSE].lines() { (words::plain(line)) "\n" } } };
        let content = html! {
            p.soft { a href="/templates" { "Templates" } }
            h1 { (title) }
            p.lead { (words::plain(&template.description)) }
            (result(outcome))
            div.cols.half {
                (section("values", "Values", "", form(frame, ("install", "Install"), inputs)))
                (section("file", "Compose file", "", file))
            }
        };
        frame.page(Some(Screen::Projects), &title, false, content)
    }

    /// Shows the generated values.
    pub fn installed(
        frame: &Frame,
        project: &ProjectKey,
        generated: &[(String, String)],
        notes: &[String],
    ) -> Html {
        let title = format!("{project} is being deployed");
        let content = html! {
            h1 { (title) }
            @for note in notes { p { (words::sentence(note)) } }
            @if !generated.is_empty() { (section("values", "Generated values", "", html! { div.say { @for (name, value) in generated { (crate::forms::copy(name, value)) } } })) }
            p.row.gap { a.button href=(project_path(project)) { "See the project" } }
        };
        frame.page(Some(Screen::Projects), &title, false, content)
    }
}
