//! Brings the callers' tables in line with the route table.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use dunlin_state::model::{NodeId, Protocol};
use dunlin_state::route::RouteTable;
use futures::StreamExt as _;
use tokio::time::Instant;
use tracing::warn;

use super::plan::{Detour, Plan, Remotes, Rules, ServicePort, Target};
use super::proofs::{Proofs, Test};
use super::{AT_ONCE, Caller, RETRY, Translation, netfilter, script, tally};

impl Translation {
    /// Gives each caller the rules whose targets have passed their tests. Returns the tests of all targets.
    pub(super) async fn pass(
        &self,
        (table, remotes): (&RouteTable, &Remotes),
        node: NodeId,
        proofs: &Proofs,
    ) -> BTreeMap<Target, Test> {
        let containers = self.containers();
        let plan = Plan::of(table, node, &containers, remotes);
        let (mut tests, mut loads, mut detours) =
            (BTreeMap::new(), Vec::new(), plan.detours.clone());
        let is_settling = (self.inherited_until()).is_some_and(|until| Instant::now() < until)
            && !remotes.is_any_draining();
        for (id, caller) in self.callers() {
            let mut rules = containers
                .get(&id)
                .map(|own| plan.rules(own))
                .unwrap_or_default();
            for rule in rules.values() {
                for target in &rule.targets {
                    if !tests.contains_key(target) {
                        tests.extend(self.test(&caller, target, table));
                    }
                    if let Some(Err(why)) = proofs.result(target) {
                        detours.insert(rule.port.clone(), why.clone());
                    }
                }
                if let Some((_, why)) = &caller.failure {
                    detours.insert(rule.port.clone(), Detour::Host(why.clone()));
                }
            }
            let mut targets = rules.values().flat_map(|rule| &rule.targets);
            let is_untested = targets.any(|target| proofs.result(target).is_none());
            if caller.loaded.is_none() && (is_settling || is_untested) {
                continue;
            }
            let has_passed = |target: &Target| proofs.result(target) == Some(&Ok(()));
            rules.retain(|_, rule| rule.targets.iter().all(has_passed));
            let waits = (caller.failure.as_ref()).is_some_and(|(at, _)| at.elapsed() < RETRY);
            if caller.loaded.as_deref() != Some(&rules) && !waits {
                self.note_remotes(&id, &rules, remotes);
                loads.push((id, caller, rules));
            }
        }
        self.list_ports(table, |port| detours.get(port).cloned())
            .await;
        self.load_all(loads).await;
        tests
    }

    fn test(&self, caller: &Caller, target: &Target, table: &RouteTable) -> Option<(Target, Test)> {
        let Some(container) = target.container() else {
            let caller = caller.namespace;
            return Some((target.clone(), Test::Remote { caller }));
        };
        let known = self.known();
        let replica = known.get(container)?;
        let guard = table.guards.services.get(&replica.container.slot.service);
        let test = Test::Local {
            caller: caller.namespace,
            replica: replica.namespace,
            is_guarded: guard.is_some_and(|guard| guard.callers.is_some()),
        };
        Some((target.clone(), test))
    }

    pub(super) async fn list_ports(
        &self,
        table: &RouteTable,
        detour: impl Fn(&ServicePort) -> Option<Detour>,
    ) {
        let mut totals = self.totals.lock().await;
        let mut before = std::mem::take(&mut *totals);
        for (service, route) in &table.services {
            for port in route
                .ports
                .iter()
                .filter(|port| port.protocol == Protocol::Tcp)
            {
                let port = (service.clone(), port.target);
                let counted = || before.remove(&port).unwrap_or_default();
                totals.entry(port.clone()).or_insert_with(counted).detour = detour(&port);
            }
        }
    }

    async fn load_all(&self, loads: Vec<(String, Caller, Rules)>) {
        let mut totals = self.totals.lock().await;
        for (_, caller, _) in &loads {
            tally::collect(caller, &mut totals).await;
        }
        let loading = Vec::from_iter(
            loads
                .into_iter()
                .map(|(id, caller, rules)| self.load(id, caller, rules)),
        );
        let loading = futures::stream::iter(loading).buffer_unordered(AT_ONCE);
        loading.collect::<()>().await;
    }

    async fn load(&self, id: String, before: Caller, rules: Rules) {
        let namespace = before.namespace;
        let marked = match self.mark.exists() {
            true => Ok(()),
            false => std::fs::write(&self.mark, "").map_err(|error| error.to_string()),
        };
        let result = async {
            marked?;
            namespace.load(&script::script(&rules)).await
        }
        .await;
        // The old rules may lead to replicas that are gone. Without rules, calls reach the proxy.
        let has_rules = before.loaded.is_none_or(|old| !old.is_empty());
        let is_emptied = result.is_err()
            && has_rules
            && namespace.load(&script::script(&Rules::new())).await.is_ok();
        let mut known = self.known();
        let targets = rules.values().flat_map(|rule| &rule.targets);
        for container in targets.filter_map(Target::container) {
            known
                .entry(container.clone())
                .and_modify(|one| one.is_called = true);
        }
        let Some(one) = known.get_mut(&id).filter(|one| one.namespace == namespace) else {
            return;
        };
        match (result, &mut one.caller) {
            (Err(_ended), caller) if !namespace.exists() => *caller = None,
            (Err(why), Some(caller)) => {
                if caller.failure.is_none() {
                    warn!(slot = %one.container.slot, why, "its calls cannot be kept in the kernel");
                }
                caller.failure = Some((Instant::now(), why));
                if is_emptied {
                    caller.loaded = Some(Arc::default());
                }
            }
            (Ok(()), Some(caller)) => {
                (caller.loaded, caller.has_table, caller.failure) =
                    (Some(Arc::new(rules)), true, None);
            }
            (_, None) => {}
        }
    }

    /// Looks whether the replicas that have lost their rules still have connections.
    pub(super) async fn count_connections(&self) {
        let (callers, containers) = (self.callers(), self.containers());
        if callers.values().any(|caller| caller.loaded.is_none()) {
            return;
        }
        let led = BTreeSet::from_iter(
            callers
                .values()
                .flat_map(Caller::targets)
                .filter_map(Target::container),
        );
        let called = |id: &String| self.known().get(id).is_some_and(|one| one.is_called);
        let idle = containers
            .iter()
            .filter(|(id, _)| called(id) && !led.contains(id));
        let mut idle = BTreeMap::from_iter(idle.map(|(id, one)| (id, &one.addresses)));
        for (id, caller) in callers.iter().filter(|(_, caller)| caller.has_table) {
            let own = containers.get(id).map(|one| &one.addresses);
            let mut segments = idle.values().flat_map(|addresses| addresses.keys());
            if !segments.any(|segment| own.is_some_and(|own| own.contains_key(segment))) {
                continue;
            }
            match caller.namespace.run(netfilter::connections).await {
                Ok(open) => {
                    let called =
                        BTreeSet::<Ipv4Addr>::from_iter(open.iter().map(|one| one.replica));
                    idle.retain(|_, addresses| !addresses.values().any(|ip| called.contains(ip)));
                }
                Err(_ended) if !caller.namespace.exists() => {}
                // The replicas get their whole time to drain.
                Err(_unknown) => return,
            }
        }
        for (_, one) in self
            .known()
            .iter_mut()
            .filter(|(id, _)| idle.contains_key(*id))
        {
            one.is_called = false;
        }
    }
}
