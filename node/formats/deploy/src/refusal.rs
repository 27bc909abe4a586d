//! The reason why a deploy is refused, and the caller's options.

use std::fmt;

use dunlin_api::{ErrorBody, ErrorCode};

/// A deploy that was refused before anything changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// [`ErrorCode::BadRequest`] for a faulty file or request, else [`ErrorCode::Refused`].
    pub code: ErrorCode,
    pub message: String,
    /// Further advice.
    pub hint: Option<String>,
    /// Settings that would each let the same deploy proceed.
    pub choices: Vec<Choice>,
    /// The files that bind mounts lack, each with its service.
    pub missing: Vec<(String, String)>,
}

/// One way to resolve a [`Refusal`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    pub setting: Setting,
    /// The setting's effect, phrased to follow the setting: "updates it with its data".
    pub meaning: String,
}

/// A setting that the caller must give for the project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Setting {
    /// The project's name.
    Project(String),
    /// The project's namespace.
    Namespace(String),
    /// `keep` or `replace`.
    Secrets(String),
}

impl fmt::Display for Setting {
    /// Formats the setting as a command-line option.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Project(name) => write!(f, "-p {name}"),
            Self::Secrets(verb) => write!(f, "--{verb}-secrets"),
            Self::Namespace(name) => write!(f, "-n {name}"),
        }
    }
}

impl Refusal {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            code: ErrorCode::Refused,
            message: message.into(),
            hint: None,
            choices: Vec::new(),
            missing: Vec::new(),
        }
    }

    pub fn of_missing(missing: Vec<(String, String)>) -> Self {
        let named = Vec::from_iter(
            missing
                .iter()
                .map(|(path, service)| format!("{path} (of {service})")),
        );
        let text = format!(
            "missing files of bind mounts: {}; nothing was changed",
            named.join(", ")
        );
        Self {
            missing,
            ..Self::of_request(text)
        }
        .hint("create them, or make a folder of that name if one is meant")
    }

    /// The file, or the request, is at fault.
    pub(crate) fn of_request(message: impl Into<String>) -> Self {
        Self {
            code: ErrorCode::BadRequest,
            ..Self::new(message)
        }
    }

    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    #[must_use]
    pub(crate) fn project(self, name: &str, meaning: &str) -> Self {
        self.choice(Setting::Project(name.to_owned()), meaning)
    }

    #[must_use]
    pub(crate) fn namespace(self, name: &str, meaning: &str) -> Self {
        self.choice(Setting::Namespace(name.to_owned()), meaning)
    }

    pub(crate) fn choice(mut self, setting: Setting, meaning: &str) -> Self {
        let meaning = meaning.to_owned();
        self.choices.push(Choice { setting, meaning });
        self
    }

    /// The choices and the hint in words.
    pub fn advice(&self) -> Option<String> {
        let choices = self.choices.iter();
        let choices = choices.map(|choice| format!("`{}` {}", choice.setting, choice.meaning));
        let advice: Vec<String> = choices.chain(self.hint.clone()).collect();
        (!advice.is_empty()).then(|| advice.join("; "))
    }

    /// The refusal as an API error body.
    pub fn body(&self) -> ErrorBody {
        let body = ErrorBody::new(self.code, self.message.clone());
        match self.advice() {
            Some(advice) => body.with_hint(advice),
            None => body,
        }
    }
}
