//! The page of one volume: its backup schedule, and every copy that it can go back to.

use dunlin_api::Verb;
use dunlin_api::{HistoryCopy, ProjectKey, Volume, VolumeHistory};
use dunlin_model::{BackupPolicy, CopyKind};
use maud::{Html, html};

use crate::forms::{button, hidden};
use crate::frame::{Frame, Screen};
use crate::parts::{
    confirmed, editor_path, project_path, prose, section, service_link, status, table, text,
};
use crate::state::State;
use crate::volumes::{counting, place};
use crate::words;

const MOST_COPIES: usize = 200;

pub struct VolumePage {
    pub volume: Volume,
    pub history: VolumeHistory,
    pub policy: Option<BackupPolicy>,
    pub project: Option<ProjectKey>,
    /// Whether one of its services is started.
    pub is_in_use: bool,
}

/// `declared` is the policy of a service, which is known before the volume has data.
pub(crate) fn schedule(volume: &Volume, declared: Option<&BackupPolicy>) -> String {
    let policy = declared.or_else(|| volume.protection.as_ref()?.backups.as_ref());
    let Some(BackupPolicy { schedule, to, .. }) = policy else {
        return "not scheduled".to_owned();
    };
    let (zone, is_number) = (&schedule.timezone, |field: &str| {
        field.parse::<u8>().is_ok()
    });
    let when = match Vec::from_iter(schedule.cron.split(' '))[..] {
        [minute, "*", "*", "*", "*"] if is_number(minute) => "every hour".to_owned(),
        ["0", "*/6", "*", "*", "*"] => "every 6 hours".to_owned(),
        [minute, hour, "*", "*", day @ ("*" | "0")] if is_number(minute) && is_number(hour) => {
            format!(
                "every {} at {hour}:{minute:0>2} {zone}",
                if day == "*" { "day" } else { "Sunday" }
            )
        }
        _ => format!("{} ({zone})", schedule.cron),
    };
    to.iter()
        .fold(when, |when, target| format!("{when}, to {target}"))
}

impl VolumePage {
    fn is_lost(&self) -> bool {
        counting(&self.volume).is_some_and(|copy| !copy.reachable)
    }

    pub fn page(&self, frame: &Frame) -> Html {
        let (volume, id) = (&self.volume, &self.volume.volume);
        let may_write = frame.person.may(Verb::Data, id.namespace());
        let is_free = self.is_lost() || !self.is_in_use;
        let rows = self.history.copies.iter().take(MOST_COPIES).map(|copy| {
            [
                html! { (words::date(copy.at)) small { (copy.id) } },
                html! { (copy.kind.name()) @if let Some(note) = &copy.note { small { (prose(note)) } } },
                if copy.reachable { text(&copy.place) } else { status(State::Lost, format!("{}, lost", copy.place)) },
                html! { @if may_write && is_free && copy.reachable { (self.restore(copy, frame)) } },
            ]
        });
        let content = html! {
            p.soft { a href="/volumes" { "Volumes" } @if let Some(project) = &self.project { " · " a href=(project_path(project)) { (project) } } }
            h1 { (id) }
            @if let Some(copy) = crate::lost_data::left_behind(volume).filter(|_| self.is_lost()) {
                p.lead { "Its host is lost. " (words::plain(&copy.node_name)) " has an older copy, which you can restore below." }
            } @else if let Some(protection) = &volume.protection { p.lead { (prose(&protection.loss)) @for lapse in &protection.lapses { " " (prose(lapse)) } } }
            dl.facts.gap {
                dt { "Data on" } dd { (place(volume)) }
                dt { "Used by" } dd { @for user in &volume.used_by { (service_link(user)) " " } @if volume.used_by.is_empty() { "no service" } }
                @if let Some(pause) = volume.protection.as_ref().and_then(|known| known.pause()) { dt { "Pause for copies" } dd { (pause) } }
                dt { "Backups" } dd { (schedule(&self.volume, self.policy.as_ref())) }
            }
            @if may_write {
                div.links.gap {
                    @if self.is_lost() {
                        (self.replacing(frame, ("empty", "Start without the data"), "", "Its services start with an empty volume. All present data stays unused, even if the host returns."))
                    } @else if counting(volume).is_some() { (button(frame, ("backup", "Back up now"), "", "")) }
                    @if let Some(project) = &self.project { a.button href={ (editor_path(project)) "&open=backup#backup" } { "Schedule backups" } }
                    @if volume.used_by.is_empty() { (self.replacing(frame, ("delete", "Delete"), "", "Delete the volume and its data? Its backups stay.")) }
                }
            }
            (section("history", "History", &format!("dunlin volume history {id}"), html! {
                @if may_write && !is_free { p.say.soft { "To go back to one of these copies, first stop the services that use the volume." } }
                (table(["State of", "Kind", "Place", ""], rows, "It has no copy."))
                @for fault in &self.history.faults { p.gap { (status(State::Fail, words::sentence(fault))) } }
            }))
        };
        frame.page(Some(Screen::Volumes), &id.to_string(), false, content)
    }

    /// A button that works only while the volume is as this page shows it.
    fn replacing(
        &self,
        frame: &Frame,
        (act, label): (&str, &str),
        copy: &str,
        question: &str,
    ) -> Html {
        html! {
            form.one method="post" {
                (frame.token())
                (hidden("subject", copy))
                @if let Some(basis) = &self.volume.basis { (hidden("seen", basis)) }
                (confirmed(label, act, question))
            }
        }
    }

    fn restore(&self, copy: &HistoryCopy, frame: &Frame) -> Html {
        let act = match copy.kind {
            CopyKind::Backup | CopyKind::SafetyBackup => "restore",
            CopyKind::Removed | CopyKind::Replaced | CopyKind::RolledBack => "undo",
            CopyKind::Standby | CopyKind::Moved | CopyKind::Superseded => "promote",
            CopyKind::Active | CopyKind::Discarded => return html! {},
        };
        let age = words::ago(frame.at, copy.at);
        self.replacing(
            frame,
            (act, "Restore"),
            &copy.id,
            &format!(
                "Go back to the data of {age}, also in the volumes that were saved with {}? What was written since is set aside.",
                self.volume.volume
            ),
        )
    }
}
