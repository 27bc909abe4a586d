//! Recovers a lost cluster into a new one: secrets, configs, volume data, then the services.
//!
//! What exists in the cluster stays, so a second run completes the first.

mod present;
mod source;
mod volumes;

use super::images;
use dunlin_api::ChangeResponse;
use dunlin_base::{Answer, Failure};
use dunlin_core::data::backups::{Stored, records::Records};
use dunlin_state::desired::NewItem;
use dunlin_state::model::{GitRecord, ItemKind, RiskKind, UnfinishedRecovery, alert_text};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

use dunlin_api::{ErrorBody, RecoverOrder, Recovered, SavedService, SavedState};
use dunlin_base::Caller;
use dunlin_base::clock::wall_millis;
use dunlin_core::data::backups::finished::FinishedJobs;
use dunlin_core::data::backups::holds::HeldSites;
use dunlin_core::data::backups::recovery::{Lost, Recovery};
use dunlin_state::desired::{Command, Desired, Setting, TrustCommand};
use dunlin_state::model::{ImageRef, Mode, ServiceKey, Slot, SlotId, VolumeId, VolumeKind};

use tokio::io::AsyncWrite;
use tokio::task::spawn_blocking;

use super::catalog::active_lines;
use super::state::Document;
use super::{Listing, note, patiently, unknown};
use crate::Data;
use crate::saved_state::{adapt, deploy, differences, items, propose, restore_images};
use crate::targets::addresses;
use crate::volume::{failed, unanswered};

/// Adds a floating address, if no other device has it.
pub trait Addresses: Sync {
    fn add<'a>(
        &'a self,
        caller: &'a Caller,
        address: IpAddr,
    ) -> BoxFuture<'a, Answer<ChangeResponse>>;
}

struct Run<'a> {
    listing: &'a Listing,
    server: &'a Data,
    caller: &'a Caller,
    finished: FinishedJobs,
    held: HeldSites,
    is_dry: bool,
    report: Recovered,
    /// The volumes that are not restored, each with the reason.
    lacks: BTreeMap<VolumeId, String>,
    /// The volumes of sites that no target has. Their services run at the other sites.
    unsaved: BTreeSet<VolumeId>,
    /// The anonymous volumes that held data.
    anonymous: BTreeSet<VolumeId>,
    /// The settings that a dry run would have written.
    assumed: Vec<Setting>,
    until: Option<u64>,
}

pub(super) async fn recover(
    server: &Data,
    order: &RecoverOrder,
    (caller, floating): (&Caller, &dyn Addresses),
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Recovered, ErrorBody> {
    let known = server.engine.ask(|engine| {
        (
            engine.desired().clone(),
            active_lines(engine),
            addresses(engine),
        )
    });
    let (desired, here, targets) = known.await.map_err(unanswered)?;
    if let Some(name) = order
        .target
        .as_ref()
        .filter(|name| !targets.contains_key(*name))
    {
        return Err(unknown(name));
    }
    let listing = patiently(to, Listing::read(server, None)).await?;
    if let Some(fault) = listing.faults.first() {
        let text = format!("a target that cannot be read may have newer backups: {fault}");
        return Err(failed(&text)
            .with_hint("try again, or go on without it after `dunlin backup target rm`"));
    }
    let (own, mut report) = (server.info.cluster.to_string(), Recovered::default());
    let mut recovery = Recovery {
        own: &own,
        until: order.at,
        now: wall_millis(),
    };
    let (state, document) = patiently(
        to,
        source::find(server, &listing, order, &mut recovery, &mut report),
    )
    .await?;
    note(to, source::describe(&state, &own)).await;
    report.lacking.extend(listing.skipped.iter().cloned());

    let active = document.volumes.iter().flat_map(BTreeMap::keys);
    let anonymous = active.filter(|volume| volume.kind() == VolumeKind::Anonymous);
    let anonymous: BTreeSet<VolumeId> = anonymous.cloned().collect();
    let services = document.state.services.iter();
    let needed = services.flat_map(|saved| all_needed_by(saved, &anonymous));
    let needed = needed.collect();
    let lost = Lost {
        state: &state,
        active: document.volumes.as_ref(),
        needed: &needed,
    };
    let plan = recovery.plan(&listing.catalog, &lost, &here);
    let lacks = plan.lacks.iter();
    let lacks = lacks.map(|(volume, lack)| (volume.clone(), lack.to_string()));
    let mut run = Run {
        listing: &listing,
        server,
        caller: &caller.accepting(&order.accept, false).going_back(),
        finished: document.finished.clone(),
        held: document.held.clone(),
        is_dry: order.dry_run,
        report,
        lacks: lacks.collect(),
        unsaved: volumes::unsaved(&document, &plan, &here),
        anonymous,
        assumed: Vec::new(),
        until: recovery.until,
    };
    run.check_targets(&document, &targets, &here.into_keys().collect());
    run.perform(document, &plan.sets, (&desired, floating), to)
        .await?;
    Ok(run.report)
}

/// The volumes without which a service must not start, given the anonymous volumes that held data.
fn all_needed_by(saved: &SavedService, anonymous: &BTreeSet<VolumeId>) -> BTreeSet<VolumeId> {
    let mut needed = needed_by(saved);
    let own = anonymous.iter().filter(|volume| owns(saved, volume));
    needed.extend(own.cloned());
    needed
}

/// Whether the volume is an anonymous one of the service's replicas.
fn owns(saved: &SavedService, volume: &VolumeId) -> bool {
    volume.kind() == VolumeKind::Anonymous
        && volume.namespace() == saved.service.namespace()
        && (volume.replica()).is_some_and(|(name, slot)| {
            name == saved.service.name() && slot < saved.replicas.max(1)
        })
}

/// The volumes of its specification without which a service must not start.
fn needed_by(saved: &SavedService) -> BTreeSet<VolumeId> {
    let slots = (0..saved.replicas.max(1)).filter(|_| {
        saved.spec.mode == Mode::Replicated
            && !saved.spec.policy.is_preview
            && saved.spec.policy.per.is_none()
    });
    let slots = slots.map(|index| SlotId {
        service: saved.service.clone(),
        slot: Slot::Replica(index),
    });
    slots
        .flat_map(|slot| {
            saved
                .spec
                .volumes
                .iter()
                .filter_map(move |mount| mount.pinning(&slot))
        })
        .collect()
}

/// Whether the volume has the data of one site, or of each node, for this service.
fn is_one_of_many(SavedService { service, spec, .. }: &SavedService, volume: &VolumeId) -> bool {
    let user = ServiceKey::new(volume.namespace(), service.name());
    (spec.policy.per.is_some() || spec.mode == Mode::Global)
        && user.is_ok_and(|user| {
            user.template() == *service && volume.is_used_by(&user, &spec.volumes)
        })
}

impl Run<'_> {
    async fn perform(
        &mut self,
        document: Document,
        sets: &[Vec<&Stored>],
        (desired, floating): (&Desired, &dyn Addresses),
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), ErrorBody> {
        let commands = self.missing_items(desired, &document.state).await?;
        self.report.items = commands.len();
        patiently(
            to,
            self.record(&["it is still running, or was interrupted".to_owned()]),
        )
        .await?;
        patiently(to, self.restore_records(document.records.clone(), floating)).await?;
        // A repository must not deploy its project before the data is back.
        let (of_git, commands): (Vec<_>, _) = commands.into_iter().partition(|command| matches!(command, Command::PutItem { item, .. } if GitRecord::of(item).is_some()));
        patiently(to, self.propose(commands)).await?;
        if let Some(records) = document.records {
            let leftovers = self
                .server
                .engine
                .ask(move |engine| records.restore_leftovers(engine.desired()));
            patiently(to, self.propose(leftovers.await.map_err(unanswered)?)).await?;
        }
        self.restore_volumes(sets, &document.state.services, to)
            .await?;
        patiently(to, self.finish(document.state, desired)).await?;
        patiently(to, self.propose(of_git)).await?;
        patiently(to, self.record(&self.report.lacking)).await?;
        // The record of awaited volumes shows these, and ends by itself when their devices join.
        self.report.lacking.extend(self.describe_unsaved());
        Ok(())
    }

    /// The cluster's own items open doors, such as the panel. They are named, and stay away once a person has removed them here.
    async fn missing_items(
        &mut self,
        desired: &Desired,
        state: &SavedState,
    ) -> Result<Vec<Command>, ErrorBody> {
        let mut commands = items(&self.server.vault, desired, state)?;
        let removed = self
            .server
            .engine
            .ask(|engine| engine.removed().items)
            .await
            .map_err(unanswered)?;
        let mut subjects = BTreeSet::new();
        commands.retain(|command| {
            let Command::PutItem { item, .. } = command else {
                return true;
            };
            let Some(subject) = item.namespace().strip_prefix("dunlin-") else {
                return true;
            };
            let returns = removed.iter().all(|gone| gone.item != *item);
            subjects.extend(returns.then(|| format!("the settings of {subject}")));
            returns
        });
        self.report.settings.extend(subjects);
        Ok(commands)
    }

    /// Keeps what lacks in the cluster, where `status` and alerts show it.
    async fn record(&self, lacking: &[String]) -> Result<(), ErrorBody> {
        let (kind, item) = (ItemKind::Config, UnfinishedRecovery::key());
        let record = UnfinishedRecovery {
            stopped: self.report.stopped.iter().take(100).cloned().collect(),
            lacking: lacking
                .iter()
                .take(5)
                .map(|text| alert_text(text))
                .collect(),
        };
        let new = NewItem {
            stored: serde_json::to_vec(&record)
                .map_err(|error| failed(&error))?
                .into(),
            boxes: BTreeMap::new(),
            labels: None,
            existing: None,
        };
        self.propose(vec![match lacking.is_empty() {
            true => Command::RemoveItem { kind, item },
            false => Command::PutItem { kind, item, new },
        }])
        .await
    }

    async fn restore_records(
        &mut self,
        records: Option<Records>,
        floating: &dyn Addresses,
    ) -> Result<(), ErrorBody> {
        let Some(records) = records else {
            self.report.notes.push("the saved state brings back no users, tokens, roles, labels of nodes or floating addresses; add them again".to_owned());
            return Ok(());
        };
        let plan = self.server.engine.ask(move |engine| {
            records.restore(
                engine.desired(),
                &engine
                    .reachable()
                    .map(|node| (node.report.name.clone(), node.node))
                    .collect(),
                wall_millis(),
            )
        });
        let plan = plan.await.map_err(unanswered)?;
        self.report.notes.extend(plan.left_out);
        for command in plan.commands.iter().filter(|_| self.is_dry) {
            if let Command::Trust(TrustCommand::Set(setting)) = command {
                self.assumed.push(setting.clone());
            }
        }
        match self.propose(plan.commands).await {
            Ok(()) => self.report.settings.extend(plan.restored),
            Err(body) => self.report.lacking.push(format!(
                "users, tokens and settings are not restored: {}",
                body.message
            )),
        }
        for address in plan.addresses {
            if !self.is_dry
                && let Err(Failure(body)) = floating.add(self.caller, address).await
            {
                self.report.lacking.push(format!(
                    "the floating address {address} is not restored: {}",
                    body.message
                ));
            } else {
                self.report
                    .settings
                    .push(format!("the floating address {address}"));
            }
        }
        Ok(())
    }

    async fn restore_built(&self, saved: &SavedService) -> Vec<String> {
        let mut lacking = Vec::new();
        for (id, used) in images::built(std::slice::from_ref(saved), &self.held) {
            if let Err(body) = Box::pin(images::restore(
                self.server,
                self.listing,
                (&id, &used),
                self.is_dry,
            ))
            .await
            {
                lacking.push(format!(
                    "no registry has the image {} of {} ({}); deploy its project again",
                    ImageRef::shown(&used.0),
                    saved.service,
                    body.message
                ));
            }
        }
        lacking
    }

    async fn finish(&mut self, state: SavedState, desired: &Desired) -> Result<(), ErrorBody> {
        self.deploy(state.services, desired).await?;
        let images = state.images.filter(|_| !self.is_dry);
        let note = restore_images(&self.server.engine, images, self.caller).await?;
        self.report.notes.extend(note);
        Ok(())
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<(), ErrorBody> {
        match self.is_dry {
            true => Ok(()),
            false => propose(&self.server.engine, commands, self.caller).await,
        }
    }

    /// A removed service of the same name, as from a hasty deploy, leaves its data behind. That gets only a warning.
    async fn propose_anyway(&mut self, commands: Vec<Command>) -> Result<(), ErrorBody> {
        if let Err(ErrorBody { message, .. }) = self.propose(commands.clone()).await {
            let caller = self.caller.accepting(RiskKind::OtherData.name(), false);
            propose(&self.server.engine, commands, &caller).await?;
            let note = format!("{message}; the recovery has made it anyway");
            self.report.notes.push(note);
        }
        Ok(())
    }

    fn commands(&mut self, saved: SavedService) -> Vec<Command> {
        let mut commands = Vec::from(deploy(saved));
        if let Command::Deploy { service, spec, .. } = &commands[0]
            && self.finished.has(service)
        {
            let restored = self
                .report
                .volumes
                .iter()
                .map(|one| (&one.volume, one.backup.at));
            let all = restored.chain(self.lacks.keys().map(|volume| (volume, 0)));
            let own = all.filter(|(volume, _)| volume.namespace() == service.namespace());
            let oldest = own.map(|(_, at)| at).min().unwrap_or(u64::MAX);
            match self.finished.record(service, spec, oldest) {
                Some(record) => commands.push(record),
                None => self.report.notes.push(format!(
                    "the job {service} runs again, because the restored data is older than its run"
                )),
            }
        }
        commands
    }

    async fn deploy(
        &mut self,
        services: Vec<SavedService>,
        desired: &Desired,
    ) -> Result<(), ErrorBody> {
        let (mut changes, mut holds) = (Vec::new(), Vec::new());
        for mut saved in services {
            let service = saved.service.clone();
            let needed = all_needed_by(&saved, &self.anonymous);
            let known = desired.services.get(&service);
            if let Some(known) = known
                && (!present::compare(&saved, known, &mut self.report) || known.running)
            {
                continue;
            }
            let restored = self
                .report
                .volumes
                .iter()
                .filter(|restored| needed.contains(&restored.volume));
            let moments: BTreeSet<_> = restored.map(|restored| restored.backup.at).collect();
            if moments.len() > 1 && saved.replicas <= 1 {
                self.report.notes.push(format!(
                    "the volumes of {service} were saved at different moments"
                ));
            }
            let absent = [
                absent(self.server, &saved).await,
                self.restore_built(&saved).await,
            ]
            .concat();
            let is_needed = |volume| needed.contains(volume) || is_one_of_many(&saved, volume);
            if saved.running && (!absent.is_empty() || self.lacks.keys().any(is_needed)) {
                saved.running = false;
                self.report.stopped.push(service.clone());
            }
            self.report.lacking.extend(absent);
            let held = self.held.commands(&service, desired);
            if !held.is_empty() {
                // A site can be held only once its template exists, and must not start before.
                let running = std::mem::take(&mut saved.running);
                holds.push((service.clone(), held, running));
            }
            if known.is_none() {
                self.report.notes.extend(differences(&saved));
                self.report
                    .notes
                    .extend(adapt(&self.server.engine, &mut saved).await?);
                changes.push((service, self.commands(saved)));
            } else if saved.running && moments.is_empty() {
                self.report.notes.push(format!(
                    "{service} is here but stopped: `dunlin start {service}` starts it"
                ));
            } else if saved.running {
                changes.push((
                    service.clone(),
                    vec![Command::SetRunning {
                        service,
                        running: true,
                    }],
                ));
            }
        }
        self.write(changes).await;
        for (service, commands, running) in holds {
            self.hold(service, commands, running).await;
        }
        Ok(())
    }

    async fn hold(&mut self, service: ServiceKey, commands: Vec<Command>, running: bool) {
        let sites = commands.iter().filter_map(Command::service);
        let names = Vec::from_iter(sites.map(|site| format!("the hold of {site}")));
        let written = async {
            // Each hold has a whole specification.
            for command in commands {
                self.propose(vec![command]).await?;
            }
            let service = service.clone();
            self.propose(vec![Command::SetRunning { service, running }])
                .await
        };
        match written.await {
            Ok(()) => self.report.settings.extend(names),
            Err(body) => {
                self.report.lacking.push(format!(
                    "the held sites of {service} are not restored: {}",
                    body.message
                ));
                self.report.stopped.push(service);
            }
        }
    }

    async fn write(&mut self, changes: Vec<(ServiceKey, Vec<Command>)>) {
        let all = changes
            .iter()
            .flat_map(|(_, commands)| commands.clone())
            .collect();
        let is_done = self.propose(all).await.is_ok();
        for (service, commands) in changes {
            // One refused service must not keep the others away.
            if !is_done && let Err(body) = self.propose_anyway(commands).await {
                self.report.stopped.retain(|stopped| *stopped != service);
                let accept = body
                    .risks()
                    .map(|all| format!("; `--accept {all}` deploys it"));
                let accept = accept.unwrap_or_default();
                self.report.lacking.push(format!(
                    "service {service} is not deployed: {}{accept}",
                    body.message
                ));
            } else {
                self.report.services.push(service);
            }
        }
    }
}

/// Describes what a service needs, no backup has, and this host lacks.
async fn absent(server: &Data, saved: &SavedService) -> Vec<String> {
    let service = &saved.service;
    let mut paths: Vec<_> = saved
        .spec
        .host_files()
        .map(|mount| PathBuf::from(&mount.source))
        .collect();
    let empty = spawn_blocking(move || {
        paths.retain(|path| {
            !path.exists()
                || path
                    .read_dir()
                    .is_ok_and(|mut files| files.next().is_none())
        });
        paths
    });
    let describe = |path: &PathBuf| {
        format!(
            "{service} mounts {}, which is missing or empty on {}; no backup has these files, so copy them there",
            path.display(),
            server.name
        )
    };
    empty
        .await
        .unwrap_or_default()
        .iter()
        .map(describe)
        .collect()
}
