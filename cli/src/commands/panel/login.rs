//! `dunlin panel login`: OpenID Connect for the panel.

use std::collections::BTreeMap;

use clap::Args;
use data_encoding::BASE64;
use dunlin_api::{Exit, ItemRequest};
use dunlin_api::{ProviderCheck, RoleList};
use dunlin_state::model::{ItemKind, PanelLogin, PanelSite};
use dunlin_trust::Role;

use super::publish::{read, write};
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin panel login`.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// The provider, such as https://accounts.example.org; `off` for tickets only
    #[arg(value_name = "ISSUER")]
    pub issuer: String,
    /// The client id that the provider gave the panel. Its redirect URI is https://HOST/login/return
    #[arg(long, value_name = "ID", default_value = "dunlin")]
    pub client: String,
    /// A file with the client secret, if the provider gave one
    #[arg(long, value_name = "FILE")]
    pub secret: Option<std::path::PathBuf>,
    /// The role of an email address, of `openid:SUBJECT`, of `group:NAME`, or of all addresses of a domain: ann@example.org=operator,
    /// @example.org=viewer
    #[arg(long, value_name = "WHO=ROLE", value_parser = rule)]
    pub allow: Vec<(String, String)>,
    /// Accept addresses of which the provider does not say whether they are verified. Only for providers where people
    /// cannot choose their address
    #[arg(long)]
    pub trust_email: bool,
    /// Take addresses from this claim, such as email or preferred_username, and count them as verified. Only for providers
    /// where people cannot choose its value
    #[arg(long, value_name = "CLAIM")]
    pub address_claim: Option<String>,
    /// Take groups from this claim, such as roles [default: groups]
    #[arg(long, value_name = "CLAIM")]
    pub groups_claim: Option<String>,
}

pub(super) async fn run(args: &LoginArgs, context: &mut Context) -> Result<Exit, Failure> {
    let Some(mut site) = read(context).await? else {
        return Err(Failure::Refused {
            message: "the panel is not published".to_owned(),
            hint: Some("begin with `dunlin panel publish panel.example.org`".to_owned()),
        });
    };
    site.login = match args.issuer.as_str() {
        "off" => None,
        _ => {
            let login = login(args, &context.client.roles().await?)?;
            let issuer = login.issuer.clone();
            context
                .client
                .check_provider(&ProviderCheck { issuer })
                .await?;
            Some(login)
        }
    };
    if let Some(file) = &args.secret {
        let secret = std::fs::read_to_string(file).map_err(|source| Failure::System {
            message: format!("cannot read {}", file.display()),
            source,
        })?;
        let request = ItemRequest {
            value: BASE64.encode(secret.trim().as_bytes()),
            labels: None,
            existing: None,
        };
        let key = PanelSite::secret().map_err(|bad| Failure::usage(bad.to_string()))?;
        context
            .client
            .put_item(ItemKind::Secret, &key, &request)
            .await?;
    }
    let changed = write(&site, context).await?;
    if context.json {
        context.out.json(&changed)?;
        return Ok(Exit::Ok);
    }
    let text = match &site.login {
        Some(login) => format!(
            "People log in to https://{}/ by {}, or with a ticket",
            site.host, login.issuer
        ),
        None => format!("People log in to https://{}/ with a ticket", site.host),
    };
    context.out.line(text)?;
    Ok(Exit::Ok)
}

/// The name of an LDAP group has `=` in it, and no role has.
fn rule(text: &str) -> Result<(String, String), &'static str> {
    let (who, role) = text.rsplit_once('=').ok_or("write WHO=ROLE")?;
    Ok((who.to_owned(), role.to_owned()))
}

fn login(args: &LoginArgs, defined: &RoleList) -> Result<PanelLogin, Failure> {
    if !args.issuer.starts_with("https://") && !args.issuer.starts_with("http://127.") {
        let text = format!("'{}' does not begin with https://", args.issuer);
        return Err(Failure::usage(text));
    }
    if args.allow.is_empty() {
        return Err(Failure::Usage {
            message: "no account may log in".to_owned(),
            hint: Some("say who may: --allow ann@example.org=operator".to_owned()),
        });
    }
    let mut roles = BTreeMap::new();
    for (who, role) in &args.allow {
        let name = role.split(':').next().unwrap_or_default();
        let is_defined = name != "admin" && defined.roles.contains_key(name);
        let known: Role = role
            .replacen(name, "operator", is_defined.into())
            .parse()
            .map_err(|bad| Failure::usage(format!("--allow: {bad}")))?;
        if let Role::Node | Role::Admin = known {
            return Err(Failure::Usage {
                message: format!("--allow: a login cannot give the role {known}"),
                hint: Some(
                    "use viewer, operator or operator:NAMESPACE; admins log in with a ticket"
                        .to_owned(),
                ),
            });
        }
        let begins = |prefix| {
            who.strip_prefix(prefix)
                .is_some_and(|rest| !rest.is_empty())
        };
        if !begins(PanelLogin::GROUP)
            && !begins(PanelLogin::SUBJECT)
            && who
                .split_once('@')
                .is_none_or(|(_, domain)| domain.is_empty())
        {
            return Err(Failure::usage(format!(
                "--allow: '{who}' is not an address, @DOMAIN, group:NAME or openid:SUBJECT"
            )));
        }
        roles.insert(
            if begins(PanelLogin::SUBJECT) {
                who.clone()
            } else {
                who.to_ascii_lowercase()
            },
            role.clone(),
        );
    }
    Ok(PanelLogin {
        issuer: args.issuer.trim_end_matches('/').to_owned(),
        client: args.client.clone(),
        roles,
        trust_email: args.trust_email,
        address_claim: args.address_claim.clone(),
        groups_claim: args.groups_claim.clone(),
    })
}
