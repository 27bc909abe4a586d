//! The [planner](super::planner)'s reading of what the command line has sent.

use std::collections::BTreeSet;

use dunlin_api::{ErrorCode, SubmissionAnswer};
use dunlin_base::{Answer, Failure};
use dunlin_compose::{Asked, Project, load_from};
use dunlin_deploy::{NamedFiles, Source, Submission, Undecided};
use dunlin_kubernetes::{Given, are_manifests, is_workload};
use dunlin_state::model::{Keys, ProjectFiles, ProjectKey, RiskKind, ServiceKey};

use super::planner::{self, Message, Outcome, broken};
use super::sent::refused;

pub(super) fn plan(body: &[u8]) -> Answer<Message> {
    let mut sent: Submission = serde_json::from_slice(body).map_err(|error| {
        // The error may quote a secret.
        let text = format!(
            "this node cannot read the request at byte {}; use a command line of its release",
            error.column()
        );
        Failure::new(ErrorCode::Refused, text)
    })?;
    let Some(project) = read(&sent, None)? else {
        return Ok(Message::Reply(SubmissionAnswer::Absent));
    };
    let unknown = sent.unknown_paths(&project);
    if !unknown.is_empty() {
        return Ok(Message::Reply(SubmissionAnswer::Paths(unknown)));
    }
    if let Source::Without { objects, .. } = &sent.source {
        sent.options.accept = consent(objects, project.services.iter().map(|one| one.key.name()));
    }
    let mut facts = sent.facts();
    let again = |namespace: &str| {
        read(&sent, Some(namespace))?.ok_or_else(|| broken("it has lost the project"))
    };
    let logins = |namespace, registries: BTreeSet<String>| SubmissionAnswer::Logins {
        namespace,
        registries,
    };
    let reply = match planner::gather(
        project,
        (sent.options.clone(), &mut facts),
        &again,
        !sent.has_logins,
    )? {
        Ok((deployment, _)) if sent.has_logins && !deployment.registries.is_empty() => {
            logins(deployment.project.namespace, deployment.registries)
        }
        Ok((deployment, _)) => {
            check_announced(&sent, &deployment.stops)?;
            let mut outcome = Outcome {
                images: facts.images,
                ..deployment.into()
            };
            mark_deleted(&mut outcome, &sent.source);
            return Ok(Message::Decided(Box::new(outcome)));
        }
        // The lookup of a private image needs the logins.
        Err(Undecided::Images(lookup)) => logins(lookup.namespace, lookup.registries),
        Err(Undecided::Builds(project)) => {
            let built = project
                .services
                .into_iter()
                .filter(|one| one.build.is_some());
            SubmissionAnswer::Builds {
                namespace: project.namespace,
                services: built.map(|one| (one.written.name, one.key)).collect(),
            }
        }
        Err(Undecided::Refused(refusal)) => return Err(planner::refused(&refusal)),
        Err(Undecided::Elsewhere(_)) => return Err(broken("it has not read the project again")),
    };
    Ok(Message::Reply(reply))
}

/// Another deploy may have renamed the same service since the user saw the decision.
fn check_announced(sent: &Submission, stops: &[ServiceKey]) -> Answer<()> {
    let is_new = |key: &&ServiceKey| {
        sent.announced
            .as_ref()
            .is_some_and(|all| !all.contains(key))
    };
    match stops.iter().find(is_new) {
        Some(key) => Err(dunlin_base::handle::Unanswered::Outdated(key.clone()).into()),
        None => Ok(()),
    }
}

/// Reads the project, into another namespace than the client's if one is given. `None` if it has nothing to delete.
fn read(sent: &Submission, moved: Option<&str>) -> Answer<Option<Project>> {
    match &sent.source {
        Source::Files(named) => read_files(sent, named, moved).map(Some),
        Source::Arguments {
            document,
            directory,
            namespace,
        } => {
            let project =
                Submission::read_arguments(document, (directory, namespace), &sent.variables);
            let project = project.map_err(|faults| refused(&faults))?;
            // The command line shows them under the names of its flags.
            Ok(Some(Project {
                warnings: Vec::new(),
                ..project
            }))
        }
        Source::Without {
            project: ProjectKey { name, namespace },
            objects,
        } => {
            let mut given = Given::nothing(name, namespace);
            given.objects.clone_from(objects);
            let rest = planner::stored(&given)?.map(|stored| given.delete(&sent.disk, &stored));
            rest.unwrap_or(Ok(None)).map_err(|faults| refused(&faults))
        }
    }
}

fn read_files(sent: &Submission, named: &NamedFiles, moved: Option<&str>) -> Answer<Project> {
    let (disk, NamedFiles { paths, skip, .. }) = (&sent.disk, named);
    let asked = Asked {
        project: named.project.as_deref(),
        namespace: moved.or(named.namespace.as_deref()),
        env_files: &named.env_files,
        choice: sent.options.choice.as_ref(),
        is_look: false,
    };
    let project = if !are_manifests(disk, paths) {
        load_from(disk, paths, &asked, &sent.variables)
    } else if let Some(given) = Given::read(disk, paths, &asked, skip)
        && let Some(stored) = planner::readable(&given, &sent.options)?
    {
        given.apply(disk, paths, skip, &stored, sent.options.remove_orphans)
    } else {
        dunlin_kubernetes::load(disk, paths, &asked, skip)
    };
    project.map_err(|faults| refused(&faults))
}

/// A user who deletes objects accepts that their ports and routes end, and that workloads lose a NetworkPolicy's rules.
/// The logins of routes, whose risks are named by their hosts, stay guarded.
fn consent<'a>(deleted: &[(String, String)], workloads: impl Iterator<Item = &'a str>) -> String {
    let has_policy = deleted.iter().any(|(kind, _)| kind == "NetworkPolicy");
    let risks = workloads
        .filter(|_| has_policy)
        .map(|name| format!("open-route:{name}"));
    let closed = RiskKind::ClosedRoute.name().to_owned();
    let all: Vec<String> = risks.chain([closed]).collect();
    all.join(",")
}

fn mark_deleted(outcome: &mut Outcome, source: &Source) {
    let Source::Without { objects, .. } = source else {
        return;
    };
    outcome.is_merge = true;
    if let Some(files) = &mut outcome.files {
        let workloads = objects.iter().filter(|(kind, _)| is_workload(kind));
        let names = Keys::list(workloads.map(|(_, name)| name.as_str()));
        files
            .labels
            .insert(ProjectFiles::DELETED_LABEL.to_owned(), names);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deleted_policy_is_consent_to_lose_rules() {
        let of = |kind: &str| {
            consent(
                &[(kind.to_owned(), "x".to_owned())],
                ["web", "db"].into_iter(),
            )
        };
        assert_eq!(
            of("NetworkPolicy"),
            "open-route:web,open-route:db,closed-route"
        );
        assert_eq!(of("Middleware"), "closed-route");
    }
}
