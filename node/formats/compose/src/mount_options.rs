//! Mount options: `/:/host:ro,rslave`, or `bind` and `volume` in the long syntax.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use dunlin_state::model::MountOptions;

use super::read::View;
use super::report::Report;
use super::support::{MOUNT_BIND, MOUNT_VOLUME};

const PROPAGATION: &[&str] = &[
    "private", "rprivate", "slave", "rslave", "shared", "rshared",
];

/// The options of a service's mounts, keyed by target path.
pub(super) fn read(report: &mut Report, view: &View<'_>) -> BTreeMap<String, MountOptions> {
    if !view.is_list() {
        return BTreeMap::new();
    }
    let mut found = BTreeMap::new();
    for item in report.list(view) {
        let (target, options) = match item.as_text() {
            Some(text) => short(text),
            None => long(report, &item),
        };
        if let Some(target) = target.filter(|_| options != MountOptions::default()) {
            found.insert(target, options);
        }
    }
    found
}

fn short(text: &str) -> (Option<String>, MountOptions) {
    let mut options = MountOptions::default();
    let mut parts = text.splitn(3, ':').skip(1);
    let target = parts.next().map(str::to_owned);
    for word in parts.next().into_iter().flat_map(|o| o.split(',')) {
        set(word, &mut options);
    }
    (target, options)
}

fn set(word: &str, options: &mut MountOptions) {
    match word {
        "z" | "Z" => word.clone_into(&mut options.selinux),
        "nocopy" => options.nocopy = true,
        word if PROPAGATION.contains(&word) => word.clone_into(&mut options.propagation),
        _ => {}
    }
}

fn long(report: &mut Report, item: &View<'_>) -> (Option<String>, MountOptions) {
    let mut options = MountOptions::default();
    let mut target = None;
    for (name, field) in item.pairs() {
        match name {
            "target" => target = field.as_text().map(str::to_owned),
            "bind" if field.is_map() => bind(report, &field, &mut options),
            "volume" if field.is_map() => volume(report, &field, &mut options),
            _ => {}
        }
    }
    (target, options)
}

fn bind(report: &mut Report, view: &View<'_>, options: &mut MountOptions) {
    for (key, field) in report.section(view, &MOUNT_BIND) {
        match key {
            "propagation" | "selinux" => {
                field
                    .as_text()
                    .into_iter()
                    .for_each(|word| set(word, options));
            }
            "create_host_path" => options.must_exist = report.flag(&field) == Some(false),
            _ => report.unhandled(&field),
        }
    }
}

fn volume(report: &mut Report, view: &View<'_>, options: &mut MountOptions) {
    for (key, field) in report.section(view, &MOUNT_VOLUME) {
        match key {
            "nocopy" => options.nocopy = report.flag(&field) == Some(true),
            "subpath" => options.subpath = report.parsed_given(&field, within).unwrap_or_default(),
            _ => report.unhandled(&field),
        }
    }
}

/// Checks that a path stays inside the volume.
fn within(text: &str) -> Result<String, String> {
    let is_plain = |part| matches!(part, Component::Normal(_) | Component::CurDir);
    match Path::new(text).components().all(is_plain) {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "'{text}' leads out of the volume; name a folder in it"
        )),
    }
}
