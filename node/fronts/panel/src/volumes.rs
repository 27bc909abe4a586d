//! The volumes screen: the location of each volume's data, and its backups.

use dunlin_api::Verb;
use dunlin_api::{Backup, BackupTarget, Volume, VolumeCopy};
use dunlin_model::VolumeId;
use maud::{Html, html};

use crate::frame::{Frame, Screen};
use crate::lost_data::LostData;
use crate::parts::{command, empty, status, volume_path};
use crate::state::State;
use crate::words::{self, ago};

const DAY: u64 = 24 * 3_600_000;

/// Number of days in the row of backup icons.
const NIGHTS: u64 = 14;

/// A backup older than this needs attention.
const OLD: u64 = 2 * DAY;

/// Maximum number of backups offered for a restore.
const MOST_BACKUPS: usize = 200;

/// Data for the volumes screen.
#[derive(Debug, Default)]
pub struct Volumes {
    pub volumes: Vec<Volume>,
    pub targets: Vec<BackupTarget>,
    /// Backups from the targets that answered in time, oldest first.
    pub backups: Vec<Backup>,
    /// Why backups are missing.
    pub faults: Vec<String>,
    /// Whether the targets have not answered yet.
    pub is_reading: bool,
}

impl Volumes {
    fn title(&self, frame: &Frame) -> String {
        let used = self
            .volumes
            .iter()
            .filter(|volume| !volume.used_by.is_empty());
        let removed = self.volumes.iter().filter(|volume| is_removed(volume));
        let needed = removed
            .clone()
            .filter(|volume| !volume.used_by.is_empty())
            .count();
        let (removed, lost) = (
            removed.count(),
            self.volumes
                .iter()
                .filter(|volume| counting(volume).is_some_and(|copy| !copy.reachable))
                .count(),
        );
        let is_bare = |volume: &&Volume| {
            volume
                .protection
                .as_ref()
                .is_some_and(|known| known.safe_at.is_none())
        };
        let bare = used.clone().filter(is_bare).count();
        let unsaved = used
            .filter(|volume| self.newest(volume).is_none_or(|at| at + OLD < frame.at))
            .count();
        let lapsed = self.lapsed().count();
        match (self.volumes.len(), lost, unsaved) {
            (0, ..) => "There are no volumes".to_owned(),
            (_, 1.., _) => format!(
                "The data of {} is out of reach",
                words::count(lost, "volume")
            ),
            _ if needed > 0 => format!(
                "Services wait for {}",
                words::count(needed, "removed volume")
            ),
            _ if lapsed > 0 => format!(
                "The protection of {} has lapsed",
                words::count(lapsed, "volume")
            ),
            (1, 0, 1..) if !self.targets.is_empty() => "The volume lacks a new backup".to_owned(),
            (all, 0, 1..) if !self.targets.is_empty() => {
                let lack = if unsaved == 1 { "lacks" } else { "lack" };
                format!("{unsaved} of {all} volumes {lack} a new backup")
            }
            _ if removed > 0 => format!(
                "Old copies of {} are left",
                words::count(removed, "removed volume")
            ),
            _ if bare > 0 => format!(
                "A lost host would cost all data of {}",
                words::count(bare, "volume")
            ),
            (1, 0, _) => "The volume is healthy".to_owned(),
            (all, 0, _) => format!("All {all} volumes are healthy"),
        }
    }

    fn lapsed(&self) -> impl Iterator<Item = &dunlin_api::VolumeProtection> {
        let known = self
            .volumes
            .iter()
            .filter_map(|volume| volume.protection.as_ref());
        known.filter(|protection| !protection.lapses.is_empty())
    }

    pub fn page(&self, frame: &Frame) -> Html {
        let title = self.title(frame);
        let content = html! {
            h1 { (title) }
            @if self.targets.is_empty() && !self.volumes.is_empty() { p.lead { "Nothing is backed up. First " a href="/settings/backups" { "add a backup target" } "." } }
            @for protection in self.lapsed() {
                p.gap { (status(State::Wait, words::sentence(&format!("{}; {}", protection.lapses.join("; "), protection.loss)))) }
            }
            div { @for lost in LostData::all(&self.volumes) { div.gap { p.say { (words::plain(lost.host)) " is lost. " (lost.reason()) } (lost.button(frame)) } } }
            (self.table(frame))
            div.cols.half { (self.restore(frame)) (self.targets()) }
        };
        frame.page(Some(Screen::Volumes), &title, true, content)
    }

    fn newest(&self, volume: &Volume) -> Option<u64> {
        let marked = volume.copies.iter().filter_map(|copy| copy.backed_up).max();
        marked.max(self.of(&volume.volume).map(|backup| backup.at).max())
    }

    fn of<'a>(&'a self, volume: &'a VolumeId) -> impl Iterator<Item = &'a Backup> {
        self.backups
            .iter()
            .filter(move |backup| backup.volume == *volume && !backup.foreign && !backup.incomplete)
    }

    fn table(&self, frame: &Frame) -> Html {
        html! {
            section aria-labelledby="all" {
                div.bar { h2 #all { "Volumes" } " " (command("dunlin volume ls")) }
                @if self.volumes.is_empty() {
                    (empty("Services that name a volume in their Compose file have one.", ""))
                } @else {
                    table.list {
                        thead {
                            tr {
                                th scope="col" { "Volume" } th scope="col" { "Data on" } th scope="col" { "Standby copy" }
                                th scope="col" class="right" { "Size" } th scope="col" { "Newest backup" }
                                th scope="col" { "Last " (NIGHTS) " days" } th scope="col" { "At risk" } th scope="col" { span.hide { "Action" } }
                            }
                        }
                        tbody { @for volume in &self.volumes { (self.row(volume, frame)) } }
                    }
                    p.note.soft { "“Back up” does the same as " (command("dunlin backup run VOLUME")) ", while its services run." }
                }
            }
        }
    }

    fn row(&self, volume: &Volume, frame: &Frame) -> Html {
        let id = &volume.volume;
        let size = self.of(id).last().map(|backup| words::bytes(backup.bytes));
        let may_write = frame.person.may(Verb::Data, id.namespace());
        html! {
            tr {
                th scope="row" { a href=(volume_path(id)) { (volume.shown()) } }
                td data-l="Data on" { span { (place(volume)) } }
                td data-l="Standby copy" {
                    @if let Some(standby) = volume.standbys.first() {
                        (words::plain(&standby.node_name)) ", " (words::span(frame.at.saturating_sub(standby.at))) " old"
                    }
                }
                td data-l="Size" class="right" { (size.unwrap_or_default()) }
                td data-l="Newest backup" {
                    span {
                        @match self.newest(volume) {
                            None => { span.soft { "never" } },
                            Some(at) if at + OLD < frame.at => { (status(State::Wait, ago(frame.at, at))) },
                            Some(at) => { (ago(frame.at, at)) },
                        }
                    }
                }
                td data-l={ (NIGHTS) " days" } { (self.nights(id, frame.at)) }
                td data-l="At risk" { @if let Some(protection) = &volume.protection {
                    span title=(protection.loss) { @match protection.safe_at {
                        Some(at) => { "the last " (words::span(frame.at.saturating_sub(at))) },
                        None if volume.used_by.is_empty() => { "all data" },
                        None => { (status(State::Fail, "all data")) },
                    } }
                } }
                td.act {
                    @let has_data = counting(volume).is_some_and(|copy| copy.reachable);
                    @if may_write && has_data && !self.targets.is_empty() {
                        form method="post" action="/volumes" {
                            (frame.token())
                            input type="hidden" name="volume" value=(id);
                            button name="do" value="backup" aria-label={ "Back up " (id) " now" } { "Back up" }
                        }
                    }
                }
            }
        }
    }

    /// An icon for each day, the latest on the right.
    fn nights(&self, volume: &VolumeId, now: u64) -> Html {
        let days = (0..NIGHTS).rev().map(|back| {
            let end = now.saturating_sub(back * DAY);
            self.of(volume)
                .any(|backup| backup.at <= end && backup.at + DAY > end)
        });
        let days: Vec<bool> = days.collect();
        let made = days.iter().filter(|made| **made).count();
        html! {
            @if made > 0 {
                span {
                    span.pips aria-hidden="true" { @for made in &days { i class=(if *made { "ok" } else { "off" }) {} } }
                    span.hide { "backups on " (made) " of " (NIGHTS) " days" }
                }
            }
        }
    }

    fn restore(&self, frame: &Frame) -> Html {
        let newest: Vec<&Backup> = self.backups.iter().rev().take(MOST_BACKUPS).collect();
        html! {
            section aria-labelledby="restore" {
                div.bar { h2 #restore { "Restore" } " " (command("dunlin backup restore VOLUME --at TIME --as NEW")) }
                @if self.is_reading {
                    (status(State::Busy, "The backups are being read."))
                } @else if newest.is_empty() {
                    (empty("There are no backups to restore.", "dunlin backup run VOLUME"))
                } @else if !frame.person.may_manage() && newest.iter().all(|backup| !frame.person.may(Verb::Data, backup.volume.namespace())) {
                    (status(State::Deny, "Your role may not restore volumes."))
                } @else {
                    form.fields method="post" action="/volumes" {
                        (frame.token())
                        p {
                            label for="b" { "Backup" } " "
                            select #b name="backup" required {
                                option value="" { "Choose one" }
                                @for backup in newest {
                                    option value={ (backup.volume) " " (backup.target) " " (backup.id) } {
                                        (backup.volume) ", " (ago(frame.at, backup.at)) ", " (words::bytes(backup.bytes))
                                        @if backup.foreign { ", of another cluster" }
                                    }
                                }
                            }
                        }
                        p { label for="as" { "Into the new volume" } " " input #as name="as" required placeholder="namespace/name"; }
                        button name="do" value="restore" { "Restore" }
                    }
                    p.note.soft { "Existing data is not changed: the data goes into a new volume." }
                }
            }
        }
    }

    fn targets(&self) -> Html {
        html! {
            section aria-labelledby="targets" {
                div.bar { h2 #targets { a href="/settings/backups" { "Backup targets" } } " " (command("dunlin backup target ls")) }
                @if self.targets.is_empty() {
                    (empty("There is none yet: a folder, another node, S3, SFTP or a REST server.", "dunlin backup target add NAME ADDRESS"))
                } @else {
                    dl.facts { @for target in &self.targets { dt { (words::plain(&target.name)) } dd { (words::plain(&target.address)) } } }
                }
                @for fault in &self.faults { p.gap { (status(State::Fail, words::sentence(fault))) } }
            }
        }
    }
}

/// The copy that replicas mount.
pub(crate) fn counting(volume: &Volume) -> Option<&VolumeCopy> {
    volume.copies.iter().find(|copy| copy.counts)
}

/// Whether only outdated copies are left of it.
fn is_removed(volume: &Volume) -> bool {
    counting(volume).is_none() && !volume.copies.is_empty()
}

pub(crate) fn place(volume: &Volume) -> Html {
    html! {
        @match counting(volume) {
            Some(copy) if copy.reachable => { (words::plain(&copy.node_name)) },
            Some(copy) => { (status(State::Lost, format!("{}, lost", copy.node_name))) },
            None if is_removed(volume) => {
                @let nodes = volume.copies.iter().map(|copy| format!("{}{}", copy.node_name, if copy.reachable { "" } else { " (lost)" }));
                (status(State::Off, format!("removed; an old copy is on {}", words::list(&Vec::from_iter(nodes), 3))))
            },
            None => { "–" },
        }
    }
}
