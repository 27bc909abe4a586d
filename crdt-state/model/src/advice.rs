//! The next step of a finding: a sentence, and the commands in it as values.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A command that advice can name, and that the panel offers too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum ActionKind {
    Logs,
    Explain,
    Replicas,
    RollBack,
    RollBackProject,
    /// For a project whose name a service has too.
    RollBackNamesake,
    Restart,
    Start,
    ResumeRollout,
    ListRuns,
    RunJob,
    PromoteVolume,
    ApproveCommit,
    CommitLog,
    GitSettings,
    DeployAlone,
    RemoveNode,
    /// A command of a later release.
    #[serde(other)]
    Other,
}

impl ActionKind {
    pub fn of(self, subject: impl fmt::Display) -> Action {
        Action {
            kind: self,
            subject: subject.to_string(),
        }
    }
}

/// A command with its argument. It is displayed as it stands in a sentence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Action {
    /// The command.
    pub kind: ActionKind,
    /// The service, volume, project or node.
    pub subject: String,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (words, flags) = match self.kind {
            ActionKind::Logs => ("logs", ""),
            ActionKind::Explain | ActionKind::Other => ("explain", ""),
            ActionKind::Replicas => ("ps", ""),
            ActionKind::RollBack | ActionKind::RollBackProject => ("rollback", ""),
            ActionKind::RollBackNamesake => ("project rollback", ""),
            ActionKind::Restart => ("restart --no-pull", ""),
            ActionKind::Start => ("start", ""),
            ActionKind::ResumeRollout => ("rollout resume", ""),
            ActionKind::ListRuns => ("job ls", ""),
            ActionKind::RunJob => ("job run", ""),
            ActionKind::PromoteVolume => ("volume promote", ""),
            ActionKind::ApproveCommit => ("git approve", ""),
            ActionKind::CommitLog => ("git log", ""),
            ActionKind::GitSettings => ("git update", ""),
            ActionKind::DeployAlone => ("git sync", " --alone"),
            ActionKind::RemoveNode => ("node rm", ""),
        };
        write!(f, "`dunlin {words} {}{flags}`", self.subject)
    }
}

/// What a user should do next.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Advice {
    pub text: String,
    /// The commands of the text that the panel offers, in their order.
    pub actions: Vec<Action>,
}

/// Formats [`Advice`]. Each `{}` takes an action, written as `Kind(subject)`.
#[macro_export]
macro_rules! advice {
    ($text:literal $(, $kind:ident($subject:expr))* $(,)?) => {
        $crate::Advice {
            text: format!($text $(, $crate::ActionKind::$kind.of(&$subject))*),
            actions: vec![$($crate::ActionKind::$kind.of(&$subject)),*],
        }
    };
}

impl Advice {
    /// A sentence with an action that is known only at run time.
    pub fn around(before: &str, action: Action, after: &str) -> Self {
        Self {
            text: format!("{before}{action}{after}"),
            actions: vec![action],
        }
    }

    #[must_use]
    pub fn then(mut self, more: impl Into<Self>) -> Self {
        let more = more.into();
        self.text = format!("{}; {}", self.text, more.text);
        self.actions.extend(more.actions);
        self
    }
}

impl<T: Into<String>> From<T> for Advice {
    fn from(text: T) -> Self {
        Self {
            text: text.into(),
            actions: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_has_its_commands_as_text_and_as_values() {
        let (job, node) = ("shop/dump", "n2");
        let advice = advice!("read {} on {node}", Logs(job)).then(advice!("{}", RunJob(job)));
        let text = "read `dunlin logs shop/dump` on n2; `dunlin job run shop/dump`";
        assert_eq!(advice.text, text);
        let actions = [ActionKind::Logs.of(job), ActionKind::RunJob.of(job)];
        assert_eq!(advice.actions, actions);
    }

    #[test]
    fn an_action_of_a_later_release_is_read() {
        let read: Action = serde_json::from_str(r#"{"kind":"defragment","subject":"a"}"#).unwrap();
        assert_eq!(read, ActionKind::Other.of("a"));
    }
}
