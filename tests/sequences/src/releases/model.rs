//! What each step must do to a project. The model shares no code with Dunlin.

use std::collections::BTreeMap;

use super::release::{
    Consent, DB, MIGRATE, Release, Service, TOOLS, WEB, consent, is_healthy, with_passwords,
};
use super::repository::{FailureAction, Input, Inputs, Repository};
use super::steps::{Deploy, Naming, Step};

/// The rows of an archive that the user restores.
pub(super) const RESTORED: &str = "restored";

/// The rows of each volume.
pub(super) type Data = BTreeMap<String, String>;

/// An operation, and the state that its rollback must restore.
#[derive(Debug, Clone)]
pub(super) enum Operation {
    Deploy {
        before: Release,
        recorded: Option<Inputs>,
        has_failed: bool,
    },
    Removal {
        services: Release,
        data: Data,
        recorded: Option<Inputs>,
    },
    Restore {
        data: Data,
    },
}

pub(super) struct Expected {
    pub(super) rule: &'static str,
    pub(super) consent: Consent,
    /// What a refusal must name.
    pub(super) names: Vec<&'static str>,
    /// The project ends as one of these.
    pub(super) results: Vec<Release>,
    pub(super) fails: bool,
}

pub(super) struct Model {
    pub(super) repository: Repository,
    pub(super) running: Release,
    /// The last release in which nothing crashed, also if it has been removed since.
    pub(super) proven: Release,
    pub(super) data: Data,
    /// What the running release was deployed with; `None` where a user could not say.
    pub(super) recorded: Option<Inputs>,
    /// The operations that rollbacks must undo, as far back as a user could say.
    pub(super) history: Vec<Operation>,
    /// How the last deploy got its files, unless another operation has followed.
    deployed: Option<Naming>,
    /// Each service as it was when it was removed.
    removed: Vec<(String, Service)>,
}

impl Operation {
    fn has_failed(&self) -> bool {
        matches!(self, Self::Deploy { has_failed, .. } if *has_failed)
    }
}

impl Expected {
    fn new(rule: &'static str, result: Release) -> Self {
        Self {
            rule,
            consent: Consent::Needless,
            names: Vec::new(),
            results: vec![result],
            fails: false,
        }
    }
}

impl Model {
    pub(super) fn new(repository: Repository) -> Self {
        Self {
            repository,
            running: Release::new(),
            proven: Release::new(),
            data: Data::new(),
            recorded: Some(Inputs::new()),
            history: Vec::new(),
            deployed: None,
            removed: Vec::new(),
        }
    }

    pub(super) fn volume(&self) -> Option<&String> {
        self.running.get(DB)?.volume.as_ref()
    }

    /// The service before the last operation, if that has changed or removed it.
    pub(super) fn earlier(&self, name: &str) -> Option<&Service> {
        match self.history.last()? {
            // A second rollback of a service undoes the first.
            Operation::Deploy { before, .. } if self.deployed.is_some() => {
                let now = self.running.get(name)?;
                before.get(name).filter(|earlier| *earlier != now)
            }
            Operation::Removal { services, .. } if !self.running.is_empty() => services.get(name),
            _ => None,
        }
    }

    pub(super) fn expect(&self, step: &Step) -> Expected {
        const REMOVAL: &str = "a removal takes what it names";
        let mut result = self.running.clone();
        match step {
            Step::Deploy(deploy) => self.expect_deploy(deploy),
            Step::Remove(names) => {
                result.retain(|name, _| !names.contains(&name.as_str()));
                Expected::new(REMOVAL, result)
            }
            Step::Down { .. } => Expected::new(REMOVAL, Release::new()),
            Step::Restore | Step::Copy => Expected::new("a restore changes no service", result),
            Step::RollBackService(name) => {
                let earlier = self.earlier(name).cloned();
                result.extend(earlier.map(|earlier| ((*name).to_owned(), earlier)));
                self.expect_rollback(result)
            }
            Step::RollBack => {
                match self.history.last() {
                    Some(Operation::Deploy { before, .. }) => result.clone_from(before),
                    Some(Operation::Removal { services, .. }) => result.extend(services.clone()),
                    _ => {}
                }
                self.expect_rollback(result)
            }
        }
    }

    fn inputs(&self, naming: Naming) -> Inputs {
        let mut inputs = match naming {
            Naming::Found | Naming::All | Naming::Omits(_) => Input::ALL.into(),
            _ => self.recorded.clone().unwrap_or_default(),
        };
        if let Naming::Omits(input) | Naming::Lacks(input) = naming {
            inputs.remove(&input);
        }
        inputs
    }

    fn expect_deploy(&self, deploy: &Deploy) -> Expected {
        let repository = self.repository.edited(deploy.edit, deploy.crashing);
        let inputs = self.inputs(deploy.naming);
        let has_variables = inputs.contains(&Input::EnvFile) || deploy.naming == Naming::Shell;
        let mut wanted = repository.release(&inputs, has_variables);
        let mut needs = consent(&self.running, &wanted);
        // After a failure or a removal, the data may belong to the last release that worked.
        let is_between = self.running.is_empty() || !is_healthy(&self.running);
        if is_between && needs != consent(&self.proven, &wanted) {
            needs = Consent::Open;
        }
        // A service that returns may be compared with what it was.
        for (name, earlier) in &self.removed {
            if let Some(next) = wanted
                .get(name)
                .filter(|_| !self.running.contains_key(name))
            {
                needs = needs.max(Consent::Open.when(earlier.widens_to(next)));
            }
        }
        let mut names = Vec::new();
        for input in Input::ALL.into_iter().filter(|one| !inputs.contains(one)) {
            let of_input = self.consent_to_drop(input, deploy.naming);
            names.extend((of_input == Consent::Needed).then(|| repository.name_of(input)));
            needs = needs.max(of_input);
        }
        let lacks_variable = deploy.naming == Naming::Shell && !repository.sets_all_variables();
        // A service whose profile is off is no orphan.
        if let Some(tools) = self.running.get(TOOLS) {
            wanted.entry(TOOLS.to_owned()).or_insert(tools.clone());
        }
        let expected = Expected {
            consent: needs.max(Consent::Open.when(lacks_variable)),
            names,
            ..Expected::new("a change is made as the user meant it", wanted.clone())
        };
        match deploy.crashing {
            Some(failed) => Expected {
                rule: "a release fails as one",
                results: self.after_failure(failed, &wanted),
                fails: true,
                ..expected
            },
            None => expected,
        }
    }

    fn consent_to_drop(&self, input: Input, naming: Naming) -> Consent {
        let Some(recorded) = &self.recorded else {
            return Consent::Open;
        };
        let password = self.running.get(DB).and_then(|db| db.password.as_deref());
        let needs = match input {
            Input::Profile if !self.running.contains_key(TOOLS) => Consent::Open,
            // The missing file may have set nothing.
            Input::EnvFile if naming == Naming::Lacks(input) && password == Some("") => {
                Consent::Open
            }
            _ => Consent::Needed,
        };
        needs.when(recorded.contains(&input))
    }

    fn after_failure(&self, failed: &str, wanted: &Release) -> Vec<Release> {
        let actions = &self.repository.actions;
        // The earlier version could not reach the database any more.
        let has_new_password = |name: &str| {
            let before = self.running.get(name);
            before.is_some_and(|before| before.password != wanted[name].password)
        };
        let goes_back = match actions.get(failed) {
            Some(action) => *action == FailureAction::Rollback,
            None => failed != DB && !wanted.contains_key(MIGRATE) && !has_new_password(failed),
        };
        if !goes_back {
            return vec![wanted.clone()];
        }
        let mut result = wanted.clone();
        for (name, service) in &mut result {
            let stays = [DB, MIGRATE].contains(&name.as_str())
                || actions.get(name.as_str()) == Some(&FailureAction::Pause)
                || has_new_password(name);
            if let Some(before) = self.running.get(name).filter(|_| name == failed || !stays) {
                service.clone_from(before);
            }
        }
        // Orphans stay, unless the failure has come after their removal.
        let mut with_orphans = self.running.clone();
        with_orphans.extend(result.clone());
        vec![with_orphans, result]
    }

    fn expect_rollback(&self, result: Release) -> Expected {
        let last = self.history.last();
        let has_failed = last.is_some_and(Operation::has_failed);
        let kept = with_passwords(&result, &self.running);
        let widens = self.running.iter().any(|(name, now)| {
            let next = result.get(name);
            next.is_some_and(|next| now.widens_to(next))
        });
        let mut expected = Expected::new("a rollback restores what the operation took", result);
        expected.consent = consent(&self.running, &expected.results[0]).min(Consent::Open);
        if matches!(last, Some(Operation::Restore { .. })) {
            expected.consent = Consent::Needed;
            expected.names.push("--data");
        } else if has_failed {
            // The failed release may never have worked with its password.
            expected.results.push(kept);
        } else if kept != expected.results[0] {
            expected.consent = Consent::Needed;
            expected.names.push("--keep-passwords");
        } else if widens {
            expected.consent = Consent::Needed;
        }
        expected
    }

    /// Notes a step that has taken effect, and has left `result`.
    pub(super) fn record(&mut self, step: &Step, result: Release) {
        let deployed = self.deployed.take();
        match step {
            Step::Deploy(deploy) => self.record_deploy(deploy, &result, deployed),
            Step::Remove(_) | Step::Down { .. } => {
                let mut services = self.running.clone();
                services.retain(|name, _| !result.contains_key(name));
                let takes_data = *step == Step::Down { volumes: true };
                self.history.push(Operation::Removal {
                    services,
                    data: self.data.extract_if(.., |_, _| takes_data).collect(),
                    recorded: self.recorded.clone(),
                });
                self.recorded.take_if(|_| result.is_empty());
            }
            Step::Restore | Step::Copy => {
                let volume = self.volume().cloned().unwrap_or_default();
                let rows = self.data.insert(volume.clone(), RESTORED.to_owned());
                let data = Data::from([(volume, rows.unwrap_or_default())]);
                self.history.push(Operation::Restore { data });
            }
            Step::RollBack => self.record_rollback(),
            Step::RollBackService(_) => {
                if let Some(Operation::Deploy { recorded, .. }) = self.history.last() {
                    self.recorded
                        .take_if(|now| Some(&*now) != recorded.as_ref());
                }
                self.history.clear();
            }
        }
        if is_healthy(&result) && !result.is_empty() {
            self.proven.clone_from(&result);
        }
        let gone = self
            .running
            .extract_if(.., |name, _| !result.contains_key(name));
        self.removed.extend(gone);
        self.running = result;
    }

    fn record_deploy(&mut self, deploy: &Deploy, result: &Release, last: Option<Naming>) {
        let edited = self.repository.edited(deploy.edit, deploy.crashing);
        let has_same_files = edited == self.repository
            && last.is_some_and(|last| {
                last == deploy.naming
                    || (deploy.naming == Naming::Recorded && last != Naming::Shell)
            });
        self.repository = edited;
        let has_failed = deploy.crashing.is_some();
        let inputs = self.inputs(deploy.naming);
        let keeps_inputs = self.recorded.as_ref() == Some(&inputs);
        let is_unchanged = *result == self.running && !has_failed;
        // A user could take other files with the same effect for an operation, or for none.
        if is_unchanged && !(keeps_inputs && has_same_files) {
            self.history.clear();
        }
        if self.history.last().is_some_and(Operation::has_failed) {
            self.history.clear();
        }
        if self.running.is_empty() {
            self.history.clear();
        } else if !is_unchanged {
            self.history.push(Operation::Deploy {
                before: self.serving(result),
                recorded: self.recorded.clone(),
                has_failed,
            });
        }
        // A file with a default name that is not recorded may still be found.
        let is_unclear = (self.repository.has_default_names && inputs != Input::ALL.into())
            || (has_failed && !keeps_inputs)
            || (deploy.naming == Naming::Lacks(Input::EnvFile) && !keeps_inputs)
            || (deploy.naming == Naming::Shell && !self.repository.sets_all_variables());
        self.recorded = (!is_unclear).then_some(inputs);
        self.deployed = Some(deploy.naming);
    }

    /// The running release, but with the last working version of each service whose update has never worked.
    /// A service that has only waited works once the `next` release lets it start.
    fn serving(&self, next: &Release) -> Release {
        let failed = self.running.get(MIGRATE).filter(|job| job.crashes);
        let mut release = self.running.clone();
        for (name, service) in &mut release {
            // The user may have rolled it back.
            let needs_failed = failed.is_some_and(|job| job.version == service.version);
            let waits = name == WEB && needs_failed && next.get(name) != Some(service);
            if let Some(working) = self.proven.get(name).filter(|_| service.crashes || waits) {
                service.clone_from(working);
            }
        }
        release
    }

    fn record_rollback(&mut self) {
        match self.history.pop() {
            Some(Operation::Deploy {
                recorded,
                has_failed,
                ..
            }) => {
                self.recorded = recorded;
                if has_failed {
                    self.history.clear();
                }
            }
            Some(Operation::Removal { data, recorded, .. }) => {
                self.data.extend(data);
                self.recorded = recorded;
            }
            Some(Operation::Restore { data }) => self.data.extend(data),
            None => {}
        }
    }
}
