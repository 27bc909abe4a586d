//! Orders certificates from a public authority by ACME (RFC 8555).

mod again;
mod dns;
mod https;

use std::time::Duration;

use dunlin_outbound::Client;
use dunlin_state::model::Phrase;
use instant_acme::{
    Account, AccountBuilder, AuthorizationStatus, CertificateIdentifier, ChallengeType,
    ExternalAccountKey, Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use tokio::time::timeout;

use self::again::again;
use self::again::is_unknown_account;
use self::dns::Records;
use self::https::Https;
use super::alpn;
use super::bundle::Bundle;
use crate::http_proxy::AcmeConfig;

/// Prefix of the name under which an ACME account is stored. The authority's directory URL follows.
pub(super) const ACCOUNT: &str = "(account) ";

pub(super) const BY: &str = "acme";

/// Overall timeout of an order. Authorities answer within seconds but may be slow under load.
const PATIENCE: Duration = Duration::from_secs(120);

/// Timeout of an order with DNS validation. New records take time to propagate.
const DNS_PATIENCE: Duration = Duration::from_secs(900);

/// Initial delay between polls of an order's status. It doubles with each poll.
const FIRST_LOOK: Duration = Duration::from_millis(150);

/// Publishes the response for a challenge token, or withdraws it (`None`).
pub(super) trait Publish: Fn(&str, Option<String>) + Send + Sync {}

impl<T: Fn(&str, Option<String>) + Send + Sync> Publish for T {}

#[derive(Debug)]
pub(super) struct Refused {
    pub(super) reason: String,
    pub(super) is_unknown_account: bool,
}

/// Returns the credentials of a new account. With `lost`, that account gets a new key instead, since a removed node has
/// the old one; `None` if the authority does not change it.
pub(super) async fn register(
    config: &AcmeConfig,
    lost: Option<&str>,
) -> Result<Option<String>, Refused> {
    let registering = async {
        if let Some(lost) = lost {
            let mut account = account(config, lost).await?;
            match again!(account.update_key()) {
                Ok(credentials) => return Ok(Some(serde_json::to_string(&credentials)?)),
                Err(error) if is_unknown_account(&error) => {}
                Err(error) => {
                    let directory = &config.directory;
                    tracing::warn!(
                        %error,
                        "a removed node knows the key of the account at {directory}, which does not change it"
                    );
                    return Ok(None);
                }
            }
        }
        create(config).await.map(Some)
    };
    within(PATIENCE, config, registering).await
}

/// Orders a certificate for a name.
pub(super) async fn order(
    config: &AcmeConfig,
    credentials: &str,
    wanted: (&str, Option<&Bundle>, bool),
    report: &impl Publish,
    now: u64,
) -> Result<Bundle, Refused> {
    let ordering = async {
        let account = account(config, credentials).await?;
        let (chain, key) = ordered(config, &account, wanted, report).await?;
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
    within(patience, config, ordering).await
}

async fn within<T>(
    patience: Duration,
    config: &AcmeConfig,
    work: impl Future<Output = Result<T, instant_acme::Error>>,
) -> Result<T, Refused> {
    let directory = &config.directory;
    let (is_unknown_account, reason) = match timeout(patience, work).await {
        Ok(Ok(done)) => return Ok(done),
        Ok(Err(instant_acme::Error::Other(cause))) if cause.is::<dunlin_outbound::Error>() => (
            false,
            format!("{directory} {}: {cause}", Phrase::AuthorityUnreachable),
        ),
        Ok(Err(error)) => (
            is_unknown_account(&error),
            format!("{directory} refused: {error}"),
        ),
        Err(_elapsed) => (false, format!("{directory} took too long")),
    };
    Err(Refused {
        reason,
        is_unknown_account,
    })
}

async fn ordered(
    config: &AcmeConfig,
    account: &Account,
    (name, old, only_tls): (&str, Option<&Bundle>, bool),
    report: &impl Publish,
) -> Result<(String, String), instant_acme::Error> {
    match &config.dns {
        Some(program) => by_dns(account, (name, old), Records::new(program)).await,
        None => certificate(account, (name, old, only_tls), report).await,
    }
}

/// The authority's renewal window for a certificate, in seconds since 1970, and the seconds until it should be queried
/// again.
pub(super) async fn window(
    config: &AcmeConfig,
    account: String,
    bundle: &Bundle,
) -> Result<((u64, u64), u64), String> {
    let asking = async {
        let account = self::account(config, &account).await?;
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

/// The identifier by which the authority knows a certificate.
fn identifier(bundle: &Bundle) -> Option<CertificateIdentifier<'static>> {
    let certificate = CertificateDer::from_pem_slice(bundle.chain.as_bytes()).ok()?;
    let identifier = CertificateIdentifier::try_from(&certificate).ok()?;
    Some(identifier.into_owned())
}

/// Starts an order. An order that names the certificate that it replaces is exempt from the authority's rate limits.
async fn begin(
    account: &Account,
    name: &str,
    old: Option<&Bundle>,
) -> Result<Order, instant_acme::Error> {
    let names = [Identifier::Dns(name.to_owned())];
    if let Some(old) = old.and_then(identifier) {
        // Not every authority supports `replaces`, and the old certificate may already have been replaced.
        let replacing = NewOrder::new(&names).replaces(old);
        if let Ok(order) = again!(account.new_order(&replacing)) {
            return Ok(order);
        }
    }
    let new = NewOrder::new(&names);
    again!(account.new_order(&new))
}

fn builder(config: &AcmeConfig) -> AccountBuilder {
    Account::builder_with_http(Box::new(Https(Client::trusting(config.root.clone()))))
}

async fn account(config: &AcmeConfig, credentials: &str) -> Result<Account, instant_acme::Error> {
    again!(async {
        let credentials = serde_json::from_str(credentials)?;
        builder(config).from_credentials(credentials).await
    })
}

async fn create(config: &AcmeConfig) -> Result<String, instant_acme::Error> {
    let contact = config.contact.as_ref().map(|mail| format!("mailto:{mail}"));
    let contact: Vec<&str> = contact.iter().map(String::as_str).collect();
    let new = NewAccount {
        contact: &contact,
        // The user agrees by configuring the authority; nothing is ordered otherwise.
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let binding = config.binding.as_ref();
    let binding = binding.map(|known| ExternalAccountKey::new(known.id.clone(), &known.key));
    let created = again!(builder(config).create(&new, config.directory.clone(), binding.as_ref()));
    let (_, credentials) = created?;
    Ok(serde_json::to_string(&credentials)?)
}

async fn certificate(
    account: &Account,
    (name, old, only_tls): (&str, Option<&Bundle>, bool),
    report: &impl Publish,
) -> Result<(String, String), instant_acme::Error> {
    let mut order = begin(account, name, old).await?;
    let mut tokens = Vec::new();
    let proven = again!(prove(&mut order, (name, only_tls), &mut tokens, report));
    let ready = match proven {
        Ok(()) => checked(&mut order).await,
        Err(error) => Err(error),
    };
    for token in &tokens {
        report(token, None);
    }
    finish(order, ready?).await
}

/// Publishes the challenge responses and asks the authority to validate them.
async fn prove(
    order: &mut Order,
    (name, only_tls): (&str, bool),
    tokens: &mut Vec<String>,
    report: &impl Publish,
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
        report(&key, Some(proof));
        tokens.push(key);
        challenge.set_ready().await?;
    }
    Ok(())
}

/// Waits until the authority has validated the challenges.
async fn checked(order: &mut Order) -> Result<OrderStatus, instant_acme::Error> {
    let policy = policy();
    again!(order.poll_ready(&policy))
}

fn policy() -> RetryPolicy {
    RetryPolicy::new()
        .initial_delay(FIRST_LOOK)
        .timeout(PATIENCE)
}

/// Finalizes a validated order and returns its certificate chain and key.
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

/// Validates the name with DNS records (`dns-01`), which also works for wildcards.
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

/// Why the authority's validation failed.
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
