//! What a user expects of every command. The rules compare what ran before and after it, and know nothing of its front.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::KnownService;
use dunlin_state::model::networks_of;

use crate::cluster::{Replica, Said};
use crate::file::{APP, File, Kind};
use crate::stack;
use crate::steps::{Act, Edit, Front, Step};

pub(crate) struct Violation {
    pub(crate) rule: &'static str,
    pub(crate) step: String,
    pub(crate) seen: String,
}

pub(crate) type Verdict = Result<(), Violation>;

pub(crate) fn require(rule: &'static str, holds: bool, seen: impl std::fmt::Debug) -> Verdict {
    match holds {
        true => Ok(()),
        false => Err(Violation {
            rule,
            step: String::new(),
            seen: format!("{seen:?}"),
        }),
    }
}

/// The project once it has come to rest.
#[derive(Default, Clone)]
pub(crate) struct Seen {
    pub(crate) services: BTreeMap<String, KnownService>,
    pub(crate) replicas: Vec<Replica>,
    pub(crate) items: Vec<String>,
    /// Why services are not as wanted.
    pub(crate) lagging: Vec<String>,
}

/// The versions and images of a service's replicas.
pub(crate) type Programs = BTreeSet<(String, String)>;

impl Seen {
    pub(crate) fn of_services(known: dunlin_api::Snapshot) -> Self {
        let services = known
            .services
            .into_iter()
            .map(|one| (one.service.to_string(), one));
        Self {
            services: services.collect(),
            ..Self::default()
        }
    }

    pub(crate) fn programs(&self, service: &str) -> Programs {
        let own = self.replicas.iter().filter(|one| one.service == service);
        own.map(|one| (one.version.clone(), one.image.clone()))
            .collect()
    }

    pub(crate) fn databases(&self) -> impl Iterator<Item = &KnownService> {
        self.services
            .values()
            .filter(|known| known.service.name() != APP)
    }

    /// Whether the application is behind its login; `None` if it has no route.
    pub(crate) fn has_login(&self) -> Option<bool> {
        Some(
            !self
                .services
                .get(APP)?
                .spec
                .traffic
                .http
                .first()?
                .steps
                .is_empty(),
        )
    }

    fn has_backup(&self) -> bool {
        self.databases()
            .any(|known| !known.spec.policy.backups.is_empty())
    }

    /// Gives the services the image with this digest where they have got it in `later`. A deploy may bring a pushed image.
    pub(crate) fn take_image(&mut self, digest: &str, later: &Self) {
        for (name, known) in &mut self.services {
            let is_updated = |now: &&KnownService| {
                now.spec.image.ends_with(digest) && !known.spec.image.ends_with(digest)
            };
            if let Some(now) = later.services.get(name).filter(is_updated) {
                (known.spec.image, known.revision) = (now.spec.image.clone(), now.revision.clone());
                self.replicas.retain(|one| one.service != *name);
                self.replicas.extend(
                    later
                        .replicas
                        .iter()
                        .filter(|one| one.service == *name)
                        .cloned(),
                );
            }
        }
        self.replicas.sort();
    }

    /// The fields in which the services differ. Docker's record only says how a client has spelled them.
    pub(crate) fn differences(&self, other: &Self) -> Vec<String> {
        let [ours, theirs] = [self, other].map(|seen| {
            let mut fields = BTreeSet::new();
            for (name, known) in &seen.services {
                let mut spec = known.spec.clone();
                spec.policy.docker = None;
                let spec = serde_json::json!(spec);
                fields.extend(
                    spec.as_object()
                        .into_iter()
                        .flatten()
                        .map(|(field, value)| format!("{name}.{field}={value}").replace('"', "")),
                );
                fields.insert(format!(
                    "{name} {} running={}",
                    known.revision, known.running
                ));
            }
            fields
        });
        let lost = ours.difference(&theirs).map(|field| format!("-{field}"));
        lost.chain(theirs.difference(&ours).map(|field| format!("+{field}")))
            .collect()
    }
}

pub(crate) struct Outcome<'a> {
    pub(crate) step: Step,
    pub(crate) file: &'a File,
    pub(crate) said: &'a Said,
    pub(crate) accepted: &'a [&'a str],
    pub(crate) before: &'a Seen,
    pub(crate) after: &'a Seen,
    /// Whether all nodes take replicas.
    pub(crate) is_whole: bool,
}

impl Outcome<'_> {
    pub(crate) fn check(&self) -> Verdict {
        let Self {
            step,
            before,
            after,
            ..
        } = *self;
        let writers = Vec::from_iter(after.replicas.iter().filter(|one| one.data.is_some()));
        require("a database has one writer", writers.len() <= 1, &writers)?;
        self.check_sharing()?;
        for (name, known) in &before.services {
            let is_started =
                !known.running && after.services.get(name).is_some_and(|now| now.running);
            require(
                "stopped stays stopped",
                !is_started || step.starts(name),
                name,
            )?;
        }
        let is_opened = before.has_login() == Some(true) && after.has_login() == Some(false);
        require(
            "a route keeps its protection",
            !is_opened || self.accepted.contains(&"open-route"),
            APP,
        )?;
        self.check_rules_for_calls()?;
        let networks = BTreeSet::from_iter(
            after
                .services
                .values()
                .map(|known| networks_of(&known.service, &known.spec.networks)),
        );
        require(
            "the services share their network",
            networks.len() <= 1,
            networks,
        )?;
        require(
            "success means that it runs",
            !self.is_whole || after.lagging.is_empty(),
            &after.lagging,
        )?;
        match self.said {
            Ok(notes) => self.check_success(notes),
            Err(error) => self.check_refusal(error),
        }
    }

    fn check_sharing(&self) -> Verdict {
        let (services, replicas) = (&self.after.services, &self.after.replicas);
        // The deploy warns that a folder that is no volume does not keep its readers on its node.
        let source = |service: &str| {
            let mount = services.get(service)?.spec.volumes.first()?;
            (mount.kind().has_volume()).then_some(&mount.source)
        };
        for writer in replicas.iter().filter(|one| one.data.is_some()) {
            let readers = replicas.iter().filter(|one| one.shared.is_some());
            for reader in
                readers.filter(|_| source(APP).is_some() && source(APP) == source(&writer.service))
            {
                require(
                    "services that share data see the same files",
                    reader.shared == writer.data || !self.after.lagging.is_empty(),
                    (reader, writer),
                )?;
            }
        }
        Ok(())
    }

    /// Only a file may widen a list, and only the user's consent removes one.
    fn check_rules_for_calls(&self) -> Verdict {
        let is_of_file = matches!(self.step, Step::Deploy(..) | Step::RollBackProject);
        let lengths = |known: &KnownService| {
            let traffic = &known.spec.traffic;
            let callers = traffic.callers.as_ref().map(Vec::len);
            [callers, traffic.egress.as_ref().map(Vec::len)]
        };
        for (name, known) in &self.before.services {
            let now = self.after.services.get(name).map(lengths);
            for (before, after) in lengths(known).into_iter().zip(now.into_iter().flatten()) {
                let holds = match (before, after) {
                    (None, _) => true,
                    (Some(_), None) => self.accepted.contains(&"open-route"),
                    (Some(before), Some(after)) => after <= before || is_of_file,
                };
                require("rules do not widen unasked", holds, (name, before, after))?;
            }
        }
        let database = self.after.services.get(self.file.database);
        let wanted = self
            .file
            .rules
            .map(|level| [[None, Some(1), Some(0)][level]; 2]);
        let is_deployed = matches!(self.step, Step::Deploy(..)) && self.said.is_ok();
        let found = database.map(lengths);
        let is_right = !is_deployed || wanted.is_none() || found == wanted;
        require("a deploy sets the rules of its file", is_right, found)
    }

    fn check_success(&self, notes: &str) -> Verdict {
        let Self {
            step,
            before,
            after,
            file,
            ..
        } = *self;
        let ends = before.has_backup()
            && !after.has_backup()
            && after.databases().any(|known| known.running);
        require(
            "backups end only with consent",
            !ends
                || self.accepted.contains(&"fewer-copies")
                || matches!(step, Step::Service(Act::Remove, _)),
            notes,
        )?;
        match step {
            Step::Deploy(..) if self.is_whole => {
                for name in [file.database, APP] {
                    let versions = Vec::from_iter(
                        after.programs(name).into_iter().map(|(version, _)| version),
                    );
                    let is_idle = name == APP
                        && (file.kind == Kind::Scheduled || notes.contains("stays stopped"));
                    require(
                        "success means that it runs",
                        is_idle || versions == [file.version.to_string()],
                        (name, &versions),
                    )?;
                }
                let has_all = (!file.has_backup || after.has_backup())
                    && after.has_login() == Some(file.has_login);
                require("the labels take effect", has_all || !file.is_stack(), file)
            }
            Step::Objects(_) if self.is_whole => {
                let is_same = |name: &String| before.programs(name) == after.programs(name);
                require(
                    "single objects leave the workloads as they are",
                    before.services.keys().eq(after.services.keys())
                        && before.services.keys().all(is_same),
                    before.differences(after),
                )?;
                let app = after.services.get(APP);
                require(
                    "single objects take effect in any order, or say that they do not",
                    app.is_none_or(|app| app.spec.traffic.http.len() == 1)
                        || notes.contains("selects no"),
                    notes,
                )
            }
            Step::Down => require(
                "down leaves nothing but data",
                after.services.is_empty() && after.items.is_empty(),
                &after.items,
            ),
            _ => Ok(()),
        }
    }

    fn check_refusal(&self, error: &str) -> Verdict {
        let Self {
            step,
            before,
            after,
            file,
            ..
        } = *self;
        let is_harmless = match step {
            Step::Deploy(Edit::SecondWriter, _)
            | Step::Deploy(_, Front::Stack { prune: false }) => false,
            Step::Deploy(..) => !error.contains("accept"),
            Step::Service(Act::Stop | Act::DockerLabel, name) => {
                before.services.contains_key(name)
                    && (name != APP || !matches!(file.kind, Kind::Process | Kind::Scheduled))
            }
            Step::Save => !before.programs(file.database).is_empty(),
            Step::Down | Step::RemoveStack | Step::Drain(_) => true,
            _ => false,
        };
        require(
            "a harmless command works",
            !is_harmless || !self.is_whole,
            error,
        )?;
        // A command of several requests keeps what the earlier ones have changed.
        let changes = match error.split_once(stack::CHANGED) {
            Some((_, of_request)) => Vec::from_iter(of_request.lines().map(str::to_owned)),
            None => before.differences(after),
        };
        require("a refusal changes nothing", changes.is_empty(), changes)
    }
}
