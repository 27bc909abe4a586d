//! Nodes need logins to fetch private images. A deploy sends them the logins that Docker stores for this user, for the
//! registries that the project names.
//!
//! The logins are stored in the project's namespace and removed with the project. A login made with `dunlin login` takes
//! precedence and is never replaced: it may belong to a service account.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::ItemSummary;
use dunlin_deploy::PROJECT_LABEL;
use dunlin_state::model::{ItemKind, RegistryLogin};

use crate::commands::login;
use crate::context::Context;
use crate::failure::Failure;
use crate::registries::DockerLogins;

/// Whether [`bring`] may have something to store or to say.
pub(super) fn are_any() -> bool {
    !DockerLogins::read().is_ok_and(|logins| logins.are_none())
}

/// Stores the logins for registries in the project's namespace, labelled with `owner`. A login that cannot be read or
/// stored does not stop the deploy.
pub(in crate::commands) async fn bring(
    registries: &BTreeSet<String>,
    (namespace, owner): (&str, &str),
    context: &mut Context,
) -> Result<(), Failure> {
    let logins = match DockerLogins::read() {
        Ok(logins) if registries.is_empty() || logins.are_none() => return Ok(()),
        Ok(logins) => logins,
        Err(error) => {
            context.out.note(format!("warning: {error}"))?;
            return Ok(());
        }
    };
    let known = context
        .client
        .items(ItemKind::Secret, &Default::default())
        .await?;
    let mut brought = Vec::new();
    for registry in registries {
        if known.iter().any(|item| is_given(item, registry, namespace)) {
            continue;
        }
        let put = match logins.get(registry).await {
            Ok(None) => continue,
            Ok(Some(login)) => put(registry, &login, (namespace, owner), context).await,
            Err(error) => Err(error),
        };
        match put {
            Ok(()) => brought.push(registry.as_str()),
            Err(error) => {
                let text = format!("warning: nodes fetch from {registry} without a login: {error}");
                context.out.note(text)?;
            }
        }
    }
    if !brought.is_empty() {
        let brought = brought.join(", ");
        context.out.note(format!(
            "nodes fetch images from {brought} with this user's Docker login"
        ))?;
    }
    Ok(())
}

/// Whether this secret is a login made with `dunlin login` that the project's services use.
fn is_given(item: &ItemSummary, registry: &str, namespace: &str) -> bool {
    let is_near = [namespace, RegistryLogin::EVERYWHERE].contains(&item.name.namespace());
    let labels = &item.labels;
    let is_for = labels.get(RegistryLogin::LABEL).map(String::as_str) == Some(registry);
    is_near && is_for && !labels.contains_key(PROJECT_LABEL)
}

async fn put(
    registry: &str,
    login: &RegistryLogin,
    (namespace, owner): (&str, &str),
    context: &Context,
) -> Result<(), String> {
    let key = RegistryLogin::key(namespace, registry).map_err(|bad| bad.to_string())?;
    let labels = BTreeMap::from([
        (RegistryLogin::LABEL.to_owned(), registry.to_owned()),
        (PROJECT_LABEL.to_owned(), owner.to_owned()),
    ]);
    let request = login::request(login, labels).map_err(|failure| failure.to_string())?;
    let put = context.client.put_item(ItemKind::Secret, &key, &request);
    put.await.map(drop).map_err(|error| error.to_string())
}
