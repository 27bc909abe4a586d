//! The harm that a change can do by mistake, and a user's consent to it.

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum RiskKind {
    /// A mount's data gives way to empty or older data.
    OtherData,
    /// A route loses its login or its list of clients, or a service its list of callers or its egress.
    OpenRoute,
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
    Password,
    /// A deploy or rollback replaces the value that a person has given a secret since the last deploy.
    RotatedSecret,
    /// A restriction does not hold on every path.
    Unenforced,
    /// An edit of a mounted file would not reach its service.
    UnsentEdit,
}

impl RiskKind {
    /// Marks a project's secret that a person has updated. A deploy writes all labels anew, so it lasts until the files agree.
    pub const ROTATED_LABEL: &str = "dunlin.rotated";

    /// The word with which a user accepts it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::OtherData => "other-data",
            Self::OpenRoute => "open-route",
            Self::SharedData => "shared-data",
            Self::OtherNetwork => "other-network",
            Self::Unstaged => "unstaged",
            Self::StopsSite => "stops-site",
            Self::FewerCopies => "fewer-copies",
            Self::Password => "password",
            Self::RotatedSecret => "rotated-secret",
            Self::Unenforced => "unenforced",
            Self::UnsentEdit => "unsent-edit",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct Risk {
    pub kind: RiskKind,
    /// The volume, host name or secret that is at stake.
    pub subject: String,
    pub message: String,
    /// How to avoid a risk that needs consent. A risk without it is only a warning.
    pub fix: Option<String>,
}

impl Risk {
    pub fn warning(kind: RiskKind, subject: impl Into<String>, message: String) -> Self {
        Self {
            kind,
            subject: subject.into().replace(',', ""),
            message,
            fix: None,
        }
    }

    #[must_use]
    pub fn needing_consent(self, fix: impl Into<String>) -> Self {
        Self {
            fix: Some(fix.into()),
            ..self
        }
    }

    /// The word that accepts this risk, and no other of its kind.
    pub fn name(&self) -> String {
        format!("{}:{}", self.kind.name(), self.subject)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Consent {
    /// Names of risks and of their kinds, separated by commas.
    accepted: String,
    /// Whether no person reads the warnings, so that those about data need consent too.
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

    /// Whether it accepts the risk of this [name](Risk::name).
    pub fn names(&self, risk: &str) -> bool {
        let mut accepted = self.accepted.split(',').map(str::trim);
        accepted.any(|name| name == risk || risk.split(':').next() == Some(name))
    }

    pub fn allows(&self, risk: &Risk) -> bool {
        let is_asked = risk.fix.is_some()
            || (self.is_unattended
                && !matches!(risk.kind, RiskKind::Password | RiskKind::Unenforced));
        !is_asked || self.names(&risk.name())
    }
}
