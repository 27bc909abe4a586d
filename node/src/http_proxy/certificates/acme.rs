//! Orders certificates from a public authority by ACME (RFC 8555).

mod again;
mod dns;
mod https;

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeType, ExternalAccountKey,
    Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::time::timeout;

use self::again::{again, is_unknown_account};
use self::dns::Records;
use self::https::Https;
use super::alpn;
use super::bundle::Bundle;
use crate::http_proxy::AcmeConfig;

/// Under which name the account at an authority is kept, followed by the authority's directory.
pub(super) const ACCOUNT: &str = "(account) ";

pub(super) const BY: &str = "acme";

/// How long an order may take in all. Authorities answer within seconds, and may be slow under load.
const PATIENCE: Duration = Duration::from_secs(120);

/// The same where a name is checked in DNS: new records take their time to be seen.
const DNS_PATIENCE: Duration = Duration::from_secs(900);

/// Pause until the authority is first asked how it gets on. It doubles.
const FIRST_LOOK: Duration = Duration::from_millis(150);

/// What an order makes known before it is done.
pub(super) enum Progress<'a> {
    /// What the authority will want to read at a token, or that it will not any more.
    Proof(&'a str, Option<String>),
    /// A new account, which further orders use whatever becomes of this one.
    Account(String),
}

/// Orders a certificate for a name. The account that is known may have a key that a removed node has too.
pub(super) async fn order(
    config: &AcmeConfig,
    known: Option<(String, bool)>,
    wanted: (&str, Option<&Bundle>, bool),
    report: impl Fn(Progress<'_>) + Send + Sync,
    now: u64,
) -> Result<Bundle, String> {
    let https = Https::new(config.root.as_deref())?;
    let ordering = async {
        let is_lost = known.as_ref().is_some_and(|(_, is_lost)| *is_lost);
        let known = known.map(|(account, _)| account);
        let mut account = account(config, known.clone(), &https, &report).await?;
        if is_lost {
            change_key(&mut account, config, &report).await?;
        }
        let ordered = match ordered(config, &account, wanted, &report).await {
            Err(error) if known.is_some() && is_unknown_account(&error) => {
                let account = self::account(config, None, &https, &report).await?;
                ordered(config, &account, wanted, &report).await
            }
            ordered => ordered,
        };
        let (chain, key) = ordered?;
        Ok(Bundle {
            chain,
            key,
            made: now,
            by: BY.to_owned(),
            ..Bundle::default()
        })
    };
    let patience = match &config.dns {
        Some(_) => DNS_PATIENCE,
        None => PATIENCE,
    };
    let ordered: Result<Bundle, instant_acme::Error> = match timeout(patience, ordering).await {
        Ok(ordered) => ordered,
        Err(_elapsed) => return Err(format!("{} took too long", config.directory)),
    };
    ordered.map_err(|error| format!("{} refused: {error}", config.directory))
}

async fn ordered(
    config: &AcmeConfig,
    account: &Account,
    (name, old, only_tls): (&str, Option<&Bundle>, bool),
    report: &(impl Fn(Progress<'_>) + Send + Sync),
) -> Result<(String, String), instant_acme::Error> {
    match &config.dns {
        Some(program) => by_dns(account, (name, old), Records::new(program)).await,
        None => certificate(account, (name, old, only_tls), report).await,
    }
}

/// Has the authority take another key for the account, and no longer the one from before.
async fn change_key(
    account: &mut Account,
    config: &AcmeConfig,
    report: &(impl Fn(Progress<'_>) + Send + Sync),
) -> Result<(), instant_acme::Error> {
    match again!(account.update_key()) {
        Ok(credentials) => report(Progress::Account(serde_json::to_string(&credentials)?)),
        // The order finds out that the account is gone, and opens another one.
        Err(error) if is_unknown_account(&error) => {}
        Err(error) => {
            let directory = &config.directory;
            tracing::warn!(
                %error,
                "a removed node knows the key of the account at {directory}, which does not change it"
            );
        }
    }
    Ok(())
}

/// When the authority wants a certificate renewed, in seconds since 1970, and after how many seconds to ask again.
pub(super) async fn window(
    config: &AcmeConfig,
    account: String,
    bundle: &Bundle,
) -> Result<((u64, u64), u64), String> {
    let https = Https::new(config.root.as_deref())?;
    let asking = async {
        let account = self::account(config, Some(account), &https, &|_: Progress<'_>| {}).await?;
        let id = identifier(bundle).ok_or("a certificate that can be named")?;
        account.renewal_info(&id).await
    };
    let asked = timeout(PATIENCE, asking)
        .await
        .map_err(|late| late.to_string())?;
    let (info, again) = asked.map_err(|error: instant_acme::Error| error.to_string())?;
    let seconds = |time: i64| u64::try_from(time).unwrap_or_default();
    let window = info.suggested_window;
    let window = (
        seconds(window.start.unix_timestamp()),
        seconds(window.end.unix_timestamp()),
    );
    Ok((window, again.as_secs()))
}

/// How an authority calls a certificate.
fn identifier(bundle: &Bundle) -> Option<CertificateIdentifier<'static>> {
    let certificate = CertificateDer::from_pem_slice(bundle.chain.as_bytes()).ok()?;
    let identifier = CertificateIdentifier::try_from(&certificate).ok()?;
    Some(identifier.into_owned())
}

/// Begins an order. An authority that knows which certificate it replaces counts it to none of its limits.
async fn begin(
    account: &Account,
    name: &str,
    old: Option<&Bundle>,
) -> Result<Order, instant_acme::Error> {
    let names = [Identifier::Dns(name.to_owned())];
    if let Some(old) = old.and_then(identifier) {
        // Not every authority knows that, and one may have been replaced already.
        let replacing = NewOrder::new(&names).replaces(old);
        if let Ok(order) = again!(account.new_order(&replacing)) {
            return Ok(order);
        }
    }
    let new = NewOrder::new(&names);
    again!(account.new_order(&new))
}

/// The account that is known, or a new one.
async fn account(
    config: &AcmeConfig,
    known: Option<String>,
    https: &Https,
    report: &(impl Fn(Progress<'_>) + Send + Sync),
) -> Result<Account, instant_acme::Error> {
    let builder = || Account::builder_with_http(Box::new(https.clone()));
    if let Some(known) = known {
        return again!(async {
            let credentials = serde_json::from_str(&known)?;
            builder().from_credentials(credentials).await
        });
    }
    let contact = config.contact.as_ref().map(|mail| format!("mailto:{mail}"));
    let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
    let new = NewAccount {
        contact: &contact,
        // People agree by naming the authority: nothing is ordered otherwise.
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let binding = config.binding.as_ref();
    let binding = binding.map(|known| ExternalAccountKey::new(known.id.clone(), &known.key));
    let created = again!(builder().create(&new, config.directory.clone(), binding.as_ref()));
    let (account, credentials) = created?;
    report(Progress::Account(serde_json::to_string(&credentials)?));
    Ok(account)
}

async fn certificate(
    account: &Account,
    (name, old, only_tls): (&str, Option<&Bundle>, bool),
    report: &(impl Fn(Progress<'_>) + Send + Sync),
) -> Result<(String, String), instant_acme::Error> {
    let mut order = begin(account, name, old).await?;
    let mut tokens = Vec::new();
    let proven = again!(prove(&mut order, (name, only_tls), &mut tokens, report));
    let ready = match proven {
        Ok(()) => checked(&mut order).await,
        Err(error) => Err(error),
    };
    for token in &tokens {
        report(Progress::Proof(token, None));
    }
    finish(order, ready?).await
}

/// Shows what proves that the name is ours, and has the authority look.
async fn prove(
    order: &mut Order,
    (name, only_tls): (&str, bool),
    tokens: &mut Vec<String>,
    report: &(impl Fn(Progress<'_>) + Send + Sync),
) -> Result<(), instant_acme::Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let kind = match only_tls {
            true => ChallengeType::TlsAlpn01,
            false => ChallengeType::Http01,
        };
        let challenge = authorization.challenge(kind);
        let mut challenge = challenge.ok_or("a check by HTTP or TLS among what it offers")?;
        let proof = challenge.key_authorization();
        let (key, proof) = match only_tls {
            true => (alpn::key(name), proof.dns_value()),
            false => (challenge.token.clone(), proof.as_str().to_owned()),
        };
        report(Progress::Proof(&key, Some(proof)));
        tokens.push(key);
        challenge.set_ready().await?;
    }
    Ok(())
}

/// Waits until the authority has looked.
async fn checked(order: &mut Order) -> Result<OrderStatus, instant_acme::Error> {
    let policy = policy();
    again!(order.poll_ready(&policy))
}

fn policy() -> RetryPolicy {
    RetryPolicy::new()
        .initial_delay(FIRST_LOOK)
        .timeout(PATIENCE)
}

/// The certificate of an order whose names have been checked.
async fn finish(
    mut order: Order,
    status: OrderStatus,
) -> Result<(String, String), instant_acme::Error> {
    if status != OrderStatus::Ready {
        return Err(refusal(&mut order).await);
    }
    let key = again!(order.finalize())?;
    let policy = policy();
    let chain = again!(order.poll_certificate(&policy))?;
    Ok((chain, key))
}

/// Has the name checked by records in DNS (`dns-01`), which also vouch for all names below one.
async fn by_dns(
    account: &Account,
    (name, old): (&str, Option<&Bundle>),
    records: Records<'_>,
) -> Result<(String, String), instant_acme::Error> {
    let mut order = begin(account, name, old).await?;
    let record = format!("_acme-challenge.{}", name.trim_start_matches("*."));
    let mut values = Vec::new();
    let proven = again!(record_proof(&mut order, (&record, &records), &mut values));
    let ready = match proven {
        Ok(()) => checked(&mut order).await,
        Err(error) => Err(error),
    };
    for value in &values {
        records.unset(&record, value).await;
    }
    finish(order, ready?).await
}

async fn record_proof(
    order: &mut Order,
    (record, records): (&str, &Records<'_>),
    values: &mut Vec<String>,
) -> Result<(), instant_acme::Error> {
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        if authorization.status == AuthorizationStatus::Valid {
            continue;
        }
        let challenge = authorization.challenge(ChallengeType::Dns01);
        let mut challenge = challenge.ok_or("a check by DNS among what it offers")?;
        let value = challenge.key_authorization().dns_value();
        if !values.contains(&value) {
            records.set(record, &value).await?;
            values.push(value);
        }
        challenge.set_ready().await?;
    }
    Ok(())
}

/// Why the authority did not believe that the name is ours.
async fn refusal(order: &mut Order) -> instant_acme::Error {
    let mut authorizations = order.authorizations();
    while let Some(Ok(mut authorization)) = authorizations.next().await {
        let Ok(state) = authorization.refresh().await else {
            continue;
        };
        let problem = state.challenges.iter().find_map(|c| c.error.clone());
        if let Some(problem) = problem {
            return instant_acme::Error::Api(problem);
        }
    }
    instant_acme::Error::Str("a reason for the refusal")
}
