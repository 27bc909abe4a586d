//! This node's copy of a repository. No setting of the host or of the repository reaches `git`, so it runs no hook or filter.

mod submodules;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::refused;
use dunlin_api::Cause;
use dunlin_base::{Answer, Failure};
use dunlin_core::git::Ancestry;
use dunlin_outbound::{Error, Reach};
use dunlin_state::model::{GitCommit, GitRemote, GitSource};
use tempfile::TempDir;
use tokio::fs;
use tokio::process::Command;

use super::keys;
use super::program::{self, MAX_BYTES, ask, run};
use super::records::Secrets;
use crate::projects::unfetched::Unfetched;

const TRANSFER: Duration = Duration::from_secs(600);
const FETCHED: &str = "refs/heads/fetched";
const KNOWN_HOSTS: &str = "known_hosts";

/// A commit whose list of files is longer has more than 100,000 of them.
const MAX_LISTING: usize = 12 << 20;

const SETTINGS: [&str; 5] = [
    "core.hooksPath=/dev/null",
    "gc.autoDetach=false",
    "fetch.unpackLimit=1",
    "http.lowSpeedLimit=100",
    "http.lowSpeedTime=30",
];

pub(super) struct LocalCopy<'a> {
    source: &'a GitSource,
    remote: GitRemote<'a>,
    token: &'a str,
    folder: PathBuf,
    home: TempDir,
    /// The server's checked address, if the owner may not reach every one.
    pinned: Option<IpAddr>,
}

#[derive(Default)]
pub(super) struct Heads {
    /// The branch that the project follows.
    pub(super) own: String,
    pub(super) commits: std::collections::BTreeMap<String, String>,
}

async fn download(mut git: Command, url: &str, wanted: &str) -> Result<String, String> {
    run(
        git.args([
            "fetch",
            "--quiet",
            "--depth=50",
            "--no-tags",
            "--no-recurse-submodules",
            "--",
            url,
            wanted,
        ]),
        "",
        TRANSFER,
        4_096,
    )
    .await
    .result()
}

impl<'a> LocalCopy<'a> {
    pub(super) async fn open(
        folder: &Path,
        (source, secrets): (&'a GitSource, &'a Secrets),
        known_hosts: &str,
        reach: Option<Reach>,
    ) -> Result<Self, String> {
        let (remote, home) = (source.check()?, program::private_folder()?);
        keys::write(home.path(), &secrets.key)?;
        let prepared = async {
            fs::write(home.path().join(KNOWN_HOSTS), known_hosts).await?;
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(folder.join("tree"))
                .await?;
            fs::canonicalize(folder).await
        };
        let folder = prepared
            .await
            .map_err(|error| format!("cannot prepare {}: {error}", folder.display()))?;
        let pinned = match reach {
            Some(reach) => Some(pin(&reach, remote).await?),
            None => None,
        };
        Ok(Self {
            source,
            remote,
            token: &secrets.token,
            folder,
            home,
            pinned,
        })
    }

    fn git(&self) -> Command {
        let mut git = program::command("git", self.home.path());
        git.env("GIT_DIR", self.folder.join("git")).envs([
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_ATTR_NOSYSTEM", "1"),
            ("GIT_TERMINAL_PROMPT", "0"),
        ]);
        git.args(SETTINGS.iter().flat_map(|setting| ["-c", setting]));
        git
    }

    /// `git` with access to the server.
    fn connected(&self) -> Command {
        self.connected_to(self.remote, self.pinned)
    }

    fn connected_to(&self, remote: GitRemote<'_>, pinned: Option<IpAddr>) -> Command {
        let (
            mut git,
            home,
            GitRemote {
                scheme,
                user,
                host,
                port,
            },
        ) = (self.git(), self.home.path().display(), remote);
        let mut ssh = format!(
            "ssh -F /dev/null -i {home}/{} -o IdentitiesOnly=yes -o BatchMode=yes -o ConnectTimeout=10 -o ServerAliveInterval=10 \
             -o LogLevel=ERROR -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile={home}/{KNOWN_HOSTS}",
            keys::FILE
        );
        if let Some(ip) = pinned {
            ssh += &format!(" -o HostName={ip} -o 'HostKeyAlias={host}'");
            git.args([
                "-c",
                "http.followRedirects=false",
                "-c",
                &format!("http.curloptResolve={host}:{port}:{ip}"),
            ]);
        } else {
            program::inherit(&mut git, &program::PROXIES);
        }
        if !self.token.is_empty() && remote == self.remote {
            // Other users of the host can read arguments, but not variables. A redirect to another server gets no token.
            let helper = r#"!f() { printf 'username=%s\npassword=%s\n' "$LOGIN" "$TOKEN"; }; f"#;
            git.args([
                "-c",
                &format!("credential.https://{host}:{port}.helper={helper}"),
            ]);
            git.envs([
                ("LOGIN", user.unwrap_or("x-token-auth")),
                ("TOKEN", self.token),
            ]);
        }
        git.envs(std::env::var_os("SSL_CERT_FILE").map(|file| ("GIT_SSL_CAINFO", file)));
        git.env("GIT_SSH_COMMAND", ssh)
            .env("GIT_ALLOW_PROTOCOL", format!("{scheme}:https"));
        git
    }

    pub(super) async fn known_hosts(&self) -> String {
        let text = fs::read_to_string(self.home.path().join(KNOWN_HOSTS))
            .await
            .unwrap_or_default();
        Vec::from_iter(text.split_inclusive('\n').rev().take(8))
            .into_iter()
            .rev()
            .collect()
    }

    /// Fetches the branch and returns its newest commit.
    pub(super) async fn fetch(&self) -> Answer<GitCommit> {
        // A killed `git` leaves locks and half a pack behind, so only a copy that was left in order is used again.
        let in_order = self.folder.join("in-order");
        if fs::remove_file(&in_order).await.is_err() {
            self.init("sha1").await.map_err(refused)?;
        }
        let wanted = format!("+{}:{FETCHED}", self.reference());
        let mut fetched = download(self.connected(), &self.source.url, &wanted).await;
        if let Err(said) = &fetched
            && said.contains("mismatched algorithms")
        {
            self.init(if said.contains("server sha256") {
                "sha256"
            } else {
                "sha1"
            })
            .await
            .map_err(refused)?;
            fetched = download(self.connected(), &self.source.url, &wanted).await;
        }
        if let Err(said) = fetched {
            let Failure(mut error) = refused(self.explain(&said));
            // Git takes some maintenance pages for an empty repository, and a preview would end with its branch.
            if self.source.preview_of.is_some()
                && !self.source.branch.is_empty()
                && said.contains("find remote ref")
            {
                let branches = self.heads().await.map_err(refused)?.commits;
                if branches.is_empty() || branches.contains_key(&self.source.branch) {
                    return Err(refused("the server gives no reliable list of its branches"));
                }
                error = error.because(Cause::NoBranch);
            }
            return Err(Failure(error));
        }
        let head = self.describe(FETCHED).await.map_err(refused)?;
        fs::write(in_order, "").await.map_err(refused)?;
        Ok(head)
    }

    async fn init(&self, hash: &str) -> Result<String, String> {
        let _absent = fs::remove_dir_all(self.folder.join("git")).await;
        ask(self.git().env("GIT_DEFAULT_HASH", hash).args([
            "init",
            "--quiet",
            "--bare",
            "--template=",
        ]))
        .await
    }

    pub(super) fn reference(&self) -> String {
        match self.source.branch.as_str() {
            "" => "HEAD".to_owned(),
            branch => format!("refs/heads/{branch}"),
        }
    }

    /// The server's newest commits by their references. It changes nothing here, so it may run beside a build.
    pub(super) async fn heads(&self) -> Result<Heads, String> {
        let listed = run(
            self.connected().args([
                "ls-remote",
                "--symref",
                "--",
                &self.source.url,
                "HEAD",
                "refs/heads/*",
            ]),
            "",
            TRANSFER,
            MAX_LISTING,
        )
        .await
        .result()?;
        let mut heads = Heads {
            own: self.source.branch.clone(),
            ..Heads::default()
        };
        for (id, name) in listed.lines().filter_map(|line| line.split_once('\t')) {
            match (
                id.strip_prefix("ref: refs/heads/"),
                name.strip_prefix("refs/heads/"),
            ) {
                (Some(default), None) if name == "HEAD" && heads.own.is_empty() => {
                    default.clone_into(&mut heads.own)
                }
                (None, Some(branch)) => {
                    drop(heads.commits.insert(branch.to_owned(), id.to_owned()))
                }
                _ => {}
            }
        }
        Ok(heads)
    }

    /// Finds a tag, a whole hash, or the beginning of a recent one.
    pub(super) async fn find(&self, name: &str) -> Result<GitCommit, String> {
        let is_hash = name.len() >= 7 && name.chars().all(|c| c.is_ascii_hexdigit());
        if is_hash && let Ok(known) = self.describe(name).await {
            return Ok(known);
        }
        let wanted = if is_hash && name.len() >= 40 {
            name.to_owned()
        } else {
            format!("refs/tags/{name}")
        };
        if let Err(said) = download(self.connected(), &self.source.url, &wanted).await {
            let absent = ["find remote ref", "not our ref", "unadvertised object"];
            return Err(match absent.iter().any(|words| said.contains(words)) {
                true => format!(
                    "the server gives no tag or commit '{name}'; a commit before the branch's last 50 needs its whole hash"
                ),
                false => self.explain(&said),
            });
        }
        self.describe("FETCH_HEAD").await
    }

    async fn describe(&self, name: &str) -> Result<GitCommit, String> {
        let shown = ask(self.git().args([
            "log",
            "-1",
            "--format=%H %ct %<(100,trunc)%s",
            &format!("{name}^{{commit}}"),
            "--",
        ]))
        .await?;
        let mut words = shown.trim().splitn(3, ' ');
        let mut next = || words.next().unwrap_or_default();
        Ok(GitCommit {
            id: next().to_owned(),
            at: next().parse::<u64>().unwrap_or(0).saturating_mul(1_000),
            subject: next()
                .chars()
                .filter(|c| !c.is_control())
                .take(100)
                .collect(),
        })
    }

    fn explain(&self, said: &str) -> String {
        let host = self.remote.host;
        match self.source.branch.as_str() {
            _ if said.contains("terminal prompts disabled") => {
                format!("{host} asks for a login: check the address, or give a token")
            }
            _ if said.contains("Authentication failed") => format!("{host} refuses the token"),
            _ if said.contains("Permission denied (") => {
                format!("{host} refuses the deploy key: add it to the repository there")
            }
            _ if said.contains("Host key verification failed") => format!(
                "{host} has another SSH key than at first: if that is right, remove the repository and add it again"
            ),
            "" if said.contains("find remote ref") => {
                "the repository has no commit on its default branch: push one, or name a branch"
                    .to_owned()
            }
            branch if said.contains("find remote ref") => {
                format!("the repository has no branch '{branch}'")
            }
            _ => Vec::from_iter(
                said.lines()
                    .take(2)
                    .map(|line| line.trim_start_matches("fatal: ")),
            )
            .join(" "),
        }
    }

    pub(super) async fn ancestry(
        &self,
        head: &GitCommit,
        deployed: Option<&GitCommit>,
    ) -> Ancestry {
        let Some(deployed) = deployed else {
            return Ancestry::Ahead;
        };
        for (older, newer, ancestry) in [
            (deployed, head, Ancestry::Ahead),
            (head, deployed, Ancestry::Behind),
        ] {
            if ask(self
                .git()
                .args(["merge-base", "--is-ancestor", "--", &older.id, &newer.id]))
            .await
            .is_ok()
            {
                return ancestry;
            }
        }
        Ancestry::Unknown
    }

    async fn list(&self, id: &str) -> Result<String, String> {
        // A few small objects can stand for endless files.
        let listing = run(
            self.git().args(["ls-tree", "-rlz", id]),
            "",
            Duration::from_secs(20),
            MAX_LISTING,
        )
        .await
        .result()?;
        let sizes = listing
            .split('\0')
            .filter_map(|line| line.split_whitespace().nth(3)?.parse().ok());
        if listing.len() >= MAX_LISTING || sizes.fold(0, u64::saturating_add) > MAX_BYTES {
            return Err("the commit has too many files, or more than 2 GiB".to_owned());
        }

        Ok(listing)
    }

    /// Returns a work tree with exactly the files of the commit and its submodules. Those on other servers must be within `reach`.
    pub(super) async fn check_out(
        &self,
        commit: &GitCommit,
        reach: &Reach,
        log: &super::log::Log,
    ) -> Result<(PathBuf, Unfetched), String> {
        let (id, listing) = self.with_submodules(&commit.id, reach, log).await?;
        let tree = self.folder.join("tree");
        let _absent = fs::remove_file(self.folder.join("git/index.lock")).await;
        for words in [
            &["read-tree", "--reset", "-u", &id][..],
            &["clean", "-qffdx"],
        ] {
            run(
                self.git()
                    .env("GIT_WORK_TREE", &tree)
                    .current_dir(&tree)
                    .args(words),
                "",
                TRANSFER,
                4_096,
            )
            .await
            .result()?;
        }
        let paths = String::from_iter(
            listing
                .split_inclusive('\0')
                .filter_map(|entry| Some(entry.split_once('\t')?.1)),
        );
        let attributes = run(
            self.git()
                .env("GIT_WORK_TREE", &tree)
                .current_dir(&tree)
                .args(["check-attr", "--cached", "--stdin", "-z", "filter"]),
            &paths,
            TRANSFER,
            MAX_LISTING,
        )
        .await
        .result()?;
        let searching = tokio::task::spawn_blocking(move || {
            let mut unfetched = Unfetched::find(&tree, &listing);
            unfetched.add_filtered(&attributes);
            (tree, unfetched)
        });
        searching.await.map_err(|error| error.to_string())
    }
}

/// Refuses a git that ignores `http.curloptResolve`. It would resolve the name again, perhaps to a forbidden address.
async fn check_version() -> Result<(), String> {
    let said = ask(program::command("git", Path::new("/")).arg("--version")).await?;
    let numbers = said
        .split([' ', '.'])
        .filter_map(|word| word.trim().parse::<u32>().ok());
    match numbers.ge([2, 37]) {
        true => Ok(()),
        false => Err(format!(
            "this node has {}, which cannot be held to a checked address; install git 2.37 or newer",
            said.trim()
        )),
    }
}

async fn pin(
    reach: &Reach,
    GitRemote {
        scheme, host, port, ..
    }: GitRemote<'_>,
) -> Result<IpAddr, String> {
    const WHO: &str = "an operator of single namespaces";
    if scheme == "git" {
        return Err(format!("{WHO} cannot fetch over git://; use HTTPS or SSH"));
    }
    if scheme != "ssh" {
        check_version().await?;
    }
    match reach.resolve(host.trim_matches(['[', ']']), port).await {
        Ok(found) => Ok(found[0].ip()),
        Err(Error::Forbidden) => Err(format!(
            "{WHO} cannot fetch from {host}, which is a node or a local address"
        )),
        Err(error @ Error::AboveCeiling) => {
            Err(format!("cannot fetch from {host}:{port}: {error}"))
        }
        Err(error) => Err(format!("cannot find {host}: {error}")),
    }
}
