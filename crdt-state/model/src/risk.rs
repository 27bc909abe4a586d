//! The harm that a change can do by mistake, and a user's consent to it.

use crate::ServiceSpec;

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum RiskKind {
    /// A mount's data gives way to empty or older data.
    OtherData,
    /// A route or port admits more clients, or a service loses its list of callers or its egress.
    OpenRoute,
    /// A published port or a route gets no requests any more.
    ClosedRoute,
    /// A variable that is not set empties a value in use, or a password.
    EmptyVariable,
    /// A deploy lacks a file or profile that the project has.
    DroppedFile,
    /// A second program writes to data that one had to itself.
    SharedData,
    /// A service gets another network than the rest of its project, although their file names the same one.
    OtherNetwork,
    /// A part of a staged update takes effect everywhere at once.
    Unstaged,
    /// A node's labels change, so that the instance at its site stops or cannot start again.
    StopsSite,
    /// Scheduled backups or standby copies end.
    FewerCopies,
    /// A password changes, while the data may still have the old one.
    ChangedPassword,
    /// A deploy or rollback replaces the value that a person has given a secret since the last deploy.
    RotatedSecret,
    /// A restriction does not hold on every path.
    Unenforced,
    /// An edit of a mounted file would not reach its service.
    UnsentEdit,
}

impl RiskKind {
    pub const ALL: [Self; 14] = [
        Self::OtherData,
        Self::OpenRoute,
        Self::ClosedRoute,
        Self::EmptyVariable,
        Self::DroppedFile,
        Self::SharedData,
        Self::OtherNetwork,
        Self::Unstaged,
        Self::StopsSite,
        Self::FewerCopies,
        Self::ChangedPassword,
        Self::RotatedSecret,
        Self::Unenforced,
        Self::UnsentEdit,
    ];

    /// Marks a project's secret that a person has updated. A deploy writes all labels anew, so it lasts until the files agree.
    pub const ROTATED_LABEL: &str = "dunlin.rotated";

    /// The word with which a user accepts it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::OtherData => "other-data",
            Self::OpenRoute => "open-route",
            Self::ClosedRoute => "closed-route",
            Self::EmptyVariable => "empty-variable",
            Self::DroppedFile => "dropped-file",
            Self::SharedData => "shared-data",
            Self::OtherNetwork => "other-network",
            Self::Unstaged => "unstaged",
            Self::StopsSite => "stops-site",
            Self::FewerCopies => "fewer-copies",
            Self::ChangedPassword => "changed-password",
            Self::RotatedSecret => "rotated-secret",
            Self::Unenforced => "unenforced",
            Self::UnsentEdit => "unsent-edit",
        }
    }

    /// The kind that a word such as `other-data` or `other-data:shop_db` names.
    pub fn of(word: &str) -> Option<Self> {
        match word.split(':').next()? {
            "password" => Some(Self::ChangedPassword),
            name => Self::ALL.into_iter().find(|kind| kind.name() == name),
        }
    }

    /// The word that accepts one risk of this kind.
    pub fn about(self, subject: &str) -> String {
        format!("{}:{}", self.name(), subject.replace(',', ""))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Risk {
    pub kind: RiskKind,
    /// The volume, host name or secret that is at stake.
    pub subject: String,
    pub message: String,
    /// How to avoid it.
    pub fix: String,
}

impl Risk {
    pub fn new(
        kind: RiskKind,
        subject: impl Into<String>,
        message: String,
        fix: impl Into<String>,
    ) -> Self {
        Self {
            kind,
            subject: subject.into(),
            message,
            fix: fix.into(),
        }
    }

    /// The word that accepts this risk, and no other of its kind.
    pub fn name(&self) -> String {
        self.kind.about(&self.subject)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Consent {
    /// Names of risks and of their kinds, separated by commas.
    accepted: String,
    /// Whether no person reads the notes, so that every change of a mount with data needs consent.
    pub is_unattended: bool,
}

impl Consent {
    /// The name of the flag, and of the parameter in requests.
    pub const PARAMETER: &str = "accept";

    /// `share_data` is the older spelling of `shared-data`.
    #[must_use]
    pub fn and(mut self, accept: &str, share_data: bool) -> Self {
        let shared = share_data.then_some(RiskKind::SharedData.name());
        self.accepted.extend(
            [accept]
                .into_iter()
                .chain(shared)
                .flat_map(|names| [",", names]),
        );
        self
    }

    /// Accepts all risks of these kinds too.
    #[must_use]
    pub fn and_kinds(self, kinds: &[RiskKind]) -> Self {
        kinds
            .iter()
            .fold(self, |consent, kind| consent.and(kind.name(), false))
    }

    /// Docker's API and git have no flags, so the labels of a service give consent too.
    #[must_use]
    pub fn and_labels(self, spec: &ServiceSpec) -> Self {
        let labels = spec.all_labels();
        let label = |name| labels.get(name).map_or("", String::as_str);
        self.and(label("dunlin.accept"), label("dunlin.share-data") == "true")
    }

    /// Whether it accepts the risk of this [name](Risk::name).
    pub fn names(&self, risk: &str) -> bool {
        let kind = RiskKind::of(risk);
        let subject = risk.split_once(':').map(|(_, subject)| subject);
        self.accepted.split(',').map(str::trim).any(|word| {
            let is_kind = match kind {
                Some(_) => RiskKind::of(word) == kind,
                // A newer daemon may name kinds that this program does not know.
                None => word.split(':').next() == risk.split(':').next(),
            };
            let named = word.split_once(':').map(|(_, subject)| subject);
            is_kind && (named.is_none() || named == subject)
        })
    }

    pub fn allows(&self, risk: &Risk) -> bool {
        self.names(&risk.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_accepts_its_kind_or_one_subject() {
        for (word, is_accepted) in [
            ("changed-password", true),
            ("password", true),
            ("changed-password:DB_PASS", true),
            ("password:DB_PASS", true),
            ("changed-password:OTHER", false),
            ("other-data", false),
            ("", false),
        ] {
            let consent = Consent::default().and(word, false);
            assert_eq!(
                consent.names("changed-password:DB_PASS"),
                is_accepted,
                "{word}"
            );
        }
    }
}
