//! Git repositories from which projects are deployed. Their records are JSON in configs and secrets.

mod remote;

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{ItemKey, OpenIdAccount, PanelSite, ProjectKey, ServiceKey};

pub use remote::GitRemote;

/// The items that belong to a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GitRecord {
    /// A config with the [`GitSource`], and a secret with its credentials and variables. People change them.
    Source,
    /// A config with the [`GitState`], and a secret with the logs. The fetching node changes them.
    State,
    /// A secret that every member may open.
    Webhook,
}

impl GitRecord {
    /// Operators of single namespaces cannot write here, so they cannot name another owner.
    pub const NAMESPACE: &str = "dunlin-git";
    /// The fact of a node that has the `git` program.
    pub const FACT: &str = "git";

    pub fn id(project: &ProjectKey) -> String {
        blake3::hash(format!("{}/{}", project.namespace, project.name).as_bytes()).to_hex()[..32]
            .to_owned()
    }

    fn place(self) -> (&'static str, &'static str) {
        match self {
            Self::Source => (Self::NAMESPACE, "source."),
            Self::State => (Self::NAMESPACE, "state."),
            Self::Webhook => (PanelSite::NAMESPACE, "git."),
        }
    }

    pub fn key(self, project: &ProjectKey) -> ItemKey {
        let (namespace, prefix) = self.place();
        ItemKey::new(namespace, &format!("{prefix}{}", Self::id(project)))
            .expect("a prefix and a hash are a valid name")
    }

    pub fn of(key: &ItemKey) -> Option<Self> {
        [Self::Source, Self::State, Self::Webhook]
            .into_iter()
            .find(|record| {
                let (namespace, prefix) = record.place();
                key.namespace() == namespace && key.name().starts_with(prefix)
            })
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GitSource {
    pub project: ProjectKey,
    pub url: String,
    pub branch: String,
    pub path: String,
    pub every_ms: u64,
    pub host_access: bool,
    pub owner: GitOwner,
    pub deploy_key: Option<String>,
    /// Names only.
    pub variables: Vec<String>,
    /// Changes whenever a person asks for a deploy.
    pub request: u64,
    /// The questions that people have answered with yes, each with its commit.
    pub approved: Vec<(String, GitQuestion)>,
    /// The request that a person wants deployed even without a majority of the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alone: Option<u64>,
    /// The commit or tag that the last request asks for, in place of the branch's newest.
    pub commit: String,
    /// The person who last asked for a commit or tag. Any commit but the branch's newest gets no more than their rights.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub chooser: Option<GitOwner>,
    /// Whether the request changes only settings, so that a commit that a person has chosen stays.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_commit: bool,
    /// The number of the last run that a person has cancelled.
    pub cancelled: u64,
    /// `HOST[:PORT]`, for a repository that has only a Dockerfile.
    pub http: String,
    /// The paths of the sealed files that are laid over each commit.
    pub files: Vec<String>,
    pub previews: Previews,
    /// The project whose branch this one shows. Its repository has the credentials and the owner.
    pub preview_of: Option<ProjectKey>,
}

/// The branches that each get a project of their own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Previews {
    /// Names separated by commas, in which `*` stands for any text. Empty for no previews.
    pub branches: String,
    /// Each preview has a host name directly below this one.
    pub domain: String,
    /// The most previews at a time.
    pub max: u32,
}

impl Previews {
    /// The project of a branch. The hash keeps `a/b` apart from `a-b`, and both from projects of people.
    pub fn project(of: &ProjectKey, branch: &str) -> ProjectKey {
        let plain = |text: &str, most: usize| {
            text.chars()
                .take(most)
                .map(|c| {
                    if c.is_ascii_alphanumeric() {
                        c.to_ascii_lowercase()
                    } else {
                        '-'
                    }
                })
                .collect::<String>()
        };
        let hash = blake3::hash(format!("{of} {branch}").as_bytes()).to_hex();
        let name = format!(
            "{}-{}-{}",
            plain(&of.name, 16),
            plain(branch, 24),
            &hash[..6]
        );
        let name = Vec::from_iter(name.split('-').filter(|word| !word.is_empty())).join("-");
        ProjectKey {
            namespace: name.clone(),
            name,
        }
    }

    pub fn host(&self, preview: &ProjectKey) -> String {
        format!("{}.{}", preview.name, self.domain)
    }
}

/// Whether a branch matches one of the patterns, which commas separate. `*` stands for any text.
pub fn is_branch_among(patterns: &str, branch: &str) -> bool {
    patterns.split(',').map(str::trim).any(|pattern| {
        let Some((first, rest)) = pattern.split_once('*') else {
            return !pattern.is_empty() && pattern == branch;
        };
        let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
        let inner = branch
            .strip_prefix(first)
            .and_then(|rest| rest.strip_suffix(last));
        inner
            .and_then(|inner| {
                middle
                    .split('*')
                    .try_fold(inner, |left, part| Some(left.split_once(part)?.1))
            })
            .is_some()
    })
}

impl GitSource {
    pub fn read(stored: &[u8]) -> Option<Self> {
        serde_json::from_slice(stored).ok()
    }

    /// Whether the open request needs no majority.
    pub fn goes_alone(&self, state: &GitState) -> bool {
        self.alone == Some(self.request) && state.request != self.request
    }

    pub fn approves(&self, commit: &GitCommit, question: GitQuestion) -> bool {
        use GitQuestion::{Data, Older, Secrets, SharedData};
        // The data of a preview is worth no question, and its branch is often rewritten.
        self.preview_of.is_some() && matches!(question, Data | Older | Secrets | SharedData)
            || question == Older && !self.commit.is_empty()
            || self.approved.contains(&(commit.id.clone(), question))
    }
}

/// The person whose present rights a deploy has. Without a grant and an account, a user of a node's socket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GitOwner {
    pub name: String,
    /// The id of a user, token or certificate.
    pub grant: Option<String>,
    pub account: Option<OpenIdAccount>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GitState {
    /// Newest first.
    pub runs: Vec<GitRun>,
    pub deployed: Option<GitCommit>,
    /// What that deploy has written.
    pub revisions: BTreeMap<ServiceKey, String>,
    /// The last request that got a run.
    pub request: u64,
    /// The request at the beginning of the last run.
    pub begun_for: u64,
    /// Why the repository cannot be fetched, and for which request that was tried.
    pub fault: Option<(String, u64)>,
    /// The server's SSH keys, from the first contact.
    pub known_hosts: String,
    /// The services that commits have changed, and that have not proven to work yet.
    pub on_trial: BTreeSet<ServiceKey>,
    /// The deployed commit before those changes.
    pub proven: Option<GitCommit>,
    /// The branch's newest commit when the last run began, if that run was for a given one.
    pub passed_over: Option<String>,
}

impl GitState {
    pub fn read(stored: &[u8]) -> Option<Self> {
        serde_json::from_slice(stored).ok()
    }
}

/// A commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct GitCommit {
    /// Its hash.
    pub id: String,
    /// When it was committed.
    pub at: u64,
    /// The first line of its message.
    pub subject: String,
}

impl GitCommit {
    pub fn short(&self) -> &str {
        self.id.get(..10).unwrap_or(&self.id)
    }
}

/// One attempt to deploy a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct GitRun {
    /// Counts from 1.
    pub number: u64,
    /// The commit.
    pub commit: GitCommit,
    /// When it began.
    pub at: u64,
    /// The name of the node that made it.
    pub node: String,
    /// Its result.
    pub phase: GitPhase,
    /// Why it has failed or waits, or a warning about a deployed commit.
    pub reason: String,
    /// What it waits for.
    pub question: Option<GitQuestion>,
}

/// The result of an attempt to deploy a commit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum GitPhase {
    #[default]
    Running,
    /// Its services have proven to work.
    Deployed,
    Waiting,
    /// A newer commit came, or its node stopped fetching the repository.
    Interrupted,
    /// It waited, and a person has approved it. The next run has the result.
    Approved,
    /// It was rolled back, or another run came while it waited.
    Superseded,
    Cancelled,
    #[serde(other)]
    Failed,
}

impl GitPhase {
    pub fn word(self) -> &'static str {
        match self {
            Self::Running => "deploying",
            Self::Deployed => "deployed",
            Self::Waiting => "needs approval",
            Self::Interrupted => "interrupted",
            Self::Approved => "approved",
            Self::Superseded => "superseded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }

    pub fn has_result(self) -> bool {
        !matches!(self, Self::Running | Self::Interrupted)
    }
}

/// What only a person may decide.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum GitQuestion {
    /// The commit is older than the deployed one.
    Older,
    /// A person has removed the project.
    Removed,
    /// Several replicas would write to one volume.
    SharedData,
    /// A service would reach beyond its container.
    HostAccess,
    /// Manifests change a Secret whose stored value the data may need.
    Secrets,
    /// The commit would start a service that a person has stopped.
    Stopped,
    /// The first commit would remove services that came from elsewhere.
    Takeover,
    /// A service would leave its data behind, or a volume's backups would end.
    Data,
    /// A route would lose its login or its list of clients.
    OpenRoute,
    /// A service would leave the network of its project.
    OtherNetwork,
    /// A deleted file would stay in a writable folder, without its content.
    EmptyFile,
    /// The commit has the risks that the run's reason lists.
    Risks,
    #[default]
    #[serde(other)]
    Unknown,
}
