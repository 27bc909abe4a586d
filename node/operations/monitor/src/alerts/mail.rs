//! Sends mail through the receiver's own server. lettre writes the mail and speaks SMTP.

mod connect;
#[cfg(test)]
mod tests;

use std::time::{Duration, UNIX_EPOCH};

use dunlin_api::AlertAddress;
use dunlin_outbound::Reach;
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::Error;
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::{Address, Message};
use tokio::time::timeout;

use super::formats::Letter;
use crate::post::Undelivered;

const QUIT: Duration = Duration::from_secs(1);

/// Maximum characters of a server's answer that are shown to users.
const SHOWN: usize = 300;

pub(super) async fn send(
    reach: &Reach,
    address: &AlertAddress,
    letter: &Letter,
) -> Result<(), Undelivered> {
    let failed = |error| undelivered(address.url.authority(), &error);
    let (mut recipients, mut refused) = (Vec::new(), Vec::new());
    for recipient in address.recipients() {
        match mailbox(&recipient) {
            Ok(recipient) => recipients.push(recipient),
            Err(invalid) => refused.push(invalid),
        }
    }
    let sender = mailbox(&address.sender())?;
    let mail = compose(&sender, &recipients, letter)?;
    let mut server = connect::open(reach, &address.url).await?;
    // lettre's own `send` does not say which recipients the server refuses.
    server
        .command(Mail::new(Some(sender), Vec::new()))
        .await
        .map_err(failed)?;
    recipients.retain(|to| letter.only.is_empty() || letter.only.contains(&to.to_string()));
    let (mut is_accepted, mut deferred) = (false, Vec::new());
    for to in recipients {
        match server.command(Rcpt::new(to.clone(), Vec::new())).await {
            Ok(_) => is_accepted = true,
            Err(error) if error.status().is_some() => {
                deferred.extend(error.is_transient().then(|| to.to_string()));
                refused.push(undelivered(to.as_ref(), &error));
            }
            Err(error) => return Err(failed(error)),
        }
    }
    if is_accepted {
        server.command(Data).await.map_err(failed)?;
        server.message(&mail.formatted()).await.map_err(failed)?;
    }
    // The outcome is known, so the reply does not matter.
    let _gone = timeout(QUIT, server.quit()).await;
    if refused.is_empty() {
        return Ok(());
    }
    let reasons = Vec::from_iter(refused.iter().map(|one| one.reason.as_str())).join("; ");
    let others = if is_accepted {
        "; the other recipients got the mail"
    } else {
        ""
    };
    Err(Undelivered {
        reason: format!("{} refuses {reasons}{others}", address.url.authority()),
        permanent: is_accepted || refused.iter().all(|one| one.permanent),
        status: None,
        partial: is_accepted,
        deferred,
    })
}

fn undelivered(subject: &str, error: &Error) -> Undelivered {
    let answer = error.to_string().replace(char::is_control, " ");
    let reason = format!("{subject}: {answer:.SHOWN$}");
    match error.is_permanent() || error.is_client() {
        true => Undelivered::permanent(reason),
        false => Undelivered::transient(reason),
    }
}

fn mailbox(text: &str) -> Result<Address, Undelivered> {
    text.parse()
        .map_err(|error| Undelivered::permanent(format!("{text}: {error}")))
}

fn compose(sender: &Address, to: &[Address], letter: &Letter) -> Result<Message, Undelivered> {
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    let version = HeaderName::new_from_ascii_str("MIME-Version");
    let mail = Message::builder()
        .from(Mailbox::new(Some("Dunlin".to_owned()), sender.clone()))
        .subject(&letter.title)
        .date(UNIX_EPOCH + Duration::from_millis(letter.at))
        .message_id(Some(format!("<{}@{}>", letter.id, sender.domain())))
        .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()))
        .raw_header(HeaderValue::new(version, "1.0".to_owned()))
        .header(ContentType::TEXT_PLAIN);
    let mail = to.iter().fold(mail, |mail, to| mail.to(to.clone().into()));
    mail.body(letter.text())
        .map_err(|error| Undelivered::permanent(error.to_string()))
}
