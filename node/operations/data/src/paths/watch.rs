//! Reports what is wrong at this host's mounted paths, for `dunlin status` and the alerts.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_api::ErrorBody;
use dunlin_base::clock::background_period;
use dunlin_core::data::paths::{Holding, superseded};
use dunlin_core::data::{remove, shown};
use dunlin_core::verdict::rule;
use dunlin_state::desired::Service;
use dunlin_state::model::{Level, MAX_ALERT_NAME, Problem, ServiceKey, alert_text};
use dunlin_storage::{NewData, PathError};
use tokio::time::{Instant, sleep};

use super::checks;
use super::look::{self, Local};
use crate::Data;
use crate::volume::{blocking, unanswered};

const EVERY: Duration = Duration::from_secs(10);

const DEPARTURES_EVERY: Duration = Duration::from_secs(1);

/// The pause after a look is at least this many times its duration, since it may read many entries.
const REST: u32 = 20;
const LONGEST_REST: Duration = Duration::from_secs(300);

/// Containers are compared at every sixth look, since that takes a request to the engine for each.
const CONTAINERS_EVERY: u64 = 6;

/// Time in which a new report reaches the other nodes.
const SPREAD: Duration = Duration::from_secs(1);

/// The delivered versions of a folder that one service names.
struct Versions {
    wanted: Option<String>,
    /// Set after a rollback. An automatic one goes ahead even if the folder cannot follow.
    undone: Option<String>,
    /// A manual rollback prints the files that stay. After an automatic one, only `status` can name them.
    has_failed: bool,
}

impl Versions {
    fn of(service: &Service, path: &str) -> Option<Self> {
        let rollout = &service.rollout;
        let left = rollout.previous.as_ref().filter(|_| rollout.is_rollback);
        let wanted = service.spec.delivered(path).map(str::to_owned);
        let undone = left.and_then(|left| Some(left.spec.delivered(path)?.to_owned()));
        (wanted.is_some() || undone.is_some()).then_some(Self {
            wanted,
            undone,
            has_failed: rollout.failure().is_some(),
        })
    }

    /// How the folder differs from the wanted version, and the next step. Blocks.
    fn unmet(&self, server: &Data, local: &Local, name: &str) -> Option<(String, String)> {
        let (node, wanted, undone) = (&server.name, self.wanted.as_deref(), self.undone.as_deref());
        if server
            .volumes
            .ledger(&local.volume)
            .ok()?
            .misses(wanted, undone)
        {
            let text = format!("{node} has another version of {name} than the deployed one");
            return Some((
                text,
                "run `dunlin deploy` in a checkout of that version".to_owned(),
            ));
        }
        let (wanted, undone) = wanted.zip(undone).filter(|_| self.has_failed)?;
        let left = server
            .volumes
            .left_behind(&local.volume, wanted, undone)
            .ok()?;
        let more = if left.len() > 1 {
            ", like other files there"
        } else {
            ""
        };
        let text = format!(
            "{}/{} on {node} is not rolled back{more}",
            local.layout.path,
            left.first()?
        );
        Some((
            text,
            "undo the edit in that folder, and deploy again".to_owned(),
        ))
    }
}

struct Finding {
    rule: &'static str,
    text: String,
    next: String,
}

impl Finding {
    fn problem(self, subject: String, namespace: &str, users: Vec<ServiceKey>) -> Problem {
        let mut alert = format!("{}/{subject}", self.rule);
        alert.truncate(alert.floor_char_boundary(MAX_ALERT_NAME));
        let level = if self.rule == rule::DATA_MISSING {
            Level::Degraded
        } else {
            Level::Warning
        };
        Problem {
            alert,
            namespace: Some(namespace.to_owned()),
            text: alert_text(&self.text),
            impact: None,
        }
        .affecting(users, level, &self.next)
    }
}

pub(crate) async fn follow(server: &Data) {
    tokio::join!(report(server), note_departures(server));
}

/// Records when a failover has taken data from this host, since only later changes at its path are edits.
async fn note_departures(server: &Data) {
    let mut noted = BTreeSet::new();
    loop {
        sleep(DEPARTURES_EVERY).await;
        let left = server.engine.ask(superseded).await.unwrap_or_default();
        for volume in left.difference(&noted) {
            let (root, volume) = (server.volumes.clone(), volume.clone());
            let noting = blocking("its departure is not recorded", move || {
                root.unused_since(&volume, None)
            });
            if let Err(body) = noting.await {
                tracing::debug!("{}", body.message);
            }
        }
        noted = left;
    }
}

async fn report(server: &Data) {
    let (mut pause, mut stale) = (background_period(EVERY), Vec::new());
    for number in 1..=u64::MAX {
        sleep(pause).await;
        let began = Instant::now();
        if number.is_multiple_of(CONTAINERS_EVERY) || !stale.is_empty() {
            stale = of_containers(server).await;
            if let Err(body) = sweep(server).await {
                tracing::debug!("{}", body.message);
            }
        }
        if let Ok(all) = Local::all(server).await
            && let Ok(mut found) = of_volumes(server, all).await
        {
            found.extend_from_slice(&stale);
            if *server.path_problems.borrow() != found {
                server.path_problems.send_replace(found);
            }
        }
        pause = (began.elapsed() * REST)
            .min(LONGEST_REST)
            .max(background_period(EVERY));
    }
}

/// Reports at once that data has gone or come back, because the deploy that asks ends with the verdicts.
pub(super) async fn hasten(server: &Data, namespace: &str, own: &[Local]) -> Result<(), ErrorBody> {
    let is_missing = |problem: &Problem| {
        problem.alert.starts_with(rule::DATA_MISSING)
            && problem.namespace.as_deref() == Some(namespace)
    };
    let (all, root) = (own.to_vec(), server.volumes.clone());
    let lacking = blocking("the paths cannot be read", move || {
        let active = all.iter().filter(|local| local.holding == Holding::Active);
        Ok(active
            .filter(|local| root.watch(&local.volume, &local.layout).is_err())
            .count())
    })
    .await?;
    let known = server
        .path_problems
        .borrow()
        .iter()
        .filter(|one| is_missing(one))
        .count();
    if lacking != known {
        let found = of_volumes(server, own.to_vec()).await?;
        server.path_problems.send_modify(|known| {
            known.retain(|problem| !is_missing(problem));
            known.extend(found.into_iter().filter(is_missing));
        });
        sleep(SPREAD).await;
    }
    Ok(())
}

async fn of_containers(server: &Data) -> Vec<Problem> {
    let all = look::stale(server, None)
        .await
        .unwrap_or_default()
        .into_iter();
    all.map(|(service, mount)| {
        let text = format!(
            "{} on {} was replaced, and {service} still has the old one",
            mount.source, server.name
        );
        let finding = Finding {
            rule: rule::EDIT_UNUSED,
            text,
            next: format!("`dunlin restart --no-pull {service}`"),
        };
        finding.problem(
            format!("{}/{service}", server.name),
            service.namespace(),
            vec![service.clone()],
        )
    })
    .collect()
}

async fn of_volumes(server: &Data, all: Vec<Local>) -> Result<Vec<Problem>, ErrorBody> {
    let mut problems = Vec::new();
    for local in all {
        let asked = local.clone();
        let known = server.engine.ask(move |engine| {
            let users = remove::users(engine, &asked.volume);
            let specs = users
                .iter()
                .filter_map(|key| engine.desired().services.get(key));
            let versions =
                Vec::from_iter(specs.filter_map(|one| Versions::of(one, &asked.layout.path)));
            (shown(engine, &asked.volume), users, versions)
        });
        let (name, users, versions) = known.await.map_err(unanswered)?;
        let (shared, asked, shown) = (server.clone(), local.clone(), name.clone());
        let mut found = blocking("the path cannot be read", move || {
            Ok(on_disk(&shared, &asked, &shown, &versions))
        })
        .await?;
        if found.iter().all(|one| one.rule != rule::DATA_MISSING) {
            found.extend(blocked(server, &local, &name).await);
        }
        problems.extend(found.into_iter().map(|one| {
            one.problem(
                format!("{}/{}", server.name, local.volume),
                local.volume.namespace(),
                users.clone(),
            )
        }));
    }
    Ok(problems)
}

fn on_disk(server: &Data, local: &Local, name: &str, versions: &[Versions]) -> Vec<Finding> {
    let (node, mut found) = (&server.name, Vec::new());
    let mut add = |rule, text, next| found.push(Finding { rule, text, next });
    if local.holding == Holding::Active {
        match server.volumes.watch(&local.volume, &local.layout) {
            Ok(()) => {}
            Err(PathError::OtherDisk(path, _)) => add(
                rule::DATA_MISSING,
                format!(
                    "the disk of {} on {node} is not mounted, or is another one",
                    path.display()
                ),
                format!(
                    "mount it again; to accept what is there now, stop its services and run `dunlin volume create --force {name}`"
                ),
            ),
            Err(fault) => add(
                rule::DATA_MISSING,
                format!("{node} cannot use the data of {name}"),
                fault.to_string(),
            ),
        }
        if let Some((text, next)) = versions
            .iter()
            .find_map(|one| one.unmet(server, local, name))
        {
            add(rule::EDIT_UNUSED, text, next);
        }
    }
    if let Some(gap) = local.gap() {
        add(
            rule::PARTLY_SAVED,
            format!("backups and standby copies of {name} lack a part of its data"),
            gap.to_string(),
        );
    }
    if let Some([file, ..]) = local.unused_edits(server).as_deref() {
        add(
            rule::EDIT_UNUSED,
            format!("{file} was edited on {node}, but the data of {name} has left that host"),
            format!(
                "run `dunlin deploy` on {node}, or remove {} there",
                local.layout.path
            ),
        );
    }
    found
}

/// Tries the checks of a restore or a failover beforehand.
async fn blocked(server: &Data, local: &Local, name: &str) -> Option<Finding> {
    let (act, checked) = match local.holding {
        Holding::Active => (
            "restore",
            checks::on_disk(
                server,
                &local.volume,
                local.layout.clone(),
                NewData::Expected(0),
            )
            .await,
        ),
        Holding::Elsewhere { .. } if server.copies.state(&local.volume).is_some() => {
            ("failover", checks::arrival(server, &local.volume).await)
        }
        Holding::Elsewhere { .. } | Holding::Changing => return None,
    };
    Some(Finding {
        rule: rule::PATH_BLOCKED,
        text: format!("a {act} of {name} on {} would fail", server.name),
        next: checked.err()?.message,
    })
}

async fn sweep(server: &Data) -> Result<(), ErrorBody> {
    let root = server.volumes.clone();
    let recorded = blocking("the records cannot be listed", move || Ok(root.recorded())).await?;
    for volume in recorded {
        if checks::layout(server, &volume).await?.is_none()
            && !server.volumes.place(&volume).is_symlink()
        {
            let root = server.volumes.clone();
            blocking("delivered files stay", move || root.detach(&volume)).await?;
        }
    }
    Ok(())
}
