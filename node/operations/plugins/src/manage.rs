//! The operations that list, enable, disable and configure plugins.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_api::{
    ChangeResponse, ErrorBody, ErrorCode, NodeState, PluginCalls, PluginDetail, PluginList,
    PluginSummary, op,
};
use dunlin_base::handle::redacted;
use dunlin_base::questions::Question;
use dunlin_base::streams::Destination;
use dunlin_base::{Answer, Call, Caller, Failure, nodes};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Setting, Settings, TrustCommand};
use dunlin_state::model::{ContentId, Plugin, PluginApproval, ServiceKey};
use futures::{StreamExt, stream};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::Plugins;
use crate::call::NO_REPLICA;
use crate::replicas::failure_alert;

/// A replica without a health check is ready before it listens.
const START: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(100);
const DEADLINE: Duration = Duration::from_secs(2);
const AT_ONCE: usize = 32;

pub async fn list(context: &Plugins, call: Call<op::Plugins>) -> Answer<PluginList> {
    let mut plugins = context.all().await?;
    plugins.retain(|plugin| call.caller.sees(plugin.service.namespace()));
    Ok(PluginList { plugins })
}

pub async fn inspect(context: &Plugins, call: Call<op::InspectPlugin>) -> Answer<PluginDetail> {
    let mut detail = PluginDetail {
        plugin: context.find(&call.target).await?,
        nodes: BTreeMap::new(),
        unreached: Vec::new(),
    };
    let mut answers = stream::iter(context.engine.ask(nodes::members).await?)
        .map(|member| calls_on(context, member, &call.target))
        .buffered(AT_ONCE);
    while let Some((name, calls)) = answers.next().await {
        match calls {
            Some(calls) => drop(detail.nodes.insert(name, calls)),
            None => detail.unreached.push(name),
        }
    }
    Ok(detail)
}

async fn calls_on(
    context: &Plugins,
    (to, state): (Destination, NodeState),
    plugin: &ServiceKey,
) -> (String, Option<PluginCalls>) {
    let calls = match state {
        _ if to.node == context.node => Some(context.calls_of(plugin)),
        NodeState::Alive => context
            .streams
            .ask(to.node, to.address, Question::PluginCalls, plugin, DEADLINE)
            .await
            .ok(),
        _ => None,
    };
    (to.name, calls)
}

pub async fn enable(context: &Plugins, call: Call<op::EnablePlugin>) -> Answer<ChangeResponse> {
    let (service, found) = (&call.target, context.find(&call.target).await?);
    if !found.awaits_approval() {
        return Ok(ChangeResponse { changed: false });
    }
    check_place(service, &context.authority.directory.view().trust.settings)
        .map_err(|why| Failure::new(ErrorCode::Refused, why))?;
    let (approval, began) = (
        PluginApproval {
            service: service.clone(),
            plugin: found.declared,
        },
        Instant::now(),
    );
    while let Err(why) = context.send(&approval, &[], true).await {
        if began.elapsed() > START {
            let body = ErrorBody::new(
                ErrorCode::Refused,
                format!("the plugin {service} was not enabled, since {why}"),
            );
            return Err(body
                .with_hint(format!("read `dunlin logs {service}`"))
                .into());
        }
        sleep(RETRY).await;
    }
    let present = context.find(service).await?.fingerprint;
    if call
        .body
        .fingerprint
        .iter()
        .chain([&found.fingerprint])
        .any(|seen| *seen != present)
    {
        return Err(Failure::new(
            ErrorCode::Conflict,
            format!("{service} has changed meanwhile; look at it again"),
        ));
    }
    let setting = Setting::Plugin(service.name().to_owned(), Some(Box::new(approval)));
    context
        .set(
            &call.caller,
            setting,
            format!("enabled the plugin {service}"),
        )
        .await
}

fn check_place(service: &ServiceKey, settings: &Settings) -> Result<(), String> {
    match settings.plugin(service.name()) {
        _ if service.namespace() == ServiceKey::DEFAULT_NAMESPACE => Err(format!(
            "only admins may change the namespace of an enabled plugin; deploy {} into one of its own",
            service.name()
        )),
        Some(other) if other.service != *service => Err(format!(
            "the enabled plugin {} has the same name; disable it, or rename the service",
            other.service
        )),
        None if settings.plugins().count() >= Plugin::MAX_ENABLED => Err(format!(
            "{} plugins are enabled, which is the limit; disable one",
            Plugin::MAX_ENABLED
        )),
        _ => Ok(()),
    }
}

pub async fn disable(context: &Plugins, call: Call<op::DisablePlugin>) -> Answer<ChangeResponse> {
    let service = &call.target;
    if context.find(service).await?.approved.is_none() {
        return Ok(ChangeResponse { changed: false });
    }
    context
        .set(
            &call.caller,
            Setting::Plugin(service.name().to_owned(), None),
            format!("disabled the plugin {service}"),
        )
        .await
}

pub async fn set_options(
    context: &Plugins,
    call: Call<op::SetPluginOptions>,
) -> Answer<ChangeResponse> {
    let _alone = context.options.lock().await;
    let (service, request, found) = (
        call.target.clone(),
        call.body,
        context.find(&call.target).await?,
    );
    let invalid = |why| Failure::new(ErrorCode::Invalid, why);
    if let Some(name) = request
        .set
        .keys()
        .chain(&request.unset)
        .find(|name| !found.options.contains_key(*name))
    {
        let known = found
            .options
            .into_keys()
            .reduce(|all, next| format!("{all}, {next}"));
        return Err(invalid(format!(
            "the plugin {service} has no option '{name:.80}'; it has {}",
            known.as_deref().unwrap_or("none")
        )));
    }
    let mut options = context
        .authority
        .directory
        .view()
        .trust
        .settings
        .plugin_options(&service);
    options.extend(request.set);
    options.retain(|name, _| found.options.contains_key(name) && !request.unset.contains(name));
    Plugin::check_options(&options).map_err(invalid)?;
    let deed = format!("changed options of the plugin {service}");
    context
        .set(&call.caller, Setting::PluginOptions(service, options), deed)
        .await
}

impl Plugins {
    pub(crate) async fn set(
        &self,
        caller: &Caller,
        setting: Setting,
        deed: String,
    ) -> Answer<ChangeResponse> {
        let answer = self
            .change(caller, Command::Trust(TrustCommand::Set(setting)))
            .await?;
        if answer.changed {
            self.record(false, format!("{} {deed}", caller.author()));
        }
        Ok(answer)
    }

    async fn all(&self) -> Answer<Vec<PluginSummary>> {
        let mut all = self.engine.ask(summaries).await?;
        for one in &mut all {
            if let Some(plugin) = one.approved.clone()
                && self
                    .ready(&PluginApproval {
                        service: one.service.clone(),
                        plugin,
                    })
                    .is_empty()
            {
                one.fault = Some(NO_REPLICA.to_owned());
            }
        }
        Ok(all)
    }

    async fn find(&self, service: &ServiceKey) -> Answer<PluginSummary> {
        let found = self
            .all()
            .await?
            .into_iter()
            .find(|plugin| plugin.service == *service);
        found.ok_or_else(|| {
            Failure::new(
                ErrorCode::NoSuchItem,
                format!("no plugin is named '{service}'; `dunlin plugin ls` lists them"),
            )
        })
    }
}

fn summaries(engine: &Engine) -> Vec<PluginSummary> {
    let (services, settings) = (&engine.desired().services, &engine.desired().trust.settings);
    let declaring = services
        .iter()
        .filter(|(_, known)| known.spec.policy.plugin.is_some() && known.jobs.run.is_none());
    // The service of an enabled plugin may have been removed on the other side of a partition.
    let keys = BTreeSet::from_iter(
        declaring
            .map(|(key, _)| key)
            .chain(settings.plugins().map(|one| &one.service)),
    );
    let summaries = keys.into_iter().filter_map(|key| {
        let approved = settings
            .plugin(key.name())
            .filter(|one| one.service == *key)
            .map(|one| one.plugin.clone());
        let (revision, spec) = services
            .get(key)
            .map(|known| (known.revision.as_str(), redacted(key, &known.spec)))
            .unwrap_or_default();
        let declared = spec.policy.plugin.as_deref().or(approved.as_ref())?.clone();
        let mut problems = engine
            .observed()
            .filter(|known| engine.health(known.node).holds_claims())
            .flat_map(|known| &known.report.problems);
        let alert = failure_alert(key);
        Some(PluginSummary {
            service: key.clone(),
            fingerprint: ContentId::of(json!([revision, spec]).to_string().as_bytes()).to_string(),
            image: spec.image,
            options: approved
                .as_ref()
                .unwrap_or(&declared)
                .options_with(&settings.plugin_options(key)),
            fault: problems
                .find(|problem| approved.is_some() && problem.alert == alert)
                .map(|problem| problem.text.clone()),
            declared,
            approved,
        })
    });
    summaries.collect()
}
