//! The pages of the cluster's settings, and their actions.

mod plugins;

use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use dunlin_api::{
    AlertAddress, BackupTargetRequest, ErrorBody, ErrorCode, LoginCheck, LogoutRequest, Right,
    TokenRequest, Url, UserRequest, UserTicketRequest, op, routes,
};
use dunlin_base::clock::wall_millis;
use dunlin_panel::{Fields, Nodes, Notice, Outcome, Section, Settings};
use dunlin_state::model::{
    AcmeSetting, ItemKey, PanelSite, Receiver, RegistryLogin, ServiceKey, is_host, registry,
};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::Panel;
use super::actions::unknown;
use super::ask::{Api, item};
use super::git::webhook_notice;
use super::reader::{Answer, Posted, Reader, back, bad, html, number};

type Done = Result<Notice, ErrorBody>;

pub(super) async fn first(reader: Reader) -> impl IntoResponse {
    back(if reader.needs(Right::Admin, "").is_ok() {
        "/settings/people"
    } else {
        "/settings/domains"
    })
}

pub(super) async fn show(reader: Reader, Path(name): Path<String>) -> Answer<Response> {
    page(&reader, &name, Fields::default(), None).await
}

async fn page(reader: &Reader, name: &str, fields: Fields, outcome: Outcome) -> Answer<Response> {
    let page = Settings::PAGES.into_iter().find(|page| page.0 == name);
    let page = page.ok_or_else(|| {
        reader.trouble(ErrorBody::new(
            ErrorCode::NoSuchRoute,
            "the settings have no such page",
        ))
    })?;
    let section = gather(&reader.api, name).await;
    Ok(html(
        Settings {
            page,
            section,
            fields,
            outcome,
        }
        .page(&reader.frame),
    )
    .into_response())
}

async fn gather(api: &Api, page: &str) -> Result<Section, ErrorBody> {
    Ok(match page {
        "people" => Section::People(api.ask::<op::Users>(&()).await?.users),
        "tokens" => Section::Tokens(api.ask::<op::Tokens>(&()).await?.tokens),
        "hosts" => {
            let (lan, may_admit) = (
                api.ask::<op::Lan>(&()).await?,
                api.caller().check(Right::Admin, None).is_ok(),
            );
            Section::Hosts(Box::new(Nodes {
                lan,
                may_admit,
                ..Nodes::default()
            }))
        }
        "domains" => Section::Domains {
            routes: api
                .ask::<op::Routing>(&())
                .await?
                .http_proxy
                .unwrap_or_default()
                .hosts,
            acme: config(api, &AcmeSetting::key().map_err(bad)?)
                .await
                .unwrap_or_default(),
        },
        "plugins" => plugins::gather(api).await?,
        "registries" => Section::Registries(api.ask::<op::Secrets>(&()).await?.items),
        "receivers" => Section::Receivers(api.ask::<op::Alerts>(&()).await?.receivers),
        "backups" => Section::Backups(api.ask::<op::BackupTargets>(&()).await?.targets),
        _ => {
            let (secrets, services, from_git) = tokio::try_join!(
                api.ask::<op::Secrets>(&()),
                api.ask::<op::Services>(&()),
                api.ask::<op::Repositories>(&())
            )?;
            let own = secrets
                .items
                .into_iter()
                .filter(|secret| secret.name.namespace() == PanelSite::NAMESPACE);
            let hooked = Vec::from_iter(
                own.filter_map(|mut secret| secret.labels.remove(PanelSite::WEBHOOK)),
            );
            let services = services
                .services
                .iter()
                .map(|one| one.service.to_string())
                .filter(|name| !hooked.contains(name))
                .collect();
            Section::Webhooks {
                hooked,
                services,
                repositories: from_git.repositories,
            }
        }
    })
}

async fn config<T: DeserializeOwned>(api: &Api, key: &ItemKey) -> Result<Option<T>, ErrorBody> {
    let value = match api.ask::<op::Config>(key).await {
        Err(error) if error.code == ErrorCode::NoSuchItem => return Ok(None),
        found => found?.value.unwrap_or_default(),
    };
    Ok(data_encoding::BASE64
        .decode(value.as_bytes())
        .ok()
        .and_then(|json| serde_json::from_slice(&json).ok()))
}

pub(super) async fn act(
    State(panel): State<Panel>,
    Path(name): Path<String>,
    Posted(reader, fields): Posted,
) -> Answer<Response> {
    let (api, subject) = (&reader.api, fields.get("subject"));
    let done = match (name.as_str(), fields.get("do")) {
        (_, "add") if fields.0.contains_key("name") && !fields.has("name") => {
            Err(bad("the name is empty"))
        }
        ("people", _) => people(api, &fields).await,
        ("plugins", _) => plugins::act(api, &fields).await,
        ("domains", "publish") => publish(api, &fields).await,
        ("domains", _) => certificates(api, &fields).await,
        ("tokens", "add") => add_token(api, &fields).await,
        ("registries", "add") => add_login(api, &fields).await,
        ("receivers", "add") => add_receiver(api, &fields).await,
        ("backups", "add") => add_target(api, &fields).await,
        ("webhooks", "add") => add_webhook(&panel, api, subject).await,
        ("receivers", "test") => test_receiver(api, subject).await,
        (page, "remove") => remove(api, page, subject).await,
        (_, other) => Err(unknown(other)),
    };
    page(
        &reader,
        &name,
        if done.is_ok() {
            Fields::default()
        } else {
            fields
        },
        Some(done),
    )
    .await
}

async fn remove(api: &Api, page: &str, subject: &str) -> Done {
    let removal = match page {
        "tokens" => api.ask::<op::RemoveToken>(subject),
        "backups" => api.ask::<op::RemoveBackupTarget>(subject),
        "webhooks" => api.ask::<op::RemoveSecret>(
            &PanelSite::webhook(&subject.parse().map_err(bad)?).map_err(bad)?,
        ),
        _ => api.ask::<op::RemoveSecret>(&subject.parse().map_err(bad)?),
    };
    removal.await?;
    api.forget(op::Backups::PATH);
    Ok(Notice::new("It is removed."))
}

/// People know the names of projects, which are not always those of their namespaces.
fn namespaces(fields: &Fields) -> Result<Vec<String>, ErrorBody> {
    let names = fields
        .get("only")
        .split([',', ' '])
        .filter(|name| !name.is_empty());
    let all: Vec<_> = names
        .map(|name| {
            dunlin_api::ProjectKey::new("", name)
                .and_then(|key| key.check_new().map(|()| key.namespace))
        })
        .collect::<Result<_, _>>()
        .map_err(bad)?;
    if all.is_empty() && fields.has("only") {
        Err(bad("name a project, or leave that field empty"))
    } else {
        Ok(all)
    }
}

fn namespace(fields: &Fields, all: &str) -> Result<String, ErrorBody> {
    match &namespaces(fields)?[..] {
        [] => Ok(all.to_owned()),
        [one] => Ok(one.clone()),
        _ => Err(bad("name one project, or none for all of them")),
    }
}

fn role(fields: &Fields) -> Result<String, ErrorBody> {
    match (fields.get("role"), namespaces(fields)?.join(",").as_str()) {
        (role, "") => Ok(role.to_owned()),
        ("operator", only) => Ok(format!("operator:{only}")),
        _ => Err(bad("only an operator can be limited to projects")),
    }
}

async fn people(api: &Api, fields: &Fields) -> Done {
    let name = fields.get(if fields.has("name") {
        "name"
    } else {
        "subject"
    });
    let request = UserRequest {
        role: role(fields)?,
    };
    let (change, text) = match fields.get("do") {
        "add" => {
            api.submit::<op::AddUser>(name, &request).await?;
            return ticket(api, name).await;
        }
        "ticket" => return ticket(api, name).await,
        "role" => (
            api.submit::<op::UpdateUser>(name, &request),
            "has the new role",
        ),
        "logout" => (
            api.submit::<op::LogOutUser>(name, &LogoutRequest::default()),
            "is logged out",
        ),
        "remove" => (api.ask::<op::RemoveUser>(name), "is removed"),
        other => return Err(unknown(other)),
    };
    change.await?;
    Ok(Notice::new(format!("{name} {text}.")))
}

async fn ticket(api: &Api, name: &str) -> Done {
    let place = match config::<PanelSite>(api, &PanelSite::config().map_err(bad)?).await? {
        Some(site) => format!("at https://{}/login", site.host),
        None => "once the panel has a name (see “Domains and certificates”)".to_owned(),
    };
    let ticket = api
        .submit::<op::UserTicket>(name, &UserTicketRequest::default())
        .await?
        .ticket;
    Ok(Notice::new(format!("With this ticket, {name} logs in {place}. It works three times within a day, and is shown only now.")).with("Ticket", ticket))
}

async fn add_token(api: &Api, fields: &Fields) -> Done {
    let request = TokenRequest {
        role: role(fields)?,
        ttl_ms: number(fields, "days", "the days", 3_650)?.map(|days| days * 86_400_000),
    };
    let token = api
        .submit::<op::CreateToken>(fields.get("name"), &request)
        .await?
        .token;
    Ok(
        Notice::new("Store the token as DUNLIN_TOKEN in your pipeline. It is shown only now.")
            .with("Token", token),
    )
}

async fn publish(api: &Api, fields: &Fields) -> Done {
    let (host, key) = (
        fields.get("host").trim_end_matches('.').to_lowercase(),
        PanelSite::config().map_err(bad)?,
    );
    if !is_host(&host) || host.starts_with('*') || !host.contains('.') {
        return Err(bad(format!(
            "'{host:.80}' is not a host name such as panel.example.org"
        )));
    }
    let routes = api
        .ask::<op::Routing>(&())
        .await?
        .http_proxy
        .unwrap_or_default()
        .hosts;
    if let Some(route) = routes
        .iter()
        .find(|route| route.host == host && !PanelSite::is(&route.service))
    {
        return Err(bad(format!(
            "{host} belongs to {}: choose another name",
            route.service
        )));
    }
    let site = PanelSite {
        host,
        ..config(api, &key).await?.unwrap_or_default()
    };
    api.submit::<op::PutConfig>(&key, &item(&json!(site).to_string(), None))
        .await?;
    Ok(Notice::new(format!(
        "Every node serves the panel at https://{}/",
        site.host
    )))
}

async fn certificates(api: &Api, fields: &Fields) -> Done {
    let key = AcmeSetting::key().map_err(bad)?;
    let setting = match fields.get("do") {
        "enable" => {
            let (email, directory) = (
                fields.get("email").to_owned(),
                fields
                    .given("directory")
                    .unwrap_or_else(|| AcmeSetting::LETS_ENCRYPT.to_owned()),
            );
            if !AcmeSetting::is_email(&email) {
                return Err(bad(format!("'{email:.80}' is not an e-mail address")));
            }
            if !directory
                .parse::<Url>()
                .is_ok_and(|url| url.scheme == "https")
            {
                return Err(bad(
                    "the ACME directory is an address that begins with https://",
                ));
            }
            AcmeSetting {
                email,
                directory,
                ..AcmeSetting::default()
            }
        }
        "retry" => config(api, &key)
            .await?
            .ok_or_else(|| bad("public certificates are off"))?,
        "disable" => {
            api.ask::<op::RemoveConfig>(&key).await?;
            // Only an authority with account binding has a secret.
            let _absent = api.ask::<op::RemoveSecret>(&key).await;
            return Ok(Notice::new("The nodes order no more certificates."));
        }
        other => return Err(unknown(other)),
    };
    api.submit::<op::PutConfig>(
        &key,
        &item(
            &json!(AcmeSetting {
                at: wall_millis(),
                ..setting
            })
            .to_string(),
            None,
        ),
    )
    .await?;
    Ok(Notice::new(
        "The nodes now order a certificate for each public host name.",
    ))
}

async fn add_login(api: &Api, fields: &Fields) -> Done {
    let (registry, namespace) = (
        registry(fields.get("registry")),
        namespace(fields, RegistryLogin::EVERYWHERE)?,
    );
    if !registry
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-.:[]".contains(c))
    {
        return Err(bad(
            "a registry is the part of an image's name before the first slash, such as ghcr.io",
        ));
    }
    if !fields.has("user") || !fields.has("password") {
        return Err(bad("a login has a user and a password"));
    }
    let login = RegistryLogin {
        username: fields.get("user").to_owned(),
        password: fields.raw("password").to_owned(),
        ..RegistryLogin::default()
    };
    let (key, request) = (
        RegistryLogin::key(&namespace, &registry).map_err(bad)?,
        item(
            &json!(login).to_string(),
            Some((RegistryLogin::LABEL, registry.clone())),
        ),
    );
    let verdict = api
        .submit::<op::CheckLogin>(
            &namespace,
            &LoginCheck {
                registry: registry.clone(),
                login,
            },
        )
        .await?;
    let text = match (verdict.opens, verdict.reason.unwrap_or_default()) {
        (Some(false), reason) => {
            return Err(bad(format!(
                "{registry} refuses the login: {reason}; nothing was stored"
            )));
        }
        (Some(true), _) => format!("{registry} accepts the login."),
        (None, reason) => format!("The login is stored, but could not be checked: {reason}"),
    };
    api.submit::<op::PutSecret>(&key, &request).await?;
    Ok(Notice::new(text))
}

async fn add_receiver(api: &Api, fields: &Fields) -> Done {
    let (name, shown) = (
        fields.get("name"),
        fields
            .get("address")
            .parse::<AlertAddress>()
            .map_err(bad)?
            .to_string(),
    );
    let key = ItemKey::new(
        &namespace(fields, Receiver::EVERYTHING)?,
        &format!("{}{name}", Receiver::PREFIX),
    );
    let key = key
        .map_err(|_bad| bad("a receiver's name has up to 58 of a-z, A-Z, 0-9, '_', '.' and '-'"))?;
    if api.ask::<op::Secret>(&key).await.is_ok() {
        return Err(bad(format!(
            "there is a receiver '{name}' already: remove it first, or choose another name"
        )));
    }
    api.submit::<op::PutSecret>(
        &key,
        &item(fields.get("address"), Some((Receiver::SHOWN, shown))),
    )
    .await?;
    Ok(Notice::new(format!(
        "{name} gets alerts from now on. “Test” sends it a message."
    )))
}

async fn test_receiver(api: &Api, secret: &str) -> Done {
    api.ask::<op::TestAlert>(&routes::receiver(&secret.parse().map_err(bad)?))
        .await?;
    Ok(Notice::new("The receiver has accepted the message."))
}

async fn add_target(api: &Api, fields: &Fields) -> Done {
    let [address, user, password, region] =
        ["address", "user", "password", "region"].map(|name| fields.get(name).to_owned());
    let request = BackupTargetRequest {
        existing: false,
        address,
        user,
        password,
        region,
        passphrase: fields.given("passphrase"),
        session_token: String::new(),
    };
    let added = api
        .submit::<op::AddBackupTarget>(fields.get("name"), &request)
        .await?;
    api.forget(op::Backups::PATH);
    Ok(match added.passphrase {
        Some(passphrase) => Notice::new("Store the passphrase outside this cluster. It is shown only now, and if all nodes are lost, nothing else opens the backups.").with("Passphrase", passphrase),
        None => Notice::new(format!("{} is added. Backups in it: {}.", added.name, added.backups)),
    })
}

async fn add_webhook(panel: &Panel, api: &Api, service: &str) -> Done {
    let service: ServiceKey = service.parse().map_err(bad)?;
    api.ask::<op::Inspect>(&service).await?;
    let webhook =
        dunlin_services::git::new_webhook(&panel.context, &routes::fill("{}/{}", &service))
            .map_err(|failure| failure.0)?;
    let request = item(
        &webhook.secret,
        Some((PanelSite::WEBHOOK, service.to_string())),
    );
    api.submit::<op::PutSecret>(&PanelSite::webhook(&service).map_err(bad)?, &request)
        .await?;
    Ok(webhook_notice(webhook))
}
