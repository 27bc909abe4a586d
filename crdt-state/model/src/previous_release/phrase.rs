//! Words of messages that are part of the protocol.
//!
//! 0.5.0 sends or stores these facts only as text, and looks for the same words in what this release sends. So
//! the words cannot change. Add none: a new fact gets a field.

use std::borrow::Cow;
use std::fmt;

/// The writer of a message displays the phrase, and its reader asks [`Phrase::is_in`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phrase<'a> {
    /// Begins a claim's message while the old replica runs on after a transient failure of its update.
    RetriedUpdate,
    /// Begins a claim's message.
    AwaitsQuorum,
    /// Begins a claim's message that says no more than the exit code.
    Exited,
    /// In a claim's message.
    ExitCode(i32),
    /// In a claim's message, or the reason of a failed start.
    PullFailed,
    /// In the reason of a failed run: the container of the pod that has failed.
    Container(&'a str),
    /// In the reason of a waiting run.
    NeverStarts,
    /// In the reason of a failed rollout, before the last lines.
    LogEnds,
    /// Begins the next step for a certificate that no node can order.
    EnableHttps,
    /// In the reason of a failed order of a certificate.
    AuthorityUnreachable,
    /// In the notice of a lost node, after its name.
    NodeLost,
    /// Begins an event that every member sees of another one.
    NodeEvent,
    /// Begins the author of a change.
    Webhook,
    /// The summary of an empty image in a service's history.
    NoImage,
    /// Begins the reason of a pause or rollback that no failure has caused.
    Asked,
    /// In the reason of a rollout that has halted only because another service's has.
    SameItemFailed,
}

impl Phrase<'_> {
    fn words(self) -> Cow<'static, str> {
        Cow::Borrowed(match self {
            Self::RetriedUpdate => "the old version runs on, and the update is tried again",
            Self::AwaitsQuorum => "waits for its quorum",
            Self::Exited => "exited with",
            Self::ExitCode(code) => return format!("code {code}").into(),
            Self::PullFailed => "cannot fetch image",
            Self::Container(name) => return format!("container '{name}'").into(),
            Self::NeverStarts => "can never start",
            Self::LogEnds => "; its log ends with: ",
            Self::EnableHttps => "`dunlin https enable",
            Self::AuthorityUnreachable => "cannot be reached",
            Self::NodeLost => " does not answer",
            Self::NodeEvent => "node ",
            Self::Webhook => "webhook of ",
            Self::NoImage => "no image",
            Self::Asked => "by ",
            Self::SameItemFailed => " has failed with the same new ",
        })
    }

    /// Whether the message has the phrase in its place.
    pub fn is_in(self, message: &str) -> bool {
        let words = &*self.words();
        match self {
            Self::NoImage => message == words,
            Self::RetriedUpdate
            | Self::AwaitsQuorum
            | Self::Exited
            | Self::EnableHttps
            | Self::NodeEvent
            | Self::Asked
            | Self::Webhook => message.starts_with(words),
            Self::ExitCode(_)
            | Self::PullFailed
            | Self::Container(_)
            | Self::NeverStarts
            | Self::LogEnds
            | Self::SameItemFailed
            | Self::AuthorityUnreachable
            | Self::NodeLost => message.contains(words),
        }
    }

    /// The parts of the message before and after the phrase.
    pub fn around(self, message: &str) -> Option<(&str, &str)> {
        message.split_once(&*self.words())
    }
}

impl fmt::Display for Phrase<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words())
    }
}

#[cfg(test)]
mod tests {
    use super::Phrase::*;

    #[test]
    fn phrases_keep_their_released_words_and_places() {
        for (phrase, words, is_anywhere) in [
            (
                RetriedUpdate,
                "the old version runs on, and the update is tried again",
                false,
            ),
            (AwaitsQuorum, "waits for its quorum", false),
            (Exited, "exited with", false),
            (ExitCode(3), "code 3", true),
            (PullFailed, "cannot fetch image", true),
            (Container("db"), "container 'db'", true),
            (NeverStarts, "can never start", true),
            (LogEnds, "; its log ends with: ", true),
            (EnableHttps, "`dunlin https enable", false),
            (AuthorityUnreachable, "cannot be reached", true),
            (NodeLost, " does not answer", true),
            (NodeEvent, "node ", false),
            (Webhook, "webhook of ", false),
            (NoImage, "no image", false),
            (Asked, "by ", false),
            (SameItemFailed, " has failed with the same new ", true),
        ] {
            assert_eq!(phrase.to_string(), words);
            assert!(phrase.is_in(words) && !phrase.is_in("other"), "{words}");
            let quoted = format!("a{words}b");
            assert_eq!(phrase.is_in(&quoted), is_anywhere, "{words}");
            assert_eq!(phrase.around(&quoted), Some(("a", "b")));
        }
    }
}
