//! Works out which objects a project has after rollbacks of single workloads, and after concurrent deploys.

use std::collections::BTreeMap;

use dunlin_compose::{PackedFiles, ProjectService, folded};
use dunlin_state::model::ContentId;

use super::{Entry, Given, entries, is_workload, texts};

/// The names and texts of files.
type Texts = Vec<(String, String)>;

/// Of two concurrent versions of these kinds, either may be the one that keeps callers out. So a user must choose.
const GUARDS: [&str; 3] = ["NetworkPolicy", "Ingress", "Middleware"];

/// The stored versions of a project's objects.
#[derive(Default)]
pub struct History {
    /// The newest objects. After concurrent deploys, several may have one kind and name.
    pub newest: Texts,
    /// The objects of each concurrent deploy.
    pub sides: Vec<Texts>,
    /// The names of services that were rolled back, and the objects with which they had their present specifications.
    pub undone: Vec<(Vec<String>, Texts)>,
    /// The contents of the namespace's configs.
    pub configs: BTreeMap<String, ContentId>,
}

fn workloads(project: &Given, entries: &[Entry]) -> Option<Vec<ProjectService>> {
    Some(folded(
        &project
            .read_stored(&PackedFiles::new("/"), entries)?
            .services,
    ))
}

fn object_of<'a>(service: &ProjectService, entries: &'a [Entry]) -> Option<&'a Entry> {
    entries
        .iter()
        .find(|entry| is_workload(&entry.kind) && entry.name == service.written.name)
}

impl History {
    /// The objects of the project. With them come the services that may not match them yet, and for each whether its own
    /// object differs between the sides.
    pub fn present(&self, project: &Given) -> (Texts, BTreeMap<String, bool>) {
        let mut present = Vec::<Entry>::new();
        for entry in entries(&self.newest) {
            match present.iter_mut().find(|first| first.is_same(&entry)) {
                Some(first) if !GUARDS.contains(&entry.kind.as_str()) => {
                    self.take_config(project, first, entry)
                }
                _ => present.push(entry),
            }
        }
        let sides = Vec::from_iter(self.sides.iter().map(|files| entries(files)));
        self.undo(project, &mut present);
        (texts(&present), unmerged(project, &present, &sides))
    }

    fn is_in_force(&self, project: &Given, config: &Entry) -> bool {
        let read = project.read_stored(&PackedFiles::new("/"), std::slice::from_ref(config));
        let mut items = read.iter().flat_map(|read| &read.items);
        items.any(|item| self.configs.get(item.key.name()) == Some(&ContentId::of(&item.value)))
    }

    /// Of two versions of a ConfigMap, the one that the cluster has stays.
    fn take_config(&self, project: &Given, own: &mut Entry, other: Entry) {
        if other.kind == "ConfigMap"
            && own.text != other.text
            && !self.is_in_force(project, own)
            && self.is_in_force(project, &other)
        {
            own.text = other.text;
        }
    }

    fn undo(&self, project: &Given, present: &mut [Entry]) {
        for (names, files) in &self.undone {
            let earlier = entries(files);
            let services = workloads(project, &earlier).unwrap_or_default();
            let own = services
                .iter()
                .filter(|one| names.iter().any(|name| name == one.key.name()));
            let own = Vec::from_iter(own.filter_map(|own| object_of(own, &earlier)));
            for old in &earlier {
                match present.iter_mut().find(|entry| entry.is_same(old)) {
                    Some(entry) if own.iter().any(|own| own.is_same(old)) => {
                        *entry = Entry {
                            file: entry.file.clone(),
                            ..old.clone()
                        };
                    }
                    Some(entry) => self.take_config(project, entry, old.clone()),
                    None => {}
                }
            }
        }
    }
}

fn unmerged(project: &Given, present: &[Entry], sides: &[Vec<Entry>]) -> BTreeMap<String, bool> {
    let mut found = BTreeMap::<String, bool>::new();
    let merged = sides
        .first()
        .and_then(|_| workloads(project, present))
        .unwrap_or_default();
    for side in sides {
        for old in workloads(project, side).unwrap_or_default() {
            if !merged
                .iter()
                .any(|new| new.key == old.key && new.spec == old.spec)
            {
                let [was, is] = [&side[..], present]
                    .map(|all| object_of(&old, all).map(|entry| entry.text.trim_end()));
                *found.entry(old.key.name().to_owned()).or_default() |= was != is;
            }
        }
    }
    found
}
