//! Errors for refused commands.

use thiserror::Error;

use super::confined::Escape;
use super::validate::{MAX_REPLICAS, SpecFault};
use crate::model::{Excess, ItemKey, ItemKind, NodeId, Protocol, QuotaOf, RunId, ServiceKey};

/// The reason why a command was refused; nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Rejection {
    /// No such service.
    #[error("no service is named '{service}'{}", hint(.similar))]
    NoSuchService {
        /// The name asked for.
        service: ServiceKey,
        /// Services with similar names, at most three.
        similar: Vec<ServiceKey>,
    },
    /// More replicas than allowed.
    #[error(
        "service '{service}' cannot have {replicas} replicas; at most {MAX_REPLICAS} are allowed"
    )]
    TooManyReplicas { service: ServiceKey, replicas: u32 },
    /// A namespace's quota would be exceeded.
    #[error(
        "namespace '{namespace}' would want {excess} of its quota, and wants {used} now{}; remove or shrink something there, or have an admin raise it with 'dunlin namespace set-quota {}'",
        unit(.excess),
        crate::model::template_namespace(.namespace)
    )]
    OverQuota {
        namespace: String,
        excess: Excess,
        /// The current use, in the unit of the excess.
        used: u64,
    },
    /// An operator limited to namespaces would take too much of a limit of the whole cluster.
    #[error(
        "namespace '{namespace}' would have more than its share of {max} {what}; remove some first, or have an admin add them"
    )]
    OverShare {
        namespace: String,
        what: &'static str,
        max: usize,
    },
    /// The voters of a running service cannot be changed.
    #[error(
        "the voters of '{0}' cannot be changed while it runs or may run on a node that is away, since the old voters and the new ones could each allow a replica; run 'dunlin stop {0}', start or remove such a node, deploy with the new voters, then run 'dunlin start {0}'"
    )]
    VotersInUse(ServiceKey),
    /// A maintenance window is invalid.
    #[error("{fault}")]
    BadWindow {
        node: NodeId,
        fault: crate::windows::BadWindow,
    },
    /// The namespace's name is invalid.
    #[error("{0}")]
    BadNamespace(String),
    /// A daemon service has no scale.
    #[error(
        "service '{0}' runs once on every matching node and cannot be scaled; change its placement, or deploy it with mode 'replicated'"
    )]
    GlobalHasNoScale(ServiceKey),
    #[error("service '{service}' cannot be updated in that stage: {why}")]
    BadGroup { service: ServiceKey, why: String },
    #[error("service '{service}': {why}")]
    PerSite { service: ServiceKey, why: String },
    #[error(
        "service '{service}': {{{{{template}}}}} is not a template that Dunlin knows. A variable takes a node's label by {{{{.Node.Labels.KEY}}}}; to pass braces to the program, write {{{{\"{{{{\"}}}}"
    )]
    UnknownTemplate {
        service: ServiceKey,
        template: String,
    },
    #[error(
        "this node is a leaf, and changes only the instances and nodes of its own site; run this command on a hub"
    )]
    OnLeaf,
    #[error("a leaf knows only its site, so it cannot be an admin's node")]
    LeafAsAdmin,
    /// Rules for calls or bandwidth that could not hold.
    #[error("{0}")]
    Rules(String),
    #[error("the state is refused: {0}")]
    BadShare(String),
    /// There is no active rollout to pause.
    #[error("the rollout of service '{0}' is over: there is nothing to pause")]
    RolloutIsOver(ServiceKey),
    /// There is no previous specification to roll back to.
    #[error(
        "service '{0}' has no earlier version to go back to; choose one from 'dunlin diff {0} --list', and add '--to REVISION'"
    )]
    NothingBefore(ServiceKey),
    /// The specification is not valid.
    #[error("service '{service}': {fault}")]
    InvalidSpec {
        service: ServiceKey,
        fault: SpecFault,
    },
    /// The services' dependencies form a cycle.
    #[error(
        "these services would wait for each other for ever: {}; remove one of these dependencies", arrows(.0)
    )]
    DependencyCycle(Vec<ServiceKey>),
    #[error(
        "none of these services can start, since each needs the next one on its node: {}; remove the 'affinity' of one", arrows(.0)
    )]
    AffinityCycle(Vec<ServiceKey>),
    /// A job has no replicas to scale.
    #[error("service '{0}' is a job: its runs have as many replicas as 'completions' says")]
    JobHasNoScale(ServiceKey),
    /// An autoscaled service cannot be scaled manually.
    #[error(
        "service '{service}' is autoscaled between {min} and {max} replicas; deploy it with other bounds, or without 'x-dunlin.autoscale' to scale it by hand"
    )]
    FollowsLoad {
        service: ServiceKey,
        min: u32,
        max: u32,
    },
    /// Only jobs have runs.
    #[error("service '{0}' is not a job; give it 'x-dunlin: {{job: {{}}}}' to make it one")]
    NoJob(ServiceKey),
    /// A stopped job cannot run.
    #[error("job '{0}' is stopped, and would not run: start it with 'dunlin start {0}' first")]
    JobStopped(ServiceKey),
    /// No such run.
    #[error("job '{service}' has no run '{run}'; see 'dunlin job ls {service}'")]
    NoSuchRun { service: ServiceKey, run: RunId },
    /// Too many runs.
    #[error(
        "job '{service}' has {open} requested runs that have not ended, and takes at most {max}; wait for some to end"
    )]
    TooManyRuns {
        service: ServiceKey,
        open: usize,
        max: usize,
    },
    #[error(
        "the requested runs of namespace '{namespace}' and their results fill its {mib} MiB; results leave after seven days. One run with 'completions' takes far less room than many runs"
    )]
    NoRoomForRuns { namespace: String, mib: usize },
    #[error("job '{service}' cannot run: {why}")]
    BadRun { service: ServiceKey, why: String },
    #[error("queue '{queue}': {why}")]
    BadQueue { queue: String, why: String },
    /// The name conflicts with the naming of job runs.
    #[error("service '{service}' cannot have that name: {why}")]
    BadJobName { service: ServiceKey, why: String },
    /// The labels are not valid.
    #[error("labels of node {}: {fault}", .node.short())]
    InvalidLabels { node: NodeId, fault: SpecFault },
    /// Another service publishes the port on every node.
    #[error(
        "service '{service}' cannot publish port {port}/{protocol}: service '{holder}' already does; choose another port, or remove '{holder}' first"
    )]
    PortTaken {
        service: ServiceKey,
        port: u16,
        protocol: Protocol,
        /// The service that already publishes the port.
        holder: ServiceKey,
    },
    /// A value does not fit into a register.
    #[error("{what} takes {bytes} bytes, at most {max} are allowed; make it smaller")]
    ValueTooLarge {
        what: String,
        bytes: usize,
        max: usize,
    },
    /// The cluster has too many services.
    #[error("the cluster would have more than {max} services; remove some first")]
    TooManyServices { max: usize },
    /// The request's change is too large.
    #[error(
        "this request writes {bytes} bytes in one change, at most {max} are allowed; split it into several"
    )]
    ChangeTooLarge { bytes: usize, max: usize },
    /// Too many commands in one request.
    #[error("this request has {count} commands, at most {max} are allowed; split it into several")]
    TooManyCommands { count: usize, max: usize },
    /// No such secret or config.
    #[error(
        "no {kind} is named '{item}'; see 'dunlin {kind} ls' for those that exist, and make one with 'dunlin {kind} create'"
    )]
    NoSuchItem {
        kind: ItemKind,
        /// The name asked for.
        item: ItemKey,
    },
    /// The name is taken.
    #[error("{kind} '{item}' exists already; give it another content with 'dunlin {kind} update'")]
    ItemExists { kind: ItemKind, item: ItemKey },
    /// A service still uses the secret or config.
    #[error(
        "{kind} '{item}' is used by service '{service}'; remove that service, or deploy it without the {kind}, first"
    )]
    ItemInUse {
        kind: ItemKind,
        item: ItemKey,
        service: ServiceKey,
    },
    /// The secret or config is too large.
    #[error(
        "{kind} '{item}' takes {bytes} bytes, at most {max} are allowed; larger content belongs into an image or a volume"
    )]
    ItemTooLarge {
        kind: ItemKind,
        item: ItemKey,
        bytes: usize,
        max: usize,
    },
    /// The labels are not valid.
    #[error("labels of {kind} '{item}': {fault}")]
    InvalidItemLabels {
        kind: ItemKind,
        item: ItemKey,
        fault: SpecFault,
    },
    /// The cluster has too many secrets or configs.
    #[error("the cluster would have more than {max} {kind}s; remove some first")]
    TooManyItems { kind: ItemKind, max: usize },
    /// The cluster's large secrets and configs would take too many bytes.
    #[error(
        "there is no room for {kind} '{item}': all secrets and configs above 32 KiB may take {} MiB together; remove some, or put the content into an image", max >> 20
    )]
    NoRoomForItem {
        kind: ItemKind,
        item: ItemKey,
        max: usize,
    },
    #[error(
        "the cluster's state has reached its limit of {} MiB; {parts}. Remove secrets, configs or services that are not needed; updates that add nothing still work", super::BUDGET_BYTES >> 20
    )]
    NoRoom { parts: String },
    /// The node's disk refused the change.
    #[error(
        "this node's disk refused the change ({reason}); nothing has changed: free some space, or ask another node"
    )]
    DiskRefused {
        /// The I/O error's message.
        reason: String,
    },
    /// Too many changes wait for the node's disk.
    #[error("{waiting} changes wait for this node's disk already; try again in a moment")]
    Busy { waiting: usize },
    /// This node has not been admitted to the cluster yet.
    #[error("this node has not joined its cluster yet; nothing can be changed from here")]
    NotJoined,
    /// None of this node's credentials allows the write.
    #[error(
        "this node's certificate ({}) may not write '{what}'", roles_or_none(.roles)
    )]
    NotAllowed {
        /// The key of desired state.
        what: String,
        /// The roles that this node has.
        roles: String,
    },
    /// The certificate that would allow the write is not currently valid.
    #[error("the certificate that would allow this is not valid: {0}")]
    Certificate(String),
    /// The author, or the member that vouched for the author, was removed, so no peer would accept the change.
    #[error(
        "this node's certificate is void, because the member that granted it was removed since; give this node its role again on an admin's host: 'dunlin node update NODE --role ROLE'"
    )]
    GrantorRemoved,
    /// An operator limited to namespaces requested a specification that escapes them.
    #[error(
        "service '{service}': {escape}; operators of single namespaces may neither deploy that nor roll back to it, and other operators only after `dunlin namespace set {} --host-access`", .service.namespace()
    )]
    Escapes { service: ServiceKey, escape: Escape },
    /// An operator limited to namespaces pushed or removed an image of a service that escapes them.
    #[error(
        "service '{0}' uses this image and has access outside its namespace, so your role may not change the image; use another image name, or ask an admin"
    )]
    PrivilegedImage(ServiceKey),
    /// The change exceeds what admins have granted.
    #[error("{0}")]
    Forbidden(String),
    #[error(
        "this node lacks the key of the variables of '{0}'; try again when an admin's node answers, or deploy its file"
    )]
    Sealed(ServiceKey),
    /// A trust command contains an invalid key or role.
    #[error("'{0}' is not a key or a role")]
    BadTrust(String),
    /// Writing the document failed; it is unchanged.
    #[error("the state document could not be written ({0}); nothing has changed, try again")]
    Internal(String),
}

fn roles_or_none(roles: &str) -> &str {
    match roles {
        "" => "none",
        roles => roles,
    }
}

fn hint(similar: &[ServiceKey]) -> String {
    match similar {
        [] => "; see 'dunlin ls' for those that exist".to_owned(),
        some => {
            let names: Vec<String> = some.iter().map(|s| format!("'{s}'")).collect();
            format!("; did you mean {}?", names.join(" or "))
        }
    }
}

/// Finds names that the user may have meant: the same name in another namespace, or names at most two typos away.
pub(super) fn similar<'a>(
    wanted: &ServiceKey,
    existing: impl Iterator<Item = &'a ServiceKey>,
) -> Vec<ServiceKey> {
    let mut near: Vec<(usize, &ServiceKey)> = existing
        .filter_map(|key| {
            let distance = strsim::levenshtein(wanted.name(), key.name());
            (distance <= 2 && distance < wanted.name().len()).then_some((distance, key))
        })
        .collect();
    near.sort();
    near.into_iter()
        .take(3)
        .map(|(_, key)| key.clone())
        .collect()
}

/// Formats a cycle with arrows, repeating the first service at the end.
pub(super) fn arrows(cycle: &[ServiceKey]) -> String {
    let names = cycle.iter().chain(cycle.first());
    let names: Vec<String> = names.map(ToString::to_string).collect();
    names.join(" -> ")
}

/// The unit that a message shows after a quota's number.
fn unit(excess: &Excess) -> &'static str {
    match excess.of {
        QuotaOf::Cpu => " (thousandths of a core)",
        QuotaOf::Memory => " (bytes)",
        QuotaOf::Replicas => "",
    }
}
