//! `dunlin run`
//!
//! The arguments become an in-memory Compose document, which the Compose reader turns into a specification. A flag
//! therefore means exactly the same as the matching key, and each rule is implemented once.

use std::collections::BTreeSet;
use std::path::Path;

use clap::{Args, ValueEnum};
use dunlin_api::{Exit, ServiceQuery};
use dunlin_compose::{ComposeError, Disk, Files as _, Project};
use dunlin_deploy::{Kind, Options, Source, Submission};
use dunlin_state::model::ServiceKey;
use serde_json::{Value, json};

use super::deploy::{self, Draft, images::PullArgs};
use super::sharing::{self, ShareArgs};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// How many candidate names one request checks in the search for a free one.
const NAMES_AT_ONCE: u32 = 50;

/// Arguments of `dunlin run`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  dunlin run -p 8080:80 --replicas 3 nginx:1.27
  dunlin run --http app.example.org nginx:1.27
  dunlin run --name clock -- sh -c 'while date; do sleep 1; done'")]
pub struct RunArgs {
    /// The service's name; by default derived from the image or the program
    #[arg(long)]
    pub name: Option<String>,
    /// How many replicas
    #[arg(long, conflicts_with = "global")]
    pub replicas: Option<u32>,
    /// One replica on every node that matches
    #[arg(long)]
    pub global: bool,
    /// An environment variable; without a value, it is taken from the current environment
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    pub env: Vec<String>,
    /// A port to publish
    #[arg(short, long, value_name = "[[IP:]PUBLISHED:]PORT[/udp]")]
    pub publish: Vec<String>,
    /// Route HTTP requests for this host to the service, through every node's HTTP proxy; the port is the service's
    #[arg(long, value_name = "HOST[:PORT][/PATH]")]
    pub http: Vec<String>,
    /// A named volume or a host's directory
    #[arg(short, long, value_name = "SOURCE:TARGET[:ro]")]
    pub volume: Vec<String>,
    /// A network to join, shared within the namespace; '*/NAME' for a cluster-wide network
    #[arg(long, value_name = "NAME")]
    pub network: Vec<String>,
    /// Cores that each replica reserves and may use, such as 0.5
    #[arg(long, value_name = "CORES")]
    pub cpus: Option<String>,
    /// Memory that each replica reserves and may use, such as 512m
    #[arg(short, long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// A condition on nodes, such as node.labels.zone==north
    #[arg(long, value_name = "EXPRESSION")]
    pub constraint: Vec<String>,
    /// The runtime that starts the replicas
    #[arg(long, value_enum)]
    pub runtime: Option<RuntimeWord>,
    /// When to restart replicas that exit: no, on-failure[:N], always
    #[arg(long, value_name = "POLICY")]
    pub restart: Option<String>,
    /// A label for the containers
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    pub label: Vec<String>,
    /// User to run as
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIRECTORY")]
    pub workdir: Option<String>,
    /// The pull policy.
    #[command(flatten)]
    pub pull: PullArgs,
    /// Confirmation of shared volumes.
    #[command(flatten)]
    pub share: ShareArgs,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
    /// The image
    #[arg(required_unless_present = "process", value_name = "IMAGE")]
    pub image: Option<String>,
    /// The command to run in the image
    #[arg(value_name = "COMMAND", allow_hyphen_values = true)]
    pub command: Vec<String>,
    /// A command to run as a host process, or in the image when there is one
    #[arg(last = true, value_name = "COMMAND", conflicts_with = "command")]
    pub process: Vec<String>,
}

/// A runtime on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RuntimeWord {
    /// Docker when its socket answers and the service names an image, else processes
    Auto,
    /// Supervised host processes
    Process,
    /// Docker or Podman
    Docker,
}

/// Creates the service and waits until it is ready.
pub async fn run(args: &RunArgs, context: &mut Context) -> Result<Exit, Failure> {
    let key = name(args, context).await?;
    let options = Options {
        kind: Kind::Single,
        share_data: args.share.yes,
        accept: args.share.risks.list(),
        pull: args.pull.when(),
        ..Options::default()
    };
    let (source, project) = read(args, &key, context)?;
    let mut draft = Draft::new(source, options, Some(project), context);
    let decision = draft.decide(context).await?;
    if !args.share.accepted().share_data {
        for service in &decision.request.services {
            sharing::check_new(service, context)?;
        }
    }
    let project = draft.finish(&decision, &args.wait, context).await?;
    let ended = deploy::wait(&project, &decision.request, &args.wait, context).await?;
    super::status::report(
        &decision.request,
        (!args.wait.detach).then_some(ended),
        context,
    )
    .await
}

impl RunArgs {
    fn words(&self) -> &[String] {
        if self.process.is_empty() {
            &self.command
        } else {
            &self.process
        }
    }

    fn runtime(&self) -> RuntimeWord {
        match (self.runtime, &self.image) {
            (Some(given), _) => given,
            (None, None) => RuntimeWord::Process,
            (None, Some(_)) => RuntimeWord::Auto,
        }
    }
}

/// The service's name: the given one, which must be free, or a free one derived from the image or program.
async fn name(args: &RunArgs, context: &Context) -> Result<ServiceKey, Failure> {
    if let Some(given) = &args.name {
        let key = context.exact(given)?;
        if !taken(std::slice::from_ref(&key), context).await?.is_empty() {
            return Err(Failure::Refused {
                message: format!("a service {given} exists already"),
                hint: Some(format!(
                    "`dunlin rm {given}` removes it; `dunlin deploy` changes it"
                )),
            });
        }
        return Ok(key);
    }
    let runs = args.image.as_ref().or(args.words().first());
    let base = base_name(runs.map(String::as_str).unwrap_or_default());
    let mut from = 1_u32;
    loop {
        let names = (from..from + NAMES_AT_ONCE).map(|number| match number {
            1 => context.exact(&base),
            _ => context.exact(&format!("{base}-{number}")),
        });
        let names: Vec<ServiceKey> = names.collect::<Result<_, _>>()?;
        let taken = taken(&names, context).await?;
        if let Some(free) = names.into_iter().find(|name| !taken.contains(name)) {
            return Ok(free);
        }
        from += NAMES_AT_ONCE;
    }
}

/// The names among these that existing services have.
async fn taken(names: &[ServiceKey], context: &Context) -> Result<BTreeSet<ServiceKey>, Failure> {
    let query = ServiceQuery::named(names.iter().map(ServiceKey::name));
    let listed = context.client.services(&query).await?;
    Ok(listed.into_iter().map(|s| s.service).collect())
}

/// A DNS label from an image reference or a program's path: `ghcr.io/a/Web_App:1.2` gives
/// `web-app`.
fn base_name(runs: &str) -> String {
    /// Room for `-` and a number within the 63 characters of a label.
    const MAX: usize = 50;
    let without_digest = runs.split('@').next().unwrap_or_default();
    let last = without_digest.rsplit('/').next().unwrap_or_default();
    let stem = last.split(':').next().unwrap_or_default();
    let label: String = stem
        .chars()
        .map(|c| {
            if c.is_ascii_alphanumeric() {
                c.to_ascii_lowercase()
            } else {
                '-'
            }
        })
        .take(MAX)
        .collect();
    match label.trim_matches('-') {
        "" => "service".to_owned(),
        label => label.to_owned(),
    }
}

fn read(
    args: &RunArgs,
    key: &ServiceKey,
    context: &mut Context,
) -> Result<(Source, Project), Failure> {
    let here = Disk
        .absolute(Path::new("."))
        .map_err(|source| Failure::System {
            message: "cannot find the working directory".to_owned(),
            source,
        })?;
    let (document, namespace) = (
        document(args, key.name()).to_string(),
        key.namespace().to_owned(),
    );
    let project = Submission::read_arguments(
        &document,
        (&here, &namespace),
        &crate::environment::variables(),
    );
    let mut project = project.map_err(|faults| refuse(&faults, key))?;
    // There is no file, so the warnings are printed without line numbers.
    for warning in std::mem::take(&mut project.warnings) {
        context.out.note(format!("warning: {}", warning.text))?;
    }
    Ok((
        Source::Arguments {
            document,
            directory: here,
            namespace,
        },
        project,
    ))
}

/// The options as a Compose document in JSON, which is valid YAML.
fn document(args: &RunArgs, name: &str) -> Value {
    let runtime = match args.runtime() {
        RuntimeWord::Auto => "auto",
        RuntimeWord::Process => "process",
        RuntimeWord::Docker => "docker",
    };
    let mut service = json!({ "x-dunlin": { "runtime": runtime } });
    if !args.http.is_empty() {
        service["x-dunlin"]["http"] = literals(&args.http);
    }
    let mut set = |key: &str, value: Value| {
        let empty = match &value {
            Value::Null => true,
            Value::Array(list) => list.is_empty(),
            Value::Object(map) => map.is_empty(),
            Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
        };
        if !empty {
            service[key] = value;
        }
    };
    set("image", literal(args.image.as_ref()));
    set("command", literals(args.words()));
    set("environment", literals(&args.env));
    set("ports", literals(&args.publish));
    set("volumes", literals(&args.volume));
    let networks: serde_json::Map<String, Value> =
        args.network.iter().map(|text| network(text)).collect();
    let joined: Vec<&String> = networks.keys().collect();
    set("networks", json!(joined));
    set("labels", literals(&args.label));
    set("restart", literal(args.restart.as_ref()));
    set("user", literal(args.user.as_ref()));
    set("working_dir", literal(args.workdir.as_ref()));
    set("deploy", deployment(args));
    let volumes: serde_json::Map<String, Value> = args
        .volume
        .iter()
        .filter_map(|volume| volume.split_once(':'))
        .filter(|(source, _)| !source.starts_with(['/', '.', '~']))
        .map(|(source, _)| (source.to_owned(), json!({ "name": dollars(source) })))
        .collect();
    json!({ "name": name, "services": { name: service }, "volumes": volumes, "networks": networks })
}

/// The key and declaration of a network; `*/NAME` is an external one.
fn network(text: &str) -> (String, Value) {
    match text.strip_prefix("*/") {
        Some(name) => (dollars(name), json!({ "external": true })),
        None => (dollars(text), json!({})),
    }
}

fn deployment(args: &RunArgs) -> Value {
    let mut amount = serde_json::Map::new();
    if let Some(cpus) = &args.cpus {
        amount.insert("cpus".to_owned(), literal(Some(cpus)));
    }
    if let Some(memory) = &args.memory {
        amount.insert("memory".to_owned(), literal(Some(memory)));
    }
    let mut deployment = serde_json::Map::new();
    if !amount.is_empty() {
        let both = json!({ "reservations": amount.clone(), "limits": amount });
        deployment.insert("resources".to_owned(), both);
    }
    if !args.constraint.is_empty() {
        let constraints = json!({ "constraints": literals(&args.constraint) });
        deployment.insert("placement".to_owned(), constraints);
    }
    if args.global {
        deployment.insert("mode".to_owned(), json!("global"));
    } else {
        deployment.insert("replicas".to_owned(), json!(args.replicas.unwrap_or(1)));
    }
    Value::Object(deployment)
}

fn literal(text: Option<&String>) -> Value {
    text.map_or(Value::Null, |text| Value::String(dollars(text)))
}

fn literals(texts: &[String]) -> Value {
    texts.iter().map(|text| dollars(text)).collect()
}

/// Escapes `$`: the shell has already expanded variables, so any that is left is literal.
fn dollars(text: &str) -> String {
    text.replace('$', "$$")
}

/// Reports each error under the flag that caused it.
fn refuse(faults: &[ComposeError], key: &ServiceKey) -> Failure {
    let prefix = format!("services.{}.", key.name());
    let each = faults.iter().map(|fault| {
        let path = fault.path.strip_prefix(&prefix).unwrap_or(&fault.path);
        match flag(path) {
            Some(flag) => format!("{flag}: {}", fault.message),
            None => fault.message.clone(),
        }
    });
    Failure::Usage {
        message: each
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect::<Vec<_>>()
            .join("; "),
        hint: faults.iter().find_map(|fault| fault.hint.clone()),
    }
}

/// The flag that fills in a key of the document.
fn flag(path: &str) -> Option<&'static str> {
    const FLAGS: [(&str, &str); 16] = [
        ("image", "IMAGE"),
        ("command", "COMMAND"),
        ("environment", "--env"),
        ("ports", "--publish"),
        ("volumes", "--volume"),
        ("x-dunlin.http", "--http"),
        ("networks", "--network"),
        ("labels", "--label"),
        ("restart", "--restart"),
        ("user", "--user"),
        ("working_dir", "--workdir"),
        ("deploy.replicas", "--replicas"),
        ("deploy.resources.reservations.cpus", "--cpus"),
        ("deploy.resources.limits.cpus", "--cpus"),
        ("deploy.resources.reservations.memory", "--memory"),
        ("deploy.resources.limits.memory", "--memory"),
    ];
    if path.starts_with("deploy.placement.constraints") {
        return Some("--constraint");
    }
    FLAGS
        .iter()
        .find(|(key, _)| path.starts_with(key))
        .map(|(_, flag)| *flag)
}
