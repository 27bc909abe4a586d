//! `dunlin alert rule`

use std::time::Duration;

use clap::{Args, Subcommand};
use dunlin_api::client::ClientError;
use dunlin_api::{
    AlertRule, Comparison, ErrorBody, ErrorCode, ItemQuery, ItemRequest, ServiceQuery, Trigger,
    parse_metrics,
};
use dunlin_state::model::{ItemKey, ItemKind, LogPattern, Receiver};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};
use crate::words;

/// The alerts that need no user-defined rule.
const BUILT_IN: [(&str, &str); 47] = [
    ("node-lost", "a node does not answer"),
    ("node-cloned", "two hosts run with the key of one node"),
    ("node-refused", "a clock or certificate keeps a node out"),
    ("nodes-disagree", "live nodes do not share their state"),
    ("sites-lost", "sites of a fleet do not answer"),
    ("site-split", "the leaves of a site do not reach each other"),
    ("direct-path-off", "a node cannot use its private network"),
    ("address-lost", "a floating address does not answer"),
    ("upgrade-failed", "a node has gone back from a new program"),
    ("git-failed", "a commit has failed or needs approval"),
    ("engine-lost", "a container engine does not answer"),
    ("service-unready", "a service lacks ready replicas for 60 s"),
    ("service-down", "a degraded service has gone down"),
    ("crash-loop", "a replica crashes again and again"),
    ("requests-failing", "a fifth of a site's requests fail"),
    ("redirect-loop", "a proxy in front causes endless redirects"),
    ("check-failing", "the health check of an image fails"),
    ("port-closed", "a published port cannot be opened"),
    ("input-missing", "a secret, config or label does not exist"),
    ("update-failed", "an update has failed or was rolled back"),
    ("registry-failing", "a followed tag cannot be checked"),
    ("disk-failing", "a disk with state or data fails or hangs"),
    ("disk-full", "the disk of a node is full"),
    ("volume-full", "a volume with a disk of its own is full"),
    (
        "data-reverted",
        "data is older than its standby copy or backup",
    ),
    ("volume-unprotected", "a volume lacks its copies or backups"),
    ("drain-blocked", "a drain cannot move a volume"),
    ("data-missing", "a mounted folder or its disk is missing"),
    ("edit-unused", "a service does not see an edited file"),
    ("missed-write", "a standby copy has lacked a write"),
    ("backup-unverified", "a backup has failed its verification"),
    (
        "state-unsaved",
        "settings or built images cannot be backed up",
    ),
    ("certificate-invalid", "browsers refuse a certificate"),
    ("identity-missing", "a service gets no certificate"),
    ("identity-ending", "a service's certificate is not renewed"),
    ("identity-expired", "a service's certificate has expired"),
    ("job-failed", "a run of a job has failed"),
    (
        "disk-filling",
        "the disk of a node is 90 % full, or will be within 2 days",
    ),
    (
        "volume-filling",
        "a volume with a disk of its own is 90 % full",
    ),
    ("backup-late", "a backup is 3 hours late"),
    (
        "certificate-ending",
        "a certificate was not renewed in time",
    ),
    (
        "logs-unsent",
        "logs have not reached their target for 5 min",
    ),
    ("network-blocked", "packets of containers get no answer"),
    ("limit-ignored", "a node cannot enforce memory limits"),
    ("image-forbidden", "a running service may not start again"),
    ("plugin", "a plugin raises an alert"),
    ("plugin-failing", "a plugin gives no valid answer"),
];

/// Arguments of `dunlin alert rule`.
#[derive(Debug, Args)]
pub struct RuleArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: RuleCommand,
}

/// Subcommands for alert rules.
#[derive(Debug, Subcommand)]
pub enum RuleCommand {
    /// Add or replace a rule; with -n NAMESPACE it covers only that namespace's services
    #[command(after_help = "Examples:
  dunlin alert rule add hot 'cpu > 90%' --for 10m                       any node
  dunlin alert rule add leak 'memory > 2GB' --service shop/web          any replica of a service
  dunlin alert rule add busy 'requests > 500' --service shop/web        per second, on one node
  dunlin alert rule add panic --log 'panic|out of memory'               any line of any service
  dunlin alert rule add errors 'dunlin_http_answers_total{status=\"5xx\"} > 1'
Figures are cpu, memory, disk and requests, and all that `dunlin metrics` prints; names that end with _total are
compared as rates per second.")]
    Add {
        /// A name for the rule
        name: String,
        /// A metric and its threshold
        #[arg(value_name = "FIGURE > LIMIT", required_unless_present = "log")]
        figure: Option<Comparison>,
        /// A regular expression to search for in log lines
        #[arg(long, value_name = "PATTERN", conflicts_with_all = ["figure", "time"])]
        log: Option<String>,
        /// Only this service
        #[arg(long, value_name = "SERVICE")]
        service: Option<String>,
        /// How long the condition must hold
        #[arg(long = "for", value_name = "TIME", value_parser = words::duration)]
        time: Option<Duration>,
    },
    /// List the rules, including the built-in ones
    #[command(visible_alias = "list")]
    Ls,
    /// Remove rules
    #[command(visible_alias = "remove")]
    Rm {
        /// The rules
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

pub(super) async fn run(args: &RuleArgs, context: &mut Context) -> Result<(), Failure> {
    match &args.command {
        RuleCommand::Add {
            name,
            figure,
            log,
            service,
            time,
        } => {
            let trigger = match (figure, log) {
                (_, Some(pattern)) if LogPattern::new(pattern).is_none() => {
                    let text =
                        format!("'{pattern}' is not a valid regular expression, or is too large");
                    return Err(Failure::usage(text));
                }
                (_, Some(pattern)) => Trigger::Log(pattern.clone()),
                (Some(figure), None) => Trigger::Figure(figure.clone()),
                (None, None) => return Err(Failure::usage("name a figure, or --log PATTERN")),
            };
            let rule = AlertRule {
                trigger,
                service: context.service_if(service.as_deref()).await?,
                for_ms: time.map_or(0, |time| {
                    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
                }),
            };
            add(name, &rule, context).await
        }
        RuleCommand::Ls => list(context).await,
        RuleCommand::Rm { names } => remove(names, context).await,
    }
}

async fn add(name: &str, rule: &AlertRule, context: &mut Context) -> Result<(), Failure> {
    if let Trigger::Figure(figure) = &rule.trigger
        && figure.figure == "disk"
        && (rule.service.is_some() || context.namespace.is_some())
    {
        let text = "disk is a figure of nodes, and not of services";
        return Err(Failure::usage(text));
    }
    if let Trigger::Figure(figure) = &rule.trigger
        && figure.figure == "requests"
        && rule.service.is_none()
        && context.namespace.is_none()
    {
        return Err(Failure::usage(
            "requests are counted per service: name it with --service",
        ));
    }
    let key = key(name, context)?;
    let value = serde_json::to_vec(rule).unwrap_or_default();
    let request = ItemRequest {
        value: data_encoding::BASE64.encode(&value),
        labels: None,
        existing: None,
    };
    let kind = ItemKind::Config;
    let answer = context.client.put_item(kind, &key, &request).await?;
    match context.json {
        true => context.out.json(&answer)?,
        false => context.out.line(format!("{name}: {}", sentence(rule)))?,
    }
    if let Some(missing) = missing_subject(rule, context).await {
        let warning = format!("warning: the rule matches nothing yet: {missing}");
        context.out.note(warning)?;
    }
    Ok(())
}

/// Names the rule's service or metric if it does not exist. That is no error, since it may appear later.
async fn missing_subject(rule: &AlertRule, context: &Context) -> Option<String> {
    if let Some(service) = &rule.service {
        let query = ServiceQuery::named([service.name()]);
        let known = context.client.services(&query).await.ok()?;
        let mut known = known.iter().map(|one| &one.service);
        if !known.any(|key| key == service || key.template() == *service) {
            return Some(format!(
                "no service is named '{service}'; `dunlin ls` lists them, and -n PROJECT covers a whole project"
            ));
        }
    }
    match &rule.trigger {
        Trigger::Figure(wanted) if wanted.is_metric() => {
            let samples = parse_metrics(&context.client.metrics().await.ok()?).ok()?;
            let metric = &wanted.figure;
            let is_missing = samples.iter().all(|sample| sample.name != *metric);
            is_missing.then(|| format!("`dunlin metrics` shows no '{metric}' on this node"))
        }
        Trigger::Figure(_) | Trigger::Log(_) => None,
    }
}

fn key(name: &str, context: &Context) -> Result<ItemKey, Failure> {
    let namespace = context.namespace.as_deref();
    let namespace = namespace.unwrap_or(Receiver::EVERYTHING);
    ItemKey::new(namespace, &AlertRule::config(name)).map_err(|_bad| {
        Failure::usage(format!(
            "'{name}' cannot name a rule: use up to 53 of a-z, A-Z, 0-9, '_', '.' and '-'"
        ))
    })
}

fn sentence(rule: &AlertRule) -> String {
    let what = match &rule.trigger {
        Trigger::Figure(figure) => figure.to_string(),
        Trigger::Log(pattern) => format!("a line has '{pattern}'"),
    };
    match rule.for_ms / 1_000 {
        0 => what,
        seconds @ 1..120 => format!("{what} for {seconds} s"),
        seconds => format!("{what} for {} min", seconds / 60),
    }
}

/// The user-defined rules, each with the key of the config that stores it.
async fn known(context: &Context) -> Result<Vec<(ItemKey, AlertRule)>, Failure> {
    let query = ItemQuery {
        namespace: context.namespace.clone(),
    };
    let configs = context.client.items(ItemKind::Config, &query).await?;
    let mut rules = Vec::new();
    for config in configs {
        if AlertRule::name(&config.name).is_none() {
            continue;
        }
        let detail = context.client.item(ItemKind::Config, &config.name).await?;
        let value = detail.value.unwrap_or_default();
        let value = data_encoding::BASE64.decode(value.as_bytes());
        let rule = value.ok().and_then(|v| serde_json::from_slice(&v).ok());
        rules.extend(rule.map(|rule| (config.name, rule)));
    }
    Ok(rules)
}

async fn list(context: &mut Context) -> Result<(), Failure> {
    let rules = known(context).await?;
    if context.json {
        let rules = rules.iter().map(|(key, rule)| {
            let name = AlertRule::name(key).unwrap_or_default();
            serde_json::json!({ "name": name, "namespace": key.namespace(), "rule": rule })
        });
        return Ok(context.out.json(&rules.collect::<Vec<_>>())?);
    }
    let mut table = Table::new(["NAME", "WHEN", "ABOUT"]).prose(&["WHEN"]);
    for (key, rule) in &rules {
        let about = match (&rule.service, key.namespace(), &rule.trigger) {
            (Some(service), ..) => context.display(service),
            (None, Receiver::EVERYTHING, Trigger::Figure(_)) => "nodes".to_owned(),
            (None, Receiver::EVERYTHING, Trigger::Log(_)) => "all services".to_owned(),
            (None, namespace, _) => format!("all of {namespace}"),
        };
        table.row([
            Cell::from(AlertRule::name(key).unwrap_or_default()),
            Cell::from(sentence(rule)),
            Cell::from(about),
        ]);
    }
    for (name, when) in BUILT_IN {
        table.row([
            Cell::toned(name, Tone::Dim),
            Cell::toned(when, Tone::Dim),
            Cell::toned("built in", Tone::Dim),
        ]);
    }
    Ok(context.out.table(&table)?)
}

async fn remove(names: &[String], context: &mut Context) -> Result<(), Failure> {
    let mut found = Vec::with_capacity(names.len());
    for name in names {
        let key = key(name, context)?;
        // A user's rule may have the name of a built-in one.
        if BUILT_IN.iter().any(|(built_in, _)| built_in == name)
            && known(context).await?.iter().all(|(own, _)| *own != key)
        {
            let text = format!("{name} is built in: `dunlin alert silence` keeps a receiver quiet");
            return Err(Failure::usage(text));
        }
        found.push(key);
    }
    for (key, name) in found.iter().zip(names) {
        let removed = context.client.remove_item(ItemKind::Config, key).await;
        removed.map_err(|error| match error {
            ClientError::Answered(body) if body.code == ErrorCode::NoSuchItem => {
                let hint = "`dunlin alert rule ls` lists them; a project's rule needs -n PROJECT";
                let body = ErrorBody::new(body.code, format!("no rule is named '{name}'"));
                ClientError::Answered(body.with_hint(hint))
            }
            other => other,
        })?;
        if !context.json {
            context.out.line(name)?;
        }
    }
    if context.json {
        context.out.json(&serde_json::json!({ "removed": names }))?;
    }
    Ok(())
}
