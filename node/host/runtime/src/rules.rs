//! Refuses the start of a replica whose rules this node cannot enforce.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_state::model::{ServiceKey, template_namespace};
use dunlin_state::route::RouteTable;
use dunlin_workloads::Workload;
use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::select::Choice;
use crate::{RuntimesHandle, Shared, StartError};

pub(crate) type Routes = watch::Receiver<Arc<RouteTable>>;

/// The digest of each service's `callers` and `egress`.
pub(crate) type Digests = BTreeMap<ServiceKey, String>;

/// The daemon publishes the route table just after the engine has ordered a start.
const TABLE_PATIENCE: Duration = Duration::from_secs(5);

impl Shared {
    pub(crate) async fn check_rules(
        &self,
        workload: &Workload,
        choice: Choice,
    ) -> Result<(), StartError> {
        let service = &workload.id.slot.service;
        let routes = self.routes.get();
        let of_namespace = routes.is_some_and(|routes| {
            let namespace = template_namespace(service.namespace());
            routes.borrow().guards.namespaces.contains(namespace)
        });
        if !workload.spec.traffic.has_rules() && !of_namespace {
            return Ok(());
        }
        let refusal = |why: &str| {
            StartError::permanent(format!(
                "this node cannot enforce its rules for callers, egress or bandwidth: {why}"
            ))
        };
        let (Some(docker), Some(routes), Choice::Docker) = (&self.docker, routes, choice) else {
            return Err(refusal("it would run as a process of the host"));
        };
        if let Some(why) = docker.rules_obstacle() {
            return Err(refusal(&why));
        }
        // A replica of the previous revision may have had rules that the service has no longer.
        let mut routes = routes.clone();
        let known = routes.wait_for(|table| table.guards.services.contains_key(service));
        let is_guarded = tokio::time::timeout(TABLE_PATIENCE, known).await.is_ok();
        match is_guarded || routes.borrow().services.contains_key(service) {
            true => Ok(()),
            false => Err(StartError::transient("its rules are not known yet")),
        }
    }
}

impl RuntimesHandle {
    /// Enforces the guards of this table from now on. Call it before the runtimes run.
    pub fn follow_rules(&self, routes: &watch::Receiver<Arc<RouteTable>>) {
        let _set_before = self.shared.routes.set(routes.clone());
        if let Some(docker) = &self.shared.docker {
            docker.follow_rules(routes.clone());
        }
    }

    /// Whether this node's containers of a service with rules run under the present ones.
    pub fn enforces(&self, service: &ServiceKey) -> bool {
        (self.shared.docker.as_ref()).is_none_or(|docker| docker.enforces(service))
    }

    /// Reports the digests of the rules that the kernel has, whenever they change.
    pub async fn report_rules(&self, report: impl Fn(BTreeMap<ServiceKey, String>)) {
        let Some(docker) = &self.shared.docker else {
            return;
        };
        let mut digests = docker.enforced_digests();
        if !digests.borrow().is_empty() {
            digests.mark_changed();
        }
        while digests.changed().await.is_ok() {
            report(digests.borrow_and_update().clone());
        }
    }

    /// Whether the egress of the container at this address lists host names.
    pub fn calls_names(&self, client: IpAddr) -> bool {
        (self.shared.docker.as_ref()).is_some_and(|docker| docker.calls_names(client))
    }

    /// Lets a container call the addresses of a name, if its egress lists the name. `None` if nothing is left to do.
    pub fn permit_name(
        &self,
        client: IpAddr,
        name: &str,
        addresses: &[IpAddr],
    ) -> Option<BoxFuture<'static, ()>> {
        (self.shared.docker.as_ref()?).permit_name(client, name, addresses)
    }
}
