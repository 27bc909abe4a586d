//! Namespaces and their quotas.

use dunlin_api::{ChangeResponse, NamespaceList, NamespaceSummary, op};
use dunlin_base::{Answer, Call};
use dunlin_core::engine::Engine;
use dunlin_state::desired::Command;

use crate::Services;

pub async fn list(context: &Services, call: Call<op::Namespaces>) -> Answer<NamespaceList> {
    let caller = call.caller;
    let mut namespaces = context.engine.ask(look).await?;
    namespaces.retain(|namespace| caller.sees(&namespace.name));
    Ok(NamespaceList { namespaces })
}

fn look(engine: &Engine) -> Vec<NamespaceSummary> {
    let desired = engine.desired();
    let namespaces = desired.namespaces().into_iter().map(|name| {
        let services = desired
            .services
            .keys()
            .filter(|key| key.namespace() == name);
        NamespaceSummary {
            name: name.to_owned(),
            services: u32::try_from(services.count()).unwrap_or(u32::MAX),
            usage: desired.usage(name),
            quota: desired.quotas.get(name).copied().unwrap_or_default(),
            over: desired.over_quota(name),
            rights: desired.trust.settings.rights(name).clone(),
        }
    });
    namespaces.collect()
}

pub async fn set_quota(context: &Services, call: Call<op::Quota>) -> Answer<ChangeResponse> {
    let (caller, namespace, quota) = (call.caller, call.target, call.body);
    context
        .change(&caller, Command::SetQuota { namespace, quota })
        .await
}
