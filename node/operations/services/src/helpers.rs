//! Renews registry logins that expire, with Docker's credential helpers.
//!
//! A node that may write secrets asks the helper, and stores the answer as an ordinary login. So other nodes need neither
//! the program nor the cloud's credentials. Only an admin's setting names a helper, since it runs on the host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{ChangeResponse, ErrorCode, credential_helper, op};
use dunlin_base::clock::{background_period, wall_millis};
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_runtime::LoginVerdict as Verdict;
use dunlin_state::desired::{Command, NewItem, Setting, TrustCommand};
use dunlin_state::model::{ItemKind, RegistryLogin};

use crate::{Services, items};

const LOOK: Duration = Duration::from_secs(60);

/// Google's helpers return a cached token until it has five minutes left.
const RENEW: Duration = Duration::from_mins(3);

/// Marks a login as a helper's. A login by hand replaces it, and so ends the renewals.
const LABEL: &str = "dunlin.helper";

fn refused(text: impl ToString) -> Failure {
    Failure::new(ErrorCode::Refused, text.to_string())
}

pub async fn set(context: &Services, call: Call<op::UseRegistryHelper>) -> Answer<ChangeResponse> {
    let (registry, helper) = (call.body.registry, call.body.helper);
    let login = ask(context, &registry, &helper).await?;
    let login = store(context, (&registry, &helper), &login, None).await?;
    let setting = Command::Trust(TrustCommand::Set(Setting::RegistryHelper(registry, helper)));
    Ok(ChangeResponse {
        changed: context
            .engine
            .propose(&call.caller, vec![setting, login])
            .await?,
    })
}

async fn ask(context: &Services, registry: &str, helper: &str) -> Answer<RegistryLogin> {
    let login = credential_helper::ask(helper, registry)
        .await
        .and_then(|login| login.ok_or(format!("docker-credential-{helper} has none")));
    login.map_err(|why| {
        refused(format!(
            "{} gets no login to {registry}: {why}",
            context.name
        ))
    })
}

/// Checks a login at its registry, and returns the command that stores it.
async fn store(
    context: &Services,
    (registry, helper): (&str, &str),
    login: &RegistryLogin,
    existing: Option<bool>,
) -> Answer<Command> {
    let item = RegistryLogin::key(RegistryLogin::EVERYWHERE, registry).map_err(refused)?;
    if let Verdict::Refused(why) = context.runtimes.check_login(registry, login).await {
        return Err(refused(format!(
            "{registry} refuses the login of docker-credential-{helper}: {why}"
        )));
    }
    let labels = BTreeMap::from(
        [(RegistryLogin::LABEL, registry), (LABEL, helper)]
            .map(|(name, value)| (name.to_owned(), value.to_owned())),
    );
    let new = NewItem {
        labels: Some(labels),
        existing,
        ..items::sealed(context, &item, &serde_json::to_vec(login).map_err(refused)?).await?
    };
    Ok(Command::PutItem {
        kind: ItemKind::Secret,
        item,
        new,
    })
}

fn due(engine: &Engine) -> Vec<(String, String)> {
    let desired = engine.desired();
    let may = desired
        .trust
        .role_of(engine.me().node)
        .may_write_in(RegistryLogin::EVERYWHERE);
    let due = desired
        .trust
        .settings
        .all()
        .take_while(|_| may)
        .filter_map(|setting| {
            let Setting::RegistryHelper(registry, helper) = setting else {
                return None;
            };
            let stored = desired
                .items
                .secrets
                .get(&RegistryLogin::key(RegistryLogin::EVERYWHERE, registry).ok()?)?;
            let age = Duration::from_millis(stored.updated.abs_diff(wall_millis()));
            (stored.labels.get(LABEL) == Some(helper) && age > background_period(RENEW))
                .then(|| (registry.clone(), helper.clone()))
        });
    due.collect()
}

async fn renew_one(context: &Services, registry: &str, helper: &str) -> Answer<()> {
    let login = ask(context, registry, helper).await?;
    let item = RegistryLogin::key(RegistryLogin::EVERYWHERE, registry).map_err(refused)?;
    if !context
        .vault
        .has_value(&item, &serde_json::to_vec(&login).map_err(refused)?)
    {
        let command = store(context, (registry, helper), &login, Some(true)).await?;
        let caller = Caller::local(format!("docker-credential-{helper}"));
        context.engine.propose(&caller, vec![command]).await?;
    }
    Ok(())
}

/// Renews logins for as long as it is polled. The first node that finds one due spares the others the work.
pub async fn renew(context: &Services) {
    let mut failing = BTreeSet::new();
    loop {
        tokio::time::sleep(background_period(LOOK)).await;
        for (registry, helper) in context.engine.ask(due).await.unwrap_or_default() {
            match renew_one(context, &registry, &helper).await {
                Ok(()) => drop(failing.remove(&registry)),
                Err(Failure(body)) if failing.insert(registry.clone()) => {
                    context.record(true, body.message)
                }
                Err(_) => {}
            }
        }
    }
}
