//! Brings what earlier releases have stored about members and their rights up to date.

use dunlin_api::NamespaceRights;
use dunlin_base::Caller;
use dunlin_state::desired::{Setting, TrustCommand};

use crate::Members;
use crate::rights::desired;

/// Earlier releases set no bounds for the operators of a namespace. Such a namespace gets the priorities and subnets that
/// it uses.
pub(crate) async fn derive_rights(context: &Members) {
    let Ok(desired) = context.require_admin().await.and(desired(context).await) else {
        return;
    };
    let trust = &desired.trust;
    let earlier = trust
        .grants
        .records
        .values()
        .filter(|record| !record.grant.bounded)
        .filter_map(|record| record.grant.role.as_ref()?.parse().ok());
    let roles: Vec<dunlin_trust::Role> = earlier
        .chain(trust.roles.values().map(|record| record.role.clone()))
        .collect();
    let names = desired.namespaces().into_iter().filter(|name| {
        !trust.settings.is_tight()
            && !trust.settings.namespaces().any(|(known, _)| known == *name)
            && roles
                .iter()
                .any(|role| role.is_confined() && role.may_write_in(name))
    });
    let used = names
        .map(|name| (name, desired.rights_in_use(name)))
        .filter(|(_, rights)| *rights != NamespaceRights::default());
    let commands = used
        .map(|(name, rights)| {
            TrustCommand::Set(Setting::Namespace(name.to_owned(), Box::new(rights)))
        })
        .collect();
    if let Err(failure) = crate::access::write(
        context,
        &Caller::local("upgrade".to_owned()),
        commands,
        "gave namespaces the rights that they use",
    )
    .await
    {
        tracing::warn!(
            "cannot record the rights of namespaces: {}",
            failure.0.message
        );
    }
}
