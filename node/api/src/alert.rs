//! Alert receivers, their addresses, and the alerts sent to them.

use std::fmt;
use std::str::FromStr;

use dunlin_model::{ItemKey, NoticeStage};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::url::{BadUrl, Url};

/// Alert receivers and open alerts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AlertList {
    /// Ordered by name.
    pub receivers: Vec<AlertReceiver>,
    /// Alerts that receivers were notified of and that are not resolved yet.
    pub open: Vec<OpenAlert>,
}

/// A destination for alert messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AlertReceiver {
    /// The secret that holds the address.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub secret: ItemKey,
    /// The receiver's name.
    pub name: String,
    /// Limits alerts to this namespace. If absent, the receiver gets all alerts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The address, with its secret parts removed.
    pub address: String,
    /// When the silence ends, in milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_until: Option<u64>,
    /// When the last message for this receiver was written, delivered or not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<u64>,
    /// Whether delivery of the last message failed.
    #[serde(default)]
    pub failing: bool,
}

/// An unresolved alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OpenAlert {
    /// `RULE/SUBJECT`.
    pub name: String,
    /// A one-sentence description.
    pub text: String,
    /// When the message was written, in milliseconds since the Unix epoch.
    pub since: u64,
    /// The name of the receiver.
    pub receiver: String,
    /// Delivery status: `failed`, `sending` or `sent`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub stage: NoticeStage,
}

/// Silences a receiver for a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SilenceRequest {
    /// Milliseconds from now; zero ends the silence.
    pub for_ms: u64,
}

/// The kind of service that receives the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlertService {
    /// Any program that accepts JSON.
    Webhook,
    Ntfy,
    Slack,
    Discord,
    Telegram,
    Gotify,
    Mail,
}

impl AlertService {
    const ALL: [Self; 7] = [
        Self::Webhook,
        Self::Ntfy,
        Self::Slack,
        Self::Discord,
        Self::Telegram,
        Self::Gotify,
        Self::Mail,
    ];

    /// The scheme prefix that selects this service, as in `slack+https://…`.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Webhook => "webhook",
            Self::Ntfy => "ntfy",
            Self::Slack => "slack",
            Self::Discord => "discord",
            Self::Telegram => "telegram",
            Self::Gotify => "gotify",
            Self::Mail => "mail",
        }
    }
}

/// A notification service and its URL. The whole URL is a secret, so only the host is displayed.
#[derive(Clone, PartialEq, Eq)]
pub struct AlertAddress {
    pub service: AlertService,
    /// Its scheme is `http`, `https`, `smtp` or `smtps`.
    pub url: Url,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum BadAlertAddress {
    #[error(
        "an address begins with https://, http:// or smtp://, with slack+, discord+, ntfy+, gotify+ or telegram+ before it where the host does not say which service it is"
    )]
    Scheme,
    #[error(transparent)]
    Url(#[from] BadUrl),
    #[error("{0}")]
    Lacks(&'static str),
}

impl FromStr for AlertAddress {
    type Err = BadAlertAddress;

    fn from_str(text: &str) -> Result<Self, BadAlertAddress> {
        let mut url: Url = text.parse()?;
        let (named, scheme) = named(&url.scheme)?;
        url.scheme = scheme;
        let service = named.unwrap_or_else(|| guess(&url));
        let address = Self { service, url };
        address.check()?;
        Ok(address)
    }
}

/// Splits a scheme such as `slack+https` into the service and the URL scheme.
fn named(scheme: &str) -> Result<(Option<AlertService>, String), BadAlertAddress> {
    let known = |word: &str| AlertService::ALL.into_iter().find(|s| s.word() == word);
    let (service, scheme) = match scheme.split_once('+') {
        Some((word, scheme)) => (Some(known(word).ok_or(BadAlertAddress::Scheme)?), scheme),
        // Users of ntfy are used to `ntfy://host/topic`.
        None => match known(scheme) {
            Some(service) => (Some(service), "https"),
            None => (None, scheme),
        },
    };
    let is_mail = matches!(scheme, "smtp" | "smtps");
    match (service, scheme) {
        (None | Some(AlertService::Mail), _) if is_mail => {
            Ok((Some(AlertService::Mail), scheme.to_owned()))
        }
        (Some(AlertService::Mail), _) => Err(BadAlertAddress::Scheme),
        (_, "http" | "https") => Ok((service, scheme.to_owned())),
        _ => Err(BadAlertAddress::Scheme),
    }
}

fn guess(url: &Url) -> AlertService {
    if url.is_at("hooks.slack.com") {
        AlertService::Slack
    } else if url.is_at("discord.com") || url.is_at("discordapp.com") {
        AlertService::Discord
    } else if url.is_at("ntfy.sh") {
        AlertService::Ntfy
    } else if url.is_at("api.telegram.org") {
        AlertService::Telegram
    } else if url.path.contains("/message?token=") {
        AlertService::Gotify
    } else {
        AlertService::Webhook
    }
}

impl AlertAddress {
    fn check(&self) -> Result<(), BadAlertAddress> {
        let lacks = |what| Err(BadAlertAddress::Lacks(what));
        let url = &self.url;
        match self.service {
            AlertService::Ntfy if url.plain_path().trim_matches('/').is_empty() => {
                lacks("the address of ntfy lacks the topic: https://ntfy.sh/TOPIC")
            }
            AlertService::Telegram if url.query("chat_id").is_none() => lacks(
                "the address of Telegram lacks the chat: https://api.telegram.org/botTOKEN/sendMessage?chat_id=CHAT",
            ),
            AlertService::Gotify if url.query("token").is_none() => {
                lacks("the address of Gotify lacks the token: https://HOST/message?token=TOKEN")
            }
            AlertService::Mail if self.recipients().is_empty() => lacks(
                "the address of a mail server lacks the recipient: smtp://USER:PASSWORD@HOST:587/?to=MAIL&from=MAIL",
            ),
            AlertService::Mail if !self.sender().contains('@') => {
                lacks("the address of a mail server lacks the sender: add &from=MAIL")
            }
            _ => Ok(()),
        }
    }

    /// The mail recipients, from the `to` parameter.
    pub fn recipients(&self) -> Vec<String> {
        let to = self.url.query("to").unwrap_or_default();
        let all = to.split(',').map(|one| one.trim().to_owned());
        all.filter(|one| is_mail_address(one)).collect()
    }

    /// The mail sender: the `from` parameter, or else the first recipient.
    pub fn sender(&self) -> String {
        let from = self.url.query("from").filter(|from| is_mail_address(from));
        from.or_else(|| self.recipients().into_iter().next())
            .unwrap_or_default()
    }
}

/// Whether the address is safe to put unescaped into an SMTP command and a header.
fn is_mail_address(text: &str) -> bool {
    let fine =
        |c: char| c.is_ascii_graphic() && !matches!(c, '<' | '>' | ',' | ';' | '"' | '(' | ')');
    text.len() <= 254
        && text.chars().all(fine)
        && text.split('@').filter(|part| !part.is_empty()).count() == 2
}

impl fmt::Display for AlertAddress {
    /// Omits the path and the password, which are secrets for many services.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.service {
            AlertService::Mail => write!(f, "mail to {}", self.recipients().join(", ")),
            service => write!(f, "{} at {}", service.word(), self.url.host),
        }
    }
}

impl fmt::Debug for AlertAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AlertAddress({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> AlertAddress {
        text.parse()
            .unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn an_address_says_which_service_it_is_of() {
        for (text, service) in [
            ("https://example.com/hook", AlertService::Webhook),
            ("http://127.0.0.1:9000", AlertService::Webhook),
            ("https://ntfy.sh/mine", AlertService::Ntfy),
            ("ntfy://push.example.com/mine", AlertService::Ntfy),
            ("ntfy+http://127.0.0.1:80/mine", AlertService::Ntfy),
            (
                "https://hooks.slack.com/services/T/B/X",
                AlertService::Slack,
            ),
            (
                "slack+https://chat.example.com/hooks/x",
                AlertService::Slack,
            ),
            (
                "https://discord.com/api/webhooks/1/x",
                AlertService::Discord,
            ),
            (
                "https://api.telegram.org/bot1:x/sendMessage?chat_id=-5",
                AlertService::Telegram,
            ),
            (
                "https://push.example.com/message?token=x",
                AlertService::Gotify,
            ),
            (
                "smtp://u:p%40w@mail.example.com:587/?to=a@b.c",
                AlertService::Mail,
            ),
        ] {
            assert_eq!(read(text).service, service, "{text}");
        }
        let mail = read("smtp://u:p%40w@mail.example.com:587/?to=a@b.c,d@e.f&from=x@y.z");
        assert_eq!(mail.url.login(), Some(("u".to_owned(), "p@w".to_owned())));
        assert_eq!(mail.recipients(), ["a@b.c", "d@e.f"]);
        assert_eq!(
            (mail.sender().as_str(), mail.url.host.as_str()),
            ("x@y.z", "mail.example.com:587")
        );
    }

    #[test]
    fn what_makes_no_sense_is_refused_and_secrets_are_not_shown() {
        for bad in [
            "",
            "example.com",
            "ftp://example.com/",
            "https://",
            "https://:80/x",
            "https://exa mple.com/",
            "https://example.com/\nx",
            "pager+https://example.com/",
            "https://ntfy.sh/",
            "gotify+https://example.com/message",
            "telegram+https://example.com/bot",
            "smtp://mail.example.com/",
            "smtp://mail.example.com/?to=a%0d%0ab@c",
            "mail+https://example.com/?to=a@b",
        ] {
            assert!(bad.parse::<AlertAddress>().is_err(), "{bad:?}");
        }
        let shown = format!(
            "{:?}",
            read("https://me:pass@hooks.slack.com/services/T/B/hidden")
        );
        assert!(
            !shown.contains("hidden") && !shown.contains("pass"),
            "{shown}"
        );
    }
}
