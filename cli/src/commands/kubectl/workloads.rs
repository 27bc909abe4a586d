//! Tells the kinds of workloads apart, which are all services in the cluster.

use dunlin_api::{Exit, KnownService, ServiceQuery};
use dunlin_state::model::{Mode, ServiceKey, ServiceSpec};

use super::{GetArgs, known, stored};
use crate::commands::ls::{self, LsArgs};
use crate::context::Context;
use crate::context::kubernetes::Selector;
use crate::failure::Failure;

/// Whether kubectl's word names the kind of this service. A service of a Compose file counts as a Deployment.
pub(super) fn is_of_kind(spec: &ServiceSpec, word: &str) -> bool {
    let is_ranked = |host: &String| host.ends_with("{{.Task.Rank}}");
    let kinds: &[&str] = if spec.job.is_some() {
        &["job", "cj", "cronjob"]
    } else if spec.mode == Mode::Global {
        &["ds", "daemonset"]
    } else if spec.policy.pod.from_top || spec.hostname.as_ref().is_some_and(is_ranked) {
        &["sts", "statefulset"]
    } else {
        &["deploy"]
    };
    kinds.iter().any(|kind| word.starts_with(kind))
}

/// The objects of the kind Pod. Their host names give them away, except that a Deployment may choose such a name too.
pub(super) async fn bare_pods(
    all: &[KnownService],
    context: &Context,
) -> Result<Vec<ServiceKey>, Failure> {
    let pods = all.iter().filter(|known| {
        known.spec.is_of_kubernetes()
            && known.spec.hostname.as_deref() == Some(known.service.name())
    });
    let mut pods = Vec::from_iter(pods.map(|known| known.service.clone()));
    if !pods.is_empty() {
        for other in stored::find("Deployment", context).await?.0 {
            pods.retain(|pod| pod.namespace() != other.namespace || pod.name() != other.name);
        }
    }
    Ok(pods)
}

/// `dunlin ls` for the workloads of one kind.
pub(super) async fn list(args: &GetArgs, context: &mut Context) -> Result<Exit, Failure> {
    let query = ServiceQuery::within(context.namespace.clone());
    let mut services = context.client.services(&query).await?;
    let word = args.objects.word();
    if !word.starts_with("all") {
        let mut all = known(context).await?;
        all.retain(|known| is_of_kind(&known.spec, &word));
        let pods = bare_pods(&all, context).await?;
        all.retain(|known| !pods.contains(&known.service));
        services.retain(|one| all.iter().any(|known| known.service == one.service));
    }
    if let Some(text) = &args.selector {
        let selector: Selector = text.parse().map_err(Failure::usage)?;
        let chosen = context.selected(&selector).await?;
        services.retain(|one| chosen.contains(&one.service.to_string()));
    }
    ls::print(services, &LsArgs { quiet: false }, context)
}
