//! Advice names `commands`. Where a page or button does the same, the panel names and links that instead.
//!
//! A verdict has its commands as values. Errors, and the problems that nodes publish, are only text.

use dunlin_api::ProjectKey;
use dunlin_model::{Action, ActionKind, ServiceKey, VolumeId};
use maud::{Html, html};

use crate::parts::{path, project_path, volume_path};

/// An action, the kind of its subject, its button, its name in a sentence, and the end of its address.
#[rustfmt::skip]
const ACTIONS: &[(ActionKind, &str, &str, &str, &str)] = &[
    (ActionKind::Logs, "SERVICE", "Read the logs", "the logs of {}", "#logs"),
    (ActionKind::Explain, "SERVICE", "See the service", "the page of {}", ""),
    (ActionKind::Replicas, "SERVICE", "See the service", "the page of {}", ""),
    (ActionKind::RollBack, "SERVICE", "Roll back…", "“Roll back” for {}", "#actions"),
    (ActionKind::RollBackProject, "PROJECT", "Roll back…", "“Roll back” for {}", "#actions"),
    (ActionKind::RollBackNamesake, "PROJECT", "Roll back…", "“Roll back” for {}", "#actions"),
    (ActionKind::Restart, "SERVICE", "Restart…", "“Restart” for {}", "#actions"),
    (ActionKind::Start, "SERVICE", "Start…", "“Start” for {}", "#actions"),
    (ActionKind::ResumeRollout, "ANY", "Resume…", "“Resume” under Updates", "/updates"),
    (ActionKind::ListRuns, "JOB", "See the runs", "the page of {}", "#runs"),
    (ActionKind::RunJob, "JOB", "Run now…", "“Run now” for {}", "#run"),
    (ActionKind::PromoteVolume, "VOLUME", "See the copies", "“Restore” in the history of {}", "#history"),
    (ActionKind::ApproveCommit, "PROJECT", "Review the commit", "“Approve” for {}", "#git"),
    (ActionKind::CommitLog, "PROJECT", "See the project", "the commit's log", "#git"),
    (ActionKind::GitSettings, "PROJECT", "Open the git settings", "“Git settings”", "/git"),
    (ActionKind::DeployAlone, "PROJECT", "See the project", "“Deploy anyway”", "#git"),
    (ActionKind::RemoveNode, "ANY", "See nodes", "“Remove” under Nodes", "/nodes"),
];

/// A further command, what the user sees instead, and where. A word in capitals is an argument, whose name replaces `{}`. The
/// address of a SERVICE, JOB, VOLUME or PROJECT begins with its page.
#[rustfmt::skip]
const PLACES: &[(&str, &str, &str)] = &[
    ("history SERVICE", "the page of {}", ""),
    ("restart SERVICE", "“Restart” for {}", "#actions"),
    ("stop SERVICE", "“Stop” for {}", "#actions"),
    ("images --updates", "the page Updates", "/updates"),
    ("job graph JOB ANY", "its workflow", "#graph"),
    ("volume history VOLUME", "the history of {}", "#history"),
    ("volume inspect VOLUME", "the page of {}", ""),
    ("backup restore VOLUME", "“Restore” in the history of {}", "#history"),
    ("volume create --force VOLUME", "“Start without the data”", ""),
    ("ls", "the overview", "/"),
    ("ps", "the overview", "/"),
    ("status", "the overview", "/"),
    ("events", "the page Events", "/events"),
    ("alert ls", "the page Events", "/events"),
    ("nodes", "the page Nodes", "/nodes"),
    ("remove ANY", "“Remove” under Nodes", "/nodes"),
    ("drain", "“Drain” under Nodes", "/nodes"),
    ("drain ANY", "“Drain” under Nodes", "/nodes"),
    ("uncordon", "“Activate” under Nodes", "/nodes"),
    ("uncordon ANY", "“Activate” under Nodes", "/nodes"),
    ("volume ls", "the page Volumes", "/volumes"),
    ("backup ls", "the page Volumes", "/volumes"),
    ("backup run", "“Back up” under Volumes", "/volumes"),
    ("backup target ls", "the page Backup targets", "/settings/backups"),
    ("backup target add", "the page Backup targets", "/settings/backups"),
    ("backup target add ANY ANY", "the page Backup targets", "/settings/backups"),
    ("backup target rm ANY", "“Remove” under Backup targets", "/settings/backups"),
    ("login ANY", "a login under Registries", "/settings/registries"),
    ("https enable ANY", "“Turn on” under Domains", "/settings/domains"),
    ("https retry", "“Retry failed orders” under Domains", "/settings/domains"),
    ("panel publish ANY", "“Publish” under Domains", "/settings/domains"),
    ("token ls", "the page Tokens", "/settings/tokens"),
    ("token rm ANY", "“Remove” under Tokens", "/settings/tokens"),
    ("user ls", "the page People", "/settings/people"),
    ("user ticket ANY", "“New ticket” under People", "/settings/people"),
    ("user update", "the page People", "/settings/people"),
    ("user update ANY --role ANY", "under People", "/settings/people"),
];

/// The page of a subject of this kind.
fn page(kind: &str, name: &str) -> Option<String> {
    Some(match kind {
        "SERVICE" => path(&name.parse::<ServiceKey>().ok()?),
        "JOB" => crate::jobs::job_path(&name.parse().ok()?),
        "VOLUME" => volume_path(&name.parse::<VolumeId>().ok()?),
        "PROJECT" => {
            let (namespace, name) = name.split_once('/').unwrap_or(("", name));
            project_path(&ProjectKey::new(namespace, name).ok()?)
        }
        "ANY" => String::new(),
        _ => return None,
    })
}

/// The button, the name in a sentence, and the address.
fn offer(action: &Action) -> Option<(&'static str, String, String)> {
    let (_, subject, button, label, end) = ACTIONS.iter().find(|row| row.0 == action.kind)?;
    let address = page(subject, &action.subject)? + end;
    Some((button, label.replace("{}", &action.subject), address))
}

pub(crate) fn buttons(actions: &[Action]) -> Option<Html> {
    let offers = Vec::from_iter(actions.iter().filter_map(offer));
    (!offers.is_empty()).then(|| {
        html! { @for (button, _, address) in offers { a.button href=(address) { (button) } " " } }
    })
}

/// The label and the address of the action that is written as this command.
fn among(mut actions: impl Iterator<Item = Action>, command: &str) -> Option<(String, String)> {
    let action = actions.find(|action| action.to_string().trim_matches('`') == command)?;
    offer(&action).map(|(_, label, address)| (label, address))
}

/// The label and the address that stand for a command in plain text.
fn place(command: &str) -> Option<(String, String)> {
    let words = Vec::from_iter(command.split(' '));
    let (["dunlin", "-n", _, words @ ..] | ["dunlin", words @ ..]) = &words[..] else {
        return None;
    };
    let mut rows = PLACES
        .iter()
        .filter(|row| row.0.split(' ').count() == words.len());
    let further = rows.find_map(|(pattern, label, end)| {
        let (mut start, mut name) = (String::new(), "");
        for (expected, word) in pattern.split(' ').zip(words) {
            if expected != "ANY" && expected != *word {
                (start, name) = (page(expected, word)?, word);
            }
        }
        Some((label.replace("{}", name), start + end))
    });
    let subject = words.iter().rfind(|word| !word.starts_with('-'))?;
    // Advice names a service with its namespace, so a rollback of a bare name is that of a project.
    let is_meant = |kind: &ActionKind| *kind != ActionKind::RollBack || subject.contains('/');
    let kinds = ACTIONS.iter().map(|row| row.0).filter(is_meant);
    let actions = kinds.map(|kind| kind.of(subject));
    further.or_else(|| among(actions, &format!("dunlin {}", words.join(" "))))
}

pub(crate) fn linked(text: &str) -> Html {
    with_links(text, place)
}

/// A next step with its actions. Without any, it may be the text of another node.
pub(crate) fn advice(text: &str, actions: &[Action]) -> Html {
    match actions {
        [] => linked(text),
        _ => with_links(text, |command| among(actions.iter().cloned(), command)),
    }
}

fn with_links(text: &str, place: impl Fn(&str) -> Option<(String, String)>) -> Html {
    let parts = Vec::from_iter(text.split('`'));
    html! {
        @for pair in parts.chunks(2) {
            @if let Some((label, address)) = pair.get(1).and_then(|command| place(command)) {
                @if let Some(before) = pair[0].strip_suffix("run ") { (before) "use " }
                @else if pair[0] == "Run " { "Use " }
                @else { (pair[0]) }
                a href=(address) { (label) }
            } @else {
                (pair[0]) @if let Some(other) = pair.get(1) { code { (other) } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_become_links_where_the_panel_does_the_same() {
        for (text, expected) in [
            (
                "or run `dunlin rollback shop/web` now",
                "or use <a href=\"/services/shop/web#actions\">“Roll back” for shop/web</a> now",
            ),
            (
                "`dunlin git update shop`",
                "<a href=\"/projects/shop/shop/git\">“Git settings”</a>",
            ),
            (
                "`dunlin -n shop login host:5000`",
                "<a href=\"/settings/registries\">a login under Registries</a>",
            ),
            (
                "run `dunlin image prune`",
                "run <code>dunlin image prune</code>",
            ),
            ("`dunlin logs <b>`", "<code>dunlin logs &lt;b&gt;</code>"),
        ] {
            assert_eq!(linked(text).into_string(), expected);
        }
    }

    #[test]
    fn an_action_is_a_button_and_a_link() {
        let step = dunlin_model::advice!("{}, then `dunlin ls`", Restart("shop/web"));
        let address = "href=\"/services/shop/web#actions\"";
        let button = buttons(&step.actions).unwrap().into_string();
        assert_eq!(
            button,
            format!("<a class=\"button\" {address}>Restart…</a> ")
        );
        assert_eq!(
            advice(&step.text, &step.actions).into_string(),
            format!("<a {address}>“Restart” for shop/web</a>, then <code>dunlin ls</code>")
        );
        for (kind, ..) in ACTIONS {
            let is_project = *kind == ActionKind::RollBackProject;
            let action = kind.of(if is_project { "shop" } else { "shop/web" });
            let (_, label, address) = offer(&action).unwrap();
            let read = place(action.to_string().trim_matches('`'));
            assert_eq!(read, Some((label, address)), "{action}");
        }
        assert!(buttons(&[ActionKind::Other.of("shop/web")]).is_none());
    }
}
