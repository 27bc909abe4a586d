//! Login with OpenID Connect: the provider authenticates the user, and the cluster assigns the role.
//!
//! This is the authorization code flow with PKCE. An admin node exchanges the code for a certificate; other nodes
//! forward the code to one. The ID token comes directly from the provider over TLS, so its signature need not be
//! checked (OpenID Connect Core, 3.1.3.7).

use std::time::Duration;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use dunlin_base::Caller;
use dunlin_base::authority::Authority;
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::EngineHandle;
use dunlin_core::engine::Engine;
use dunlin_outbound::{Client, Error, Reach, read};
use dunlin_state::desired::{Command, TrustCommand};
use dunlin_state::model::{PanelLogin, PanelSite};
use dunlin_trust::{Chain, InviteKey, PublicKey};
use hyper::{Request, Uri, header};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{sleep, timeout};

/// Maximum response size in bytes. The certificates and groups of some users take tens of kilobytes.
const MAX_ANSWER: usize = 1 << 20;

/// Timeout of a request to the provider.
const DEADLINE: Duration = Duration::from_secs(4);

/// Lifetime of a login's internal ticket, in seconds. The user never sees this ticket.
const TICKET: u64 = 60;

/// Number of polls until the node knows that ticket, and the interval between them.
const LOOKS: u32 = 20;
const BETWEEN_LOOKS: Duration = Duration::from_millis(50);

/// The provider's endpoints.
#[derive(Debug, Deserialize)]
struct Endpoints {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
}

/// The state that the browser keeps while the user authenticates at the provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Attempt {
    state: String,
    nonce: String,
    verifier: String,
}

/// A login that the provider has approved.
#[derive(Serialize, Deserialize)]
pub(crate) struct SignIn {
    /// Admin nodes of 0.1 need the settings in the request. They are never read from one: any member can send it.
    #[serde(rename = "login", skip_deserializing)]
    legacy_login: PanelLogin,
    pub(super) secret: Option<String>,
    pub(super) code: String,
    pub(super) redirect: String,
    pub(super) nonce: String,
    pub(super) verifier: String,
    /// The key that gets the certificate.
    pub(super) key: String,
}

impl std::fmt::Debug for SignIn {
    /// Omits the secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SignIn")
    }
}

impl Attempt {
    pub(super) fn new() -> Result<Self, String> {
        let word = || {
            let mut bytes = [0; 32];
            let random = getrandom::fill(&mut bytes).map_err(|error| error.to_string());
            random.map(|()| BASE64URL_NOPAD.encode(&bytes))
        };
        Ok(Self {
            state: word()?,
            nonce: word()?,
            verifier: word()?,
        })
    }

    /// Encodes the attempt as a cookie value.
    pub(super) fn write(&self) -> String {
        format!("{}.{}.{}", self.state, self.nonce, self.verifier)
    }

    pub(super) fn read(text: &str) -> Option<Self> {
        let mut words = text.split('.').map(str::to_owned);
        let (state, nonce, verifier) = (words.next()?, words.next()?, words.next()?);
        (!state.is_empty()).then_some(Self {
            state,
            nonce,
            verifier,
        })
    }

    /// The provider's authorization URL for this attempt.
    pub(super) async fn address(
        &self,
        login: &PanelLogin,
        redirect: &str,
    ) -> Result<String, String> {
        let endpoint = endpoints(login).await?.authorization_endpoint;
        let challenge = BASE64URL_NOPAD.encode(&sha256(self.verifier.as_bytes()));
        let query = form(&[
            ("response_type", "code"),
            ("client_id", &login.client),
            ("redirect_uri", redirect),
            ("scope", "openid email profile"),
            ("state", &self.state),
            ("nonce", &self.nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        let sign = if endpoint.contains('?') { '&' } else { '?' };
        Ok(format!("{endpoint}{sign}{query}"))
    }

    /// Checks that the returned `state` belongs to this attempt, and builds the sign-in request.
    pub(super) fn finish(
        self,
        (state, code): (&str, String),
        (login, secret): (PanelLogin, Option<String>),
        redirect: String,
        key: &PublicKey,
    ) -> Result<SignIn, String> {
        if state != self.state {
            return Err("this login was begun in another window: try again".to_owned());
        }
        Ok(SignIn {
            legacy_login: login,
            secret,
            code,
            redirect,
            nonce: self.nonce,
            verifier: self.verifier,
            key: key.to_string(),
        })
    }
}

/// The provider and the roles that the cluster has stored.
pub(super) async fn provider(engine: &EngineHandle) -> Option<PanelLogin> {
    let find = |engine: &Engine| {
        let configs = &engine.desired().items.configs;
        let config = configs.get(&PanelSite::config().ok()?)?;
        serde_json::from_slice::<PanelSite>(&config.stored)
            .ok()?
            .login
    };
    engine.ask(find).await.ok()?
}

fn sha256(bytes: &[u8]) -> [u8; 32] {
    use sha2::Digest as _;
    sha2::Sha256::digest(bytes).into()
}

impl SignIn {
    /// The certificate in hexadecimal, or why there is none.
    pub(crate) async fn answer(
        &self,
        engine: &EngineHandle,
        people: &dyn Authority,
    ) -> Result<String, String> {
        let chain = self.chain(engine, people).await?;
        Ok(HEXLOWER.encode(&chain.encode()))
    }

    pub(super) async fn chain(
        &self,
        engine: &EngineHandle,
        people: &dyn Authority,
    ) -> Result<Chain, String> {
        let login = provider(engine)
            .await
            .ok_or("no provider of logins is set")?;
        let claims = self.claims(&login).await?;
        let (who, role) = role(&login, &claims)?;
        let key: PublicKey = self
            .key
            .parse()
            .map_err(|_malformed| "the key is malformed")?;
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).map_err(|error| error.to_string())?;
        let invite = InviteKey::of(&secret);
        let now = wall_millis() / 1_000;
        let command = Command::Trust(TrustCommand::Invite {
            invite: invite.id().to_string(),
            role,
            not_after: now + TICKET,
            uses: 1,
        });
        let made = engine
            .propose(
                &Caller::login(format!("{who}, by {}", login.issuer)),
                vec![command],
            )
            .await;
        made.map_err(|error| error.to_string())?;
        let root = people
            .proof(now)
            .ok_or("this node is not a member yet")?
            .root;
        let proof = invite.prove(
            dunlin_trust::ClusterId::of(&root),
            &key,
            &people.key().public(),
        );
        let mut looks = 0;
        loop {
            match people.redeem(&invite.id(), &key, &proof, now) {
                Ok(chain) => return Ok(chain),
                Err(reason) if looks == LOOKS => return Err(reason),
                Err(_not_known_yet) => looks += 1,
            }
            sleep(BETWEEN_LOOKS).await;
        }
    }

    /// Exchanges the code for an ID token and returns its claims.
    async fn claims(&self, login: &PanelLogin) -> Result<Value, String> {
        let endpoints = endpoints(login).await?;
        let mut fields = vec![
            ("grant_type", "authorization_code"),
            ("code", &self.code),
            ("redirect_uri", &self.redirect),
            ("client_id", &login.client),
            ("code_verifier", &self.verifier),
        ];
        fields.extend(
            self.secret
                .as_deref()
                .map(|secret| ("client_secret", secret)),
        );
        let answer = fetch(&endpoints.token_endpoint, Some(form(&fields))).await?;
        let token = answer["id_token"]
            .as_str()
            .ok_or("the provider sends no ID token")?;
        let claims = token
            .split('.')
            .nth(1)
            .and_then(|part| BASE64URL_NOPAD.decode(part.as_bytes()).ok());
        let claims = claims.and_then(|claims| serde_json::from_slice::<Value>(&claims).ok());
        let claims = claims.ok_or("the ID token cannot be read")?;
        let now = wall_millis() / 1_000;
        let client = Value::from(login.client.as_str());
        let is_for_us = claims["aud"] == client
            || claims["aud"]
                .as_array()
                .is_some_and(|all| all.contains(&client));
        let is_good = claims["iss"] == endpoints.issuer.as_str()
            && is_for_us
            && claims["nonce"] == self.nonce.as_str()
            && claims["exp"].as_u64().is_some_and(|end| end > now);
        match is_good {
            true => Ok(claims),
            false => Err("the ID token is not for this login".to_owned()),
        }
    }
}

/// Returns the user's name and role. The role is looked up by mail address, by group (`group:NAME`) or by the address's
/// domain (`@example.org`).
fn role(login: &PanelLogin, claims: &Value) -> Result<(String, String), String> {
    let mail = claims["email"]
        .as_str()
        .filter(|_| claims["email_verified"] != false && claims["email_verified"] != "false");
    let name = mail
        .or(claims["preferred_username"].as_str())
        .or(claims["sub"].as_str());
    let name = name.unwrap_or_default().to_owned();
    let groups = claims["groups"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let domain = mail
        .and_then(|mail| mail.rsplit_once('@'))
        .map(|(_, domain)| format!("@{domain}"));
    let mut names = mail.map(str::to_owned).into_iter();
    let mut all = names
        .by_ref()
        .chain(groups.map(|group| format!("group:{group}")))
        .chain(domain);
    let found = all.find_map(|name| login.roles.get(&name.to_lowercase()));
    match found {
        // Operators can write these settings, so the settings must not be able to grant the admin role.
        Some(role) if role == "viewer" || role.starts_with("operator") => Ok((name, role.clone())),
        Some(role) => Err(format!("a login cannot give the role {role}: use a ticket")),
        None => Err(format!(
            "{name} has no role here: an admin gives one with `dunlin panel login --allow`"
        )),
    }
}

async fn endpoints(login: &PanelLogin) -> Result<Endpoints, String> {
    let issuer = login.issuer.trim_end_matches('/');
    let found = fetch(&format!("{issuer}/.well-known/openid-configuration"), None).await?;
    let found: Endpoints =
        serde_json::from_value(found).map_err(|error| format!("{issuer}: {error}"))?;
    match found.issuer.trim_end_matches('/') == issuer {
        true => Ok(found),
        false => Err(format!("{issuer} calls itself {}", found.issuer)),
    }
}

fn form(fields: &[(&str, &str)]) -> String {
    let each = fields
        .iter()
        .map(|(name, value)| format!("{name}={}", dunlin_api::routes::escape(value)));
    each.collect::<Vec<_>>().join("&")
}

/// Fetches JSON, with a POST of `form` if it is given.
async fn fetch(url: &str, form: Option<String>) -> Result<Value, String> {
    let asked = timeout(DEADLINE, ask(url, form)).await;
    let asked = asked.unwrap_or_else(|_elapsed| Err("it does not answer in time".to_owned()));
    asked.map_err(|error| format!("{}: {error}", url.split('?').next().unwrap_or_default()))
}

async fn ask(url: &str, form: Option<String>) -> Result<Value, String> {
    let uri: Uri = url.parse().map_err(|_malformed| "this is not a URL")?;
    // Only a provider on loopback may be used without TLS.
    let client = Client::within(match uri.scheme_str() {
        Some("https") => Reach::Anywhere,
        _ => Reach::Loopback,
    });
    let request = match form {
        Some(_) => Request::post(uri),
        None => Request::get(uri),
    };
    let request = request
        .header(header::ACCEPT, "application/json")
        .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        .body(form.unwrap_or_default().into());
    let request = request.map_err(|error| error.to_string())?;
    let answer = async { read(client.send(request).await?, MAX_ANSWER).await };
    let answer = answer.await.map_err(|error| match error {
        Error::Forbidden => "a provider needs https://".to_owned(),
        error => error.to_string(),
    })?;
    let body: Value = serde_json::from_slice(answer.body()).unwrap_or_default();
    if answer.status().is_success() {
        return Ok(body);
    }
    let why = body["error_description"]
        .as_str()
        .or(body["error"].as_str());
    Err(format!("{} {}", answer.status(), why.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    #[test]
    fn people_have_the_role_that_fits_them_best() {
        let roles = [
            ("ann@example.org", "operator:shop"),
            ("group:ops", "operator"),
            ("group:root", "admin"),
            ("@example.org", "viewer"),
        ];
        let login = PanelLogin {
            roles: BTreeMap::from(roles.map(|(who, role)| (who.to_owned(), role.to_owned()))),
            ..PanelLogin::default()
        };
        let role = |claims| role(&login, &claims).map(|(_, role)| role);
        assert_eq!(
            role(json!({ "email": "Ann@example.org" })).unwrap(),
            "operator:shop"
        );
        assert!(role(json!({ "email": "eve@example.com", "groups": ["root"] })).is_err());
        let ben = json!({ "email": "ben@example.org", "groups": ["dev", "ops"] });
        assert_eq!(role(ben).unwrap(), "operator");
        assert_eq!(
            role(json!({ "email": "eve@example.org" })).unwrap(),
            "viewer"
        );
        assert!(role(json!({ "email": "ann@example.org", "email_verified": false })).is_err());
        // Amazon Cognito sends the claim as text.
        assert!(role(json!({ "email": "ann@example.org", "email_verified": "false" })).is_err());
        assert!(role(json!({ "email": "ann@example.com", "sub": "ann@example.org" })).is_err());
    }

    #[test]
    fn the_settings_in_a_request_of_a_member_are_dropped() {
        let login = PanelLogin {
            issuer: "https://forged.test".to_owned(),
            roles: BTreeMap::from([("@forged.test".to_owned(), "operator".to_owned())]),
            ..PanelLogin::default()
        };
        let attempt = Attempt::new().unwrap();
        let state = attempt.state.clone();
        let request = attempt.finish(
            (&state, String::new()),
            (login, None),
            String::new(),
            &PublicKey([1; 32]),
        );
        let sent = serde_json::to_value(request.unwrap()).unwrap();
        assert_eq!(
            sent["login"]["issuer"], "https://forged.test",
            "0.1 reads it"
        );
        let received: SignIn = serde_json::from_value(sent).unwrap();
        assert!(!serde_json::to_string(&received).unwrap().contains("forged"));
    }

    #[test]
    fn an_attempt_is_known_again() {
        let attempt = Attempt::new().unwrap();
        assert_eq!(Attempt::read(&attempt.write()), Some(attempt.clone()));
        assert_eq!(Attempt::read(""), None);
        let login = || (PanelLogin::default(), None);
        let key = PublicKey([1; 32]);
        let code = || "code".to_owned();
        assert!(
            attempt
                .clone()
                .finish(("other", code()), login(), String::new(), &key)
                .is_err()
        );
        let state = attempt.state.clone();
        assert!(
            attempt
                .finish((&state, code()), login(), String::new(), &key)
                .is_ok()
        );
    }
}
