//! `dunlin login`: lets nodes fetch images from a private registry.
//!
//! A login is a secret with a reserved name. It is encrypted and belongs to a namespace, and its key goes to the nodes
//! that run replicas with images from that registry.

use std::collections::BTreeMap;
use std::io::Read as _;

use clap::Args;
use dunlin_api::client::ClientError;
use dunlin_api::{ErrorCode, Exit, ItemQuery, ItemRequest};
use dunlin_state::model::{ItemKind, RegistryLogin, registry};
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};
use crate::prompt;
use crate::registries::DockerLogins;

/// The most bytes read of a password. Passwords are far shorter, but some registries take a whole key as one.
const MAX_PASSWORD: u64 = 16 * 1024;

const OTHERWISE: &str =
    "no terminal to ask for the login: give -u USER, and the password with --password-stdin";

/// Arguments of `dunlin login`.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// The registry, such as ghcr.io or host:5000 [default: docker.io]
    #[arg(value_name = "REGISTRY")]
    pub registry: Option<String>,
    /// The user name [default: this user's Docker login, else prompt for it]
    #[arg(short, long, value_name = "USER")]
    pub username: Option<String>,
    /// The password or token; other users of this host may see it on the command line
    #[arg(
        short,
        long,
        value_name = "PASSWORD",
        conflicts_with = "password_stdin"
    )]
    pub password: Option<String>,
    /// Read the password from standard input
    #[arg(long, requires = "username")]
    pub password_stdin: bool,
    /// Let the nodes renew the login with their program docker-credential-NAME, such as ecr-login or gcr
    #[arg(long, value_name = "NAME", requires = "registry", conflicts_with_all = ["username", "password"])]
    pub helper: Option<String>,
    /// List the stored logins
    #[arg(long, conflicts_with_all = ["registry", "username", "password"])]
    pub list: bool,
}

/// Stores a login for one namespace, or for all of them.
pub async fn run(args: &LoginArgs, context: &mut Context) -> Result<Exit, Failure> {
    if args.list {
        return list(context).await;
    }
    let registry = named(args.registry.as_deref())?;
    if let Some(helper) = args.helper.clone() {
        if context.namespace.is_some() {
            return Err(Failure::usage(
                "a helper's login is for all namespaces: leave out -n",
            ));
        }
        let text = format!(
            "logged in to {registry} for all namespaces; nodes with docker-credential-{helper} renew the login"
        );
        let request = dunlin_api::RegistryHelper { registry, helper };
        let answer = super::operation::patient(&context.client)
            .use_registry_helper(&request)
            .await?;
        super::user::report(context, &answer, &text)?;
        return Ok(Exit::Ok);
    }
    let namespace = namespace(context);
    let login = login(args, &registry, context).await?;
    let is_checked = check(&namespace, &registry, &login, context).await?;
    let key = RegistryLogin::key(&namespace, &registry);
    let key = key.map_err(|bad| Failure::usage(bad.to_string()))?;
    let labels = BTreeMap::from([(RegistryLogin::LABEL.to_owned(), registry.clone())]);
    let request = request(&login, labels)?;
    let put = context.client.put_item(ItemKind::Secret, &key, &request);
    put.await.map_err(|error| explain(error, context))?;
    if context.json {
        let namespace = context.namespace.clone();
        let answer = json!({ "registry": registry, "namespace": namespace, "checked": is_checked });
        context.out.json(&answer)?;
    } else {
        let place = place(context);
        context
            .out
            .line(format!("logged in to {registry} for {place}"))?;
    }
    Ok(Exit::Ok)
}

pub(super) fn request(
    login: &RegistryLogin,
    labels: BTreeMap<String, String>,
) -> Result<ItemRequest, Failure> {
    let value = serde_json::to_vec(login).map_err(|error| Failure::Ended(error.to_string()))?;
    Ok(ItemRequest {
        value: data_encoding::BASE64.encode(&value),
        labels: Some(labels),
        existing: None,
    })
}

/// Normalises and checks the registry that the user named.
pub(super) fn named(text: Option<&str>) -> Result<String, Failure> {
    let text = text.unwrap_or_default();
    let host = registry(text);
    let fine = |c: char| c.is_ascii_alphanumeric() || "-.:[]".contains(c);
    match host.chars().all(fine)
        && host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
    {
        true => Ok(host),
        false => Err(Failure::Usage {
            message: format!("'{text}' is not a registry"),
            hint: Some(
                "give the part of an image name before the first slash, such as ghcr.io".to_owned(),
            ),
        }),
    }
}

pub(super) fn namespace(context: &Context) -> String {
    let given = context.namespace.clone();
    given.unwrap_or_else(|| RegistryLogin::EVERYWHERE.to_owned())
}

pub(super) fn place(context: &Context) -> String {
    match &context.namespace {
        Some(namespace) => format!("namespace '{namespace}'"),
        None => "all namespaces".to_owned(),
    }
}

/// Adds a hint: a user who may not store a login for all namespaces may be allowed to for one.
pub(super) fn explain(error: ClientError, context: &Context) -> Failure {
    match error {
        ClientError::Answered(body)
            if body.code == ErrorCode::Forbidden && context.namespace.is_none() =>
        {
            let hint = "use `-n NAMESPACE` for a namespace that you may change; without it, the login is for all namespaces";
            ClientError::Answered(body.with_hint(hint)).into()
        }
        other => other.into(),
    }
}

/// Gets the login from the command line, from Docker, or from a prompt.
async fn login(
    args: &LoginArgs,
    registry: &str,
    context: &mut Context,
) -> Result<RegistryLogin, Failure> {
    if args.username.is_none() && args.password.is_none() {
        let known = match DockerLogins::read() {
            Ok(known) => known.get(registry).await,
            Err(error) => Err(error),
        };
        match known {
            Ok(Some(login)) => {
                let text = format!("using this user's Docker login to {registry}");
                context.out.note(text)?;
                return Ok(login);
            }
            Ok(None) => {}
            Err(error) => context.out.note(format!("warning: {error}"))?,
        }
    }
    let username = match &args.username {
        Some(username) => username.clone(),
        None => prompt::line("User: ", OTHERWISE)?,
    };
    let password = match &args.password {
        Some(password) => password.clone(),
        None if args.password_stdin => read_password()?,
        None => prompt::hidden("Password: ", OTHERWISE)?,
    };
    if username.is_empty() || password.is_empty() {
        return Err(Failure::usage("a login has a user and a password"));
    }
    Ok(RegistryLogin {
        username,
        password,
        ..RegistryLogin::default()
    })
}

fn read_password() -> Result<String, Failure> {
    let mut text = String::new();
    let read = std::io::stdin()
        .lock()
        .take(MAX_PASSWORD)
        .read_to_string(&mut text);
    read.map_err(|source| Failure::System {
        message: "cannot read the password from standard input".to_owned(),
        source,
    })?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Checks the login at the registry. An unreachable registry is no error, since it may answer later.
async fn check(
    namespace: &str,
    registry: &str,
    login: &RegistryLogin,
    context: &mut Context,
) -> Result<bool, Failure> {
    let reason = match context.client.check_login(namespace, registry, login).await {
        Ok(verdict) => match (verdict.opens, verdict.reason) {
            (Some(true), _) => return Ok(true),
            (Some(false), reason) => {
                let reason = reason.unwrap_or_default();
                return Err(Failure::Refused {
                    message: format!("{registry} refuses the login: {reason}; nothing was stored"),
                    hint: None,
                });
            }
            (None, reason) => reason.unwrap_or_default(),
        },
        Err(error) => return Err(explain(error, context)),
    };
    let text = format!("warning: the login to {registry} could not be verified: {reason}");
    context.out.note(text)?;
    Ok(false)
}

async fn list(context: &mut Context) -> Result<Exit, Failure> {
    let query = ItemQuery {
        namespace: context.namespace.clone(),
    };
    let mut logins = context.client.items(ItemKind::Secret, &query).await?;
    logins.retain(|item| item.labels.contains_key(RegistryLogin::LABEL));
    if context.json {
        let shown = logins.iter().map(|login| {
            let namespace = login.name.namespace();
            let is_global = namespace == RegistryLogin::EVERYWHERE;
            json!({
                "registry": login.labels.get(RegistryLogin::LABEL),
                "namespace": (!is_global).then_some(namespace),
                "updated": login.updated,
                "used_by": login.used_by,
            })
        });
        context.out.json(&shown.collect::<Vec<_>>())?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["REGISTRY", "NAMESPACE", "UPDATED", "USED BY"]).prose(&["USED BY"]);
    for login in &logins {
        let users: Vec<String> = login.used_by.iter().map(|s| context.display(s)).collect();
        let registry = login.labels.get(RegistryLogin::LABEL);
        table.row([
            Cell::from(registry.cloned().unwrap_or_default()),
            match login.name.namespace() {
                RegistryLogin::EVERYWHERE => Cell::toned("all", Tone::Dim),
                namespace => Cell::from(namespace),
            },
            Cell::from(context.out.age(login.updated)),
            match users.is_empty() {
                true => Cell::toned("no service", Tone::Dim),
                false => Cell::from(users.join(", ")),
            },
        ]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}
