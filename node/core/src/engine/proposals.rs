//! Checks and completes a user's commands with what only the engine knows, before they are written.

use dunlin_gossip::replication;
use dunlin_state::desired::{Command, MAX_COMMANDS, RolloutChange, Service};
use dunlin_state::model::ServiceKey;

use super::Engine;
use crate::cluster::voters;
use crate::io::Effect;
use crate::services::lasting;

impl Engine {
    pub(super) fn propose(
        &mut self,
        id: replication::ProposalId,
        commands: Vec<Command>,
        author: String,
        out: &mut Vec<Effect>,
    ) {
        let bounds = self.replication.document().bounds();
        let beyond = bounds.and_then(|own| {
            own.check_effects(self.desired(), &commands, self.me().node)
                .err()
        });
        if let Some(refusal) = beyond.or_else(|| {
            commands
                .iter()
                .find_map(|command| self.check_stage(command))
        }) {
            return out.push(Effect::Proposed {
                id,
                result: Err(refusal),
            });
        }
        let commands = self.with_proofs(commands);
        self.replication_input(
            replication::Input::Propose {
                id,
                commands,
                author,
            },
            out,
        );
    }

    /// Precedes each deploy with a record that the replaced revision has proven itself, if it has. Only claims show
    /// that.
    pub(crate) fn with_proofs(&self, commands: Vec<Command>) -> Vec<Command> {
        let ends = commands.iter().filter_map(|one| self.finish_before(one));
        let mut all = Vec::from_iter(ends.take(MAX_COMMANDS.saturating_sub(commands.len())));
        for mut command in commands {
            lasting::fill(&mut command, self.desired());
            voters::fill(&mut command, self.cluster(), self.desired());
            if let Command::Deploy {
                service,
                spec,
                replicas: replicas @ None,
            } = &mut command
                && spec.autoscale.is_none()
                && let Some(known) = self.controller.desired().services.get(service)
                && known.spec.autoscale.is_some()
            {
                // A service that stops autoscaling keeps its current size.
                *replicas = Some(known.replicas);
            }
            if let Command::Deploy { service, .. }
            | Command::SetRunning {
                service,
                running: true,
            }
            | Command::Rollout {
                service,
                change: RolloutChange::Resume,
                ..
            } = &command
            {
                // Only the sites where a job or hook has failed run it again.
                let failed = self
                    .desired()
                    .failed_instances(service)
                    .take(MAX_COMMANDS / 4);
                all.extend(failed.map(|key| Command::RestartInstance {
                    service: key.clone(),
                }));
            }
            if let Command::Deploy { service, .. } = &command
                && self.is_proven(service)
            {
                let service = service.clone();
                all.push(Command::Proven { service });
            }
            all.push(command);
        }
        all
    }

    /// A revision for which a deploy has ended with success is proven, even if an old replica has yet to give up its claim.
    fn is_proven(&self, key: &ServiceKey) -> bool {
        let has_converged = |service: &Service| {
            let found = self.comparer(|other| other == key).compare(key, service);
            found.gaps.is_empty() && found.is_proven && found.wanted > 0
        };
        let service = self.desired().services.get(key);
        self.controller.is_proven(key)
            || service.is_some_and(|service| {
                service.is_updating() && !service.is_template() && has_converged(service)
            })
    }

    /// A complete rollout is recorded a few seconds late, and a stop in that time removes the claims that prove it. A
    /// later rollback would then skip a revision that has worked.
    fn finish_before(&self, command: &Command) -> Option<Command> {
        if let Command::Release { service } = command {
            return self.finish_at_sites(service.template());
        }
        let (Command::SetRunning {
            service,
            running: false,
        }
        | Command::Scale {
            service,
            replicas: 0,
        }) = command
        else {
            return None;
        };
        let known = self
            .desired()
            .services
            .get(service)
            .filter(|_| !service.is_instance())?;
        let outcome =
            crate::services::rollout::Rollout::of(service, known, self.cluster()).outcome();
        matches!(outcome, Some(RolloutChange::Finish)).then(|| Command::Rollout {
            service: service.clone(),
            revision: Some(known.revision.clone()),
            change: RolloutChange::Finish,
        })
    }

    /// A site that is released in those seconds would join the rollout, and its failure would take all sites back.
    fn finish_at_sites(&self, service: ServiceKey) -> Option<Command> {
        let known = self.desired().services.get(&service)?;
        let rollout = &known.rollout;
        let is_open =
            rollout.previous.is_some() && !rollout.done && !rollout.paused && !known.is_job();
        (is_open && rollout.canary.is_none() && self.is_proven(&service)).then(|| {
            Command::Rollout {
                revision: Some(known.revision.clone()),
                service,
                change: RolloutChange::Finish,
            }
        })
    }
}
