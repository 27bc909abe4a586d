//! Alert receivers, their addresses, and the alerts sent to them.

use std::fmt;
use std::str::FromStr;

use dunlin_model::{BadUrl, ItemKey, NoticeStage, Url};
use serde::{Deserialize, Serialize};
use thiserror::Error;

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
    Matrix,
    Mail,
}

impl AlertService {
    const ALL: [Self; 8] = [
        Self::Webhook,
        Self::Ntfy,
        Self::Slack,
        Self::Discord,
        Self::Telegram,
        Self::Gotify,
        Self::Matrix,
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
            Self::Matrix => "matrix",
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
        "an address begins with https://, http:// or smtp://, with slack+, discord+, ntfy+, gotify+, matrix+ or telegram+ before it where the host does not say which service it is"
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
        if let Some(plain) = of_watchtower(&url)? {
            url = plain.parse()?;
        }
        let (named, scheme) = named(&url.scheme)?;
        url.scheme = scheme;
        let service = named.unwrap_or_else(|| guess(&url));
        let address = Self { service, url };
        address.check()?;
        Ok(address)
    }
}

/// Translates the addresses of Watchtower, which have no server in the place of the host.
fn of_watchtower(url: &Url) -> Result<Option<String>, BadAlertAddress> {
    let lacks = |what| Err(BadAlertAddress::Lacks(what));
    let Some(token) = url.user_info().filter(|_| url.path() == "/") else {
        return Ok(None);
    };
    Ok(Some(match (url.scheme.as_str(), url.authority()) {
        ("discord", id) => format!(
            "https://discord.com/api/webhooks/{id}/{token}{}",
            &url.path_and_query()[1..]
        ),
        ("telegram", "telegram") => {
            let chat = url.query("chats").or_else(|| url.query("channels"));
            let Some(chat) = chat.filter(|chat| !chat.is_empty() && !chat.contains(',')) else {
                return lacks(
                    "a receiver has one chat of Telegram: telegram://TOKEN@telegram?chats=CHAT",
                );
            };
            let chat = chat.replace(':', "&message_thread_id=");
            format!("https://api.telegram.org/bot{token}/sendMessage?chat_id={chat}")
        }
        ("slack", _) => match token.strip_prefix("hook:") {
            Some(hook) => format!(
                "https://hooks.slack.com/services/{}",
                hook.replace('-', "/")
            ),
            None => return lacks("Slack needs a webhook: https://hooks.slack.com/services/…"),
        },
        _ => return Ok(None),
    }))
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
    } else if url.path_and_query().contains("/message?token=") {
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
            AlertService::Ntfy if url.path().trim_matches('/').is_empty() => {
                lacks("the address of ntfy lacks the topic: https://ntfy.sh/TOPIC")
            }
            AlertService::Telegram if url.query("chat_id").is_none() => lacks(
                "the address of Telegram lacks the chat: https://api.telegram.org/botTOKEN/sendMessage?chat_id=CHAT",
            ),
            AlertService::Gotify if url.query("token").is_none() => {
                lacks("the address of Gotify lacks the token: https://HOST/message?token=TOKEN")
            }
            AlertService::Matrix if self.matrix().is_none() => lacks(
                "Matrix needs an access token without a user, and the id of one room: matrix://:TOKEN@HOST/?rooms=!ID:SERVER",
            ),
            AlertService::Mail if url.query("tls").is_some_and(|tls| tls != "unverified") => {
                lacks("tls= has one value, 'unverified', which accepts any certificate")
            }
            AlertService::Mail if url.query("helo").is_some_and(|name| !is_host_name(&name)) => {
                lacks("helo= needs a host name")
            }
            AlertService::Mail if self.recipients().is_empty() => lacks(
                "the address of a mail server lacks the recipient: smtp://USER:PASSWORD@HOST:587/?to=MAIL&from=MAIL (write / ? # in a password as %2F %3F %23)",
            ),
            AlertService::Mail if !self.sender().contains('@') => {
                lacks("the address of a mail server lacks the sender: add &from=MAIL")
            }
            _ => Ok(()),
        }
    }

    /// The access token and the room of a Matrix address.
    pub fn matrix(&self) -> Option<(String, String)> {
        let ((user, token), room) = (self.url.login()?, self.url.query("rooms")?);
        let is_one_room = room.starts_with('!') && !room.contains(',');
        (user.is_empty() && !token.is_empty() && is_one_room).then_some((token, room))
    }

    /// The mail recipients, from the `to` parameter.
    pub fn recipients(&self) -> Vec<String> {
        let to = self
            .url
            .parameters()
            .filter_map(|(key, value)| (key == "to").then_some(value));
        let to = to.collect::<Vec<_>>().join(",");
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

fn is_host_name(text: &str) -> bool {
    let fine = |byte: u8| byte.is_ascii_alphanumeric() || b".-".contains(&byte);
    !text.is_empty() && text.bytes().all(fine)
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
            service => write!(f, "{} at {}", service.word(), self.url.authority()),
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
            (mail.sender().as_str(), mail.url.authority()),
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
            "smtp://mail.example.com/?to=a@b&helo=a%0d%0aQUIT",
            "smtp://mail.example.com/?to=a@b&tls=no",
            "matrix://user:password@example.com/?rooms=!a:b",
            "telegram://1:x@telegram?chats=1,2",
            "slack://xoxb:1-2-3@C001",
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

    #[test]
    fn addresses_of_watchtower_lead_to_their_services() {
        for (theirs, plain) in [
            ("discord://x@12", "https://discord.com/api/webhooks/12/x"),
            (
                "slack://hook:T-B-X@webhook",
                "https://hooks.slack.com/services/T/B/X",
            ),
            (
                "telegram://1:x@telegram?chats=-5:7",
                "https://api.telegram.org/bot1:x/sendMessage?chat_id=-5&message_thread_id=7",
            ),
        ] {
            assert_eq!(read(theirs), read(plain));
        }
    }
}
