//! The daemon's texts name `commands`. Where a page or button does the same, the panel names and links that instead.

use dunlin_api::ProjectKey;
use dunlin_model::{ServiceKey, VolumeId};
use maud::{Markup, html};

use crate::parts::{path, project_path, volume_path};

/// A command, what the user sees instead, and where. A word in capitals is an argument, whose name replaces `{}`. The
/// address of a SERVICE, JOB, VOLUME or PROJECT begins with its page.
#[rustfmt::skip]
const PLACES: &[(&str, &str, &str)] = &[
    ("logs SERVICE", "the logs of {}", "#logs"),
    ("explain SERVICE", "the page of {}", ""),
    ("ps SERVICE", "the page of {}", ""),
    ("history SERVICE", "the page of {}", ""),
    ("rollback SERVICE", "“Roll back” for {}", "#actions"),
    ("restart SERVICE", "“Restart” for {}", "#actions"),
    ("start SERVICE", "“Start” for {}", "#actions"),
    ("stop SERVICE", "“Stop” for {}", "#actions"),
    ("rollout resume ANY", "“Resume” under Updates", "/updates"),
    ("images --updates", "the page Updates", "/updates"),
    ("job run JOB", "“Run now” for {}", "#run"),
    ("job graph JOB ANY", "its workflow", "#graph"),
    ("volume history VOLUME", "the history of {}", "#history"),
    ("volume inspect VOLUME", "the page of {}", ""),
    ("volume promote VOLUME", "“Restore” in the history of {}", "#history"),
    ("backup restore VOLUME", "“Restore” in the history of {}", "#history"),
    ("volume create --force VOLUME", "“Start without the data”", ""),
    ("git approve PROJECT", "“Approve” for {}", "#git"),
    ("git log PROJECT", "the commit's log", "#git"),
    ("git update PROJECT", "“Git settings”", "/git"),
    ("git sync PROJECT --alone", "“Deploy anyway”", "#git"),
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

/// The label and the address that stand for a command.
fn place(command: &str) -> Option<(String, String)> {
    let words = Vec::from_iter(command.split(' '));
    let (["dunlin", "-n", _, words @ ..] | ["dunlin", words @ ..]) = &words[..] else {
        return None;
    };
    let mut rows = PLACES
        .iter()
        .filter(|row| row.0.split(' ').count() == words.len());
    rows.find_map(|(pattern, label, end)| {
        let (mut page, mut name) = (String::new(), "");
        for (expected, word) in pattern.split(' ').zip(words) {
            page = match expected {
                "SERVICE" => path(&word.parse::<ServiceKey>().ok()?),
                "JOB" => crate::jobs::job_path(&word.parse().ok()?),
                "VOLUME" => volume_path(&word.parse::<VolumeId>().ok()?),
                "PROJECT" => {
                    let (namespace, name) = word.split_once('/').unwrap_or(("", word));
                    project_path(&ProjectKey::new(namespace, name).ok()?)
                }
                _ if expected == "ANY" || expected == *word => continue,
                _ => return None,
            };
            name = word;
        }
        Some((label.replace("{}", name), page + end))
    })
}

pub(crate) fn linked(text: &str) -> Markup {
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
}
