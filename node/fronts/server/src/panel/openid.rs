//! Login with OpenID Connect, by the authorization code flow with PKCE.
//!
//! An admin node exchanges the code, with the settings and the client secret that it has stored itself.

use std::io;
use std::time::Duration;

use dunlin_api::ErrorCode;
use dunlin_base::questions::Question;
use dunlin_base::{Answer, Failure};
use dunlin_members::Members;
use dunlin_members::access::logins;
use dunlin_outbound::{Client, Error, Reach, read};
use dunlin_state::desired::openid_role;
use dunlin_state::model::{OpenIdAccount, PanelLogin, PanelSite};
use dunlin_trust::PublicKey;
use futures::future::BoxFuture;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm, CoreProviderMetadata,
    CoreTokenResponse,
};
use openidconnect::{
    AdditionalClaims, AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    DiscoveryError, EndpointMaybeSet, EndpointNotSet, EndpointSet, HttpRequest, HttpResponse,
    IssuerUrl, Nonce, OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl,
    RequestTokenError, Scope, TokenResponse as _, UserInfoClaims,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::Semaphore;

/// Maximum response size in bytes. The certificates and groups of some users take tens of kilobytes.
const MAX_ANSWER: usize = 1 << 20;

/// Timeout of a request to the provider.
const DEADLINE: Duration = Duration::from_secs(4);

/// The longest mail address, in bytes.
const MAX_ADDRESS: usize = 254;

/// Strangers can begin logins, so the requests to the provider are bounded.
static REQUESTS: Semaphore = Semaphore::const_new(16);

type Party = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;
type IdToken = openidconnect::IdToken<
    Further,
    CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm,
>;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Further {
    #[serde(flatten)]
    claims: serde_json::Map<String, Value>,
}

impl AdditionalClaims for Further {}

/// Reads the claims of an ID token or of UserInfo.
fn account_of(login: &PanelLogin, claims: &impl Serialize) -> OpenIdAccount {
    let claims = serde_json::to_value(claims).unwrap_or_default();
    let text = |name: &str| claims[name].as_str().map(str::to_owned);
    // A list, or the name of the only group.
    let groups = &claims[login.groups_claim.as_deref().unwrap_or("groups")];
    OpenIdAccount {
        issuer: login.issuer.clone(),
        email: text(login.address_claim.as_deref().unwrap_or("email")),
        email_verified: login
            .address_claim
            .as_ref()
            .map(|_| true)
            .or(claims["email_verified"].as_bool()),
        groups: groups
            .as_array()
            .into_iter()
            .flatten()
            .chain([groups])
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect(),
        subject: text("sub").filter(|subject| subject.len() <= MAX_ADDRESS),
        hosted_domain: text("hd").filter(|domain| domain.len() <= MAX_ADDRESS),
    }
}

/// A login while the person authenticates at the provider.
#[derive(Serialize, Deserialize)]
pub(super) struct Attempt {
    /// The browser keeps it. The state, the nonce and the PKCE verifier are derived from it.
    pub(super) secret: String,
    pub(super) redirect: String,
}

/// Asks an admin node for a session. It has no settings, since any member can send it.
#[derive(Serialize, Deserialize)]
pub(crate) struct SignIn {
    attempt: Attempt,
    code: String,
    session: [u8; 32],
}

pub(super) fn refused(reason: impl ToString) -> Failure {
    Failure::new(ErrorCode::Forbidden, reason.to_string())
}

/// The library's errors have their details in their sources.
fn failed(step: &str, error: &dyn std::error::Error) -> Failure {
    let causes: Vec<_> = std::iter::successors(Some(error), |error| (*error).source())
        .map(ToString::to_string)
        .collect();
    refused(format!("{step}: {:.400}", causes.join(": ")))
}

fn settings(context: &Members) -> Answer<PanelLogin> {
    let view = context.authority.directory.view();
    view.provider()
        .cloned()
        .ok_or_else(|| refused("no provider of logins is set"))
}

fn has_group_rules(login: &PanelLogin) -> bool {
    login
        .roles
        .keys()
        .any(|who| who.starts_with(PanelLogin::GROUP))
}

impl Attempt {
    fn derive(&self, purpose: &str) -> String {
        let key = blake3::derive_key("dunlin panel: login by OpenID", self.secret.as_bytes());
        blake3::keyed_hash(&key, purpose.as_bytes()).to_string()
    }

    fn party(
        &self,
        provider: CoreProviderMetadata,
        login: &PanelLogin,
        secret: Option<String>,
    ) -> Answer<Party> {
        let redirect = RedirectUrl::new(self.redirect.clone()).map_err(refused)?;
        let party = CoreClient::from_provider_metadata(
            provider,
            ClientId::new(login.client.clone()),
            secret.map(ClientSecret::new),
        );
        Ok(party.set_redirect_uri(redirect))
    }

    /// The provider's authorization URL for this attempt.
    pub(super) async fn address(&self, context: &Members) -> Answer<String> {
        let login = settings(context)?;
        let provider = discover(&login.issuer).await?;
        // The scope `groups` is not standard, and providers that lack it refuse the request.
        let has_groups = provider
            .scopes_supported()
            .into_iter()
            .flatten()
            .any(|scope| scope.as_str() == "groups");
        let needs_groups = has_group_rules(&login);
        let scopes = ["email", "profile"]
            .into_iter()
            .chain((has_groups && needs_groups).then_some("groups"));
        let (state, nonce) = (
            CsrfToken::new(self.derive("state")),
            Nonce::new(self.derive("nonce")),
        );
        let (url, ..) = self
            .party(provider, &login, None)?
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                || state,
                || nonce,
            )
            .add_scopes(scopes.map(|scope| Scope::new(scope.to_owned())))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(
                &PkceCodeVerifier::new(self.derive("verifier")),
            ))
            .url();
        Ok(url.into())
    }

    /// Checks that a callback belongs to this browser's attempt.
    pub(super) fn check(&self, state: &str) -> Answer<()> {
        match !self.secret.is_empty() && state == self.derive("state") {
            true => Ok(()),
            false => Err(refused(
                "this login has taken too long, or was begun in another window: try again",
            )),
        }
    }

    pub(super) async fn finish(
        self,
        context: &Members,
        code: String,
        session: PublicKey,
    ) -> Answer<()> {
        let request = SignIn {
            attempt: self,
            code,
            session: session.0,
        };
        if logins::is_admin_node(context).await {
            return request.perform(context).await;
        }
        logins::ask_admin(context, Question::OpenId, &request).await?;
        logins::arrival(context, |view| view.trust.grants.knows(&session)).await
    }
}

impl SignIn {
    pub(crate) async fn perform(&self, context: &Members) -> Answer<()> {
        let login = settings(context)?;
        let secret = PanelSite::secret()
            .ok()
            .and_then(|key| String::from_utf8(context.vault.value(&key)?).ok());
        let (subject, mut account) = Box::pin(self.account(&login, secret)).await?;
        // Every node stores the session, and some people are in hundreds of groups.
        account
            .groups
            .retain(|group| login.role_of_group(group).is_some());
        account.groups.sort();
        account.groups.dedup();
        account
            .email
            .take_if(|email| email.len() > MAX_ADDRESS || email.contains(char::is_control));
        let address = login.address_of(&account);
        // People choose their other claims themselves, and could take a colleague's name.
        let name = address
            .clone()
            .unwrap_or_else(|| format!("openid:{:.100}", subject.escape_default().to_string()));
        if openid_role(
            &login,
            &account,
            &context.authority.directory.view().trust.settings,
        )
        .is_some()
        {
            return logins::begin_openid_session(context, &PublicKey(self.session), name, account)
                .await;
        }
        Err(refused(
            match (address, account.email, account.email_verified) {
                (None, Some(email), Some(false)) => {
                    format!(
                        "the provider has not verified {email}: verify the address there. If the provider verifies none, and people cannot choose theirs, an admin adds `--address-claim email` to `dunlin panel login`"
                    )
                }
                (None, Some(email), None) => format!(
                    "the provider does not say that it has verified {email}. If people cannot choose their address there, an admin adds `--trust-email` to `dunlin panel login`"
                ),
                _ => format!(
                    "{name} has no role here: an admin gives one with `dunlin panel login --allow`"
                ),
            },
        ))
    }

    async fn exchange(
        &self,
        login: &PanelLogin,
        secret: Option<String>,
    ) -> Answer<(Party, CoreTokenResponse)> {
        let provider = discover(&login.issuer).await?;
        let methods = provider.token_endpoint_auth_methods_supported();
        let has_basic = secret.is_some()
            && methods.is_none_or(|all| all.contains(&CoreClientAuthMethod::ClientSecretBasic));
        let party = self.attempt.party(provider, login, secret)?;
        let posting = party.clone().set_auth_type(AuthType::RequestBody);
        let exchange = |party| {
            let request = Party::exchange_code(party, AuthorizationCode::new(self.code.clone()))
                .map_err(refused)?;
            Answer::Ok(
                request
                    .set_pkce_verifier(PkceCodeVerifier::new(self.attempt.derive("verifier")))
                    .request_async(&fetch),
            )
        };
        let mut tokens = exchange(if has_basic { &party } else { &posting })?.await;
        // Discovery lists the provider's methods, but it may hold this client to one of them.
        if has_basic
            && matches!(&tokens, Err(RequestTokenError::ServerResponse(refusal)) if refusal.error().as_ref().ends_with("_client"))
        {
            tokens = exchange(&posting)?.await;
        }
        let tokens = tokens.map_err(|error| failed("the provider gives no token", &error))?;
        Ok((party, tokens))
    }

    /// Returns the subject, with the claims of the ID token and of UserInfo.
    async fn account(
        &self,
        login: &PanelLogin,
        secret: Option<String>,
    ) -> Answer<(String, OpenIdAccount)> {
        let (party, tokens) = self.exchange(login, secret).await?;
        let token = tokens
            .id_token()
            .ok_or_else(|| refused("the provider sends no ID token"))?;
        let token: IdToken = token.to_string().parse().map_err(refused)?;
        // Some providers name their project as a further audience.
        let verifier = party
            .id_token_verifier()
            .set_other_audience_verifier_fn(|_other| true);
        let claims = token.into_claims(&verifier, &Nonce::new(self.attempt.derive("nonce")));
        let claims = claims.map_err(|error| failed("the ID token is not valid", &error))?;
        if claims
            .authorized_party()
            .is_some_and(|client| **client != login.client)
        {
            return Err(refused(
                "the ID token is not valid: it is for another client",
            ));
        }
        let mut account = account_of(login, &claims);
        let lacks_address = login.address_of(&account).is_none();
        let lacks_groups = account.groups.is_empty() && has_group_rules(login);
        if (lacks_address || lacks_groups)
            && let Ok(request) = party.user_info(
                tokens.access_token().clone(),
                Some(claims.subject().clone()),
            )
        {
            let info: UserInfoClaims<Further, CoreGenderClaim> = request
                .request_async(&fetch)
                .await
                .map_err(|error| failed("the provider's UserInfo cannot be used", &error))?;
            let info = account_of(login, &info);
            if lacks_address && info.email.is_some() {
                account.email = info.email;
                account.email_verified = info
                    .email_verified
                    .or(account.email_verified.filter(|verified| !verified));
            }
            account.groups.extend(info.groups);
        }
        Ok((claims.subject().to_string(), account))
    }
}

pub(crate) async fn check_provider(
    _context: &Members,
    call: dunlin_base::Call<dunlin_api::op::CheckProvider>,
) -> Answer<dunlin_api::ChangeResponse> {
    let found = Box::pin(discover(&call.body.issuer))
        .await
        .map_err(|Failure(body)| {
            let hint = match body.message.contains("`keys`") {
                true => "give the provider a signing key",
                false => "check the issuer's address, and that admins' nodes reach it",
            };
            Failure(dunlin_api::ErrorBody::new(ErrorCode::Refused, body.message).with_hint(hint))
        });
    found.map(|_| dunlin_api::ChangeResponse { changed: false })
}

async fn discover(issuer: &str) -> Answer<CoreProviderMetadata> {
    let ask = |issuer| {
        Answer::Ok(CoreProviderMetadata::discover_async(
            IssuerUrl::new(issuer).map_err(refused)?,
            &fetch,
        ))
    };
    let mut found = ask(issuer.to_owned())?.await;
    // The settings have no final slash, and the names of some providers do.
    if let Err(DiscoveryError::Validation(_)) = found {
        found = ask(format!("{issuer}/"))?.await.or(found);
    }
    found.map_err(|error| {
        failed(
            &format!("cannot read the configuration of {issuer}"),
            &error,
        )
    })
}

fn fetch(request: HttpRequest) -> BoxFuture<'static, io::Result<HttpResponse>> {
    // Only a provider on loopback may be used without TLS.
    let client = Client::within(match request.uri().scheme_str() {
        Some("https") => Reach::Anywhere,
        _ => Reach::Loopback,
    });
    let answer = async move {
        let _turn = REQUESTS.acquire().await;
        read(client.send(request.map(Into::into)).await?, MAX_ANSWER).await
    };
    Box::pin(async move {
        match tokio::time::timeout(DEADLINE, answer).await? {
            Ok(answer) => Ok(answer.map(Vec::from)),
            Err(Error::Forbidden) => Err(io::Error::other("a provider needs https://")),
            Err(error) => Err(io::Error::other(error.to_string())),
        }
    })
}
