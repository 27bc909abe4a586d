//! Grafts the trees of submodules into that of a commit. `git submodule` would take addresses and settings from the commit.

use std::collections::BTreeMap;

use dunlin_outbound::Reach;
use dunlin_state::model::GitRemote;

use super::super::log::Log;
use super::{LocalCopy, TRANSFER, ask, download, pin, run};

const MAX_SUBMODULES: usize = 50;

/// Splits an address before its path.
fn split(url: &str) -> (&str, &str) {
    let end = match url.split_once("://") {
        Some((scheme, rest)) => rest.find('/').map(|at| scheme.len() + 3 + at),
        None => url.find(':'),
    };
    url.split_at(end.map_or(0, |at| at + 1))
}

/// The address of a submodule of `parent`. One on the same host is reached in the same way, for which there are credentials.
fn address(parent: &str, written: &str) -> String {
    let (server, path) = split(parent);
    if !written.starts_with("./") && !written.starts_with("../") {
        let [own, other] =
            [parent, written].map(|url| GitRemote::parse(url).map(|remote| remote.host));
        return if own == other {
            format!("{server}{}", split(written).1)
        } else {
            written.to_owned()
        };
    }
    let mut parts = Vec::from_iter(path.trim_end_matches('/').split('/'));
    for part in written.split('/') {
        match part {
            ".." => drop(parts.pop()),
            "." => {}
            part => parts.push(part),
        }
    }
    format!("{server}{}", parts.join("/"))
}

impl LocalCopy<'_> {
    /// The id and the listing of a tree with all submodules that can be fetched. Others matter only if the project uses them.
    pub(super) async fn with_submodules(
        &self,
        commit: &str,
        reach: &Reach,
        log: &Log,
    ) -> Result<(String, String), String> {
        let (mut tree, mut listing) = (commit.to_owned(), self.list(commit).await?);
        let mut open = self.declared(commit, "", &self.source.url).await;
        for _ in 0..MAX_SUBMODULES {
            let Some((path, url)) = open.pop() else { break };
            let link = listing
                .split('\0')
                .filter_map(|entry| entry.strip_prefix("160000 commit ")?.split_once('\t'))
                .find(|(_, at)| *at == path);
            let Some(id) = link.and_then(|(facts, _)| facts.split(' ').next()) else {
                continue;
            };
            if let Err(why) = self.fetch_submodule(&url, id, reach).await {
                log.line(format!("cannot fetch the submodule {path}: {why}"));
                continue;
            }
            open.extend(self.declared(id, &format!("{path}/"), &url).await);
            for words in [
                &["read-tree", &tree.clone()][..],
                &["update-index", "--force-remove", "--", &path],
                &["read-tree", &format!("--prefix={path}/"), id],
                &["write-tree"],
            ] {
                let mut git = self.git();
                git.env("GIT_INDEX_FILE", self.home.path().join("index"))
                    .env("GIT_WORK_TREE", self.home.path());
                ask(git.args(words)).await?.trim().clone_into(&mut tree);
            }
            listing = self.list(&tree).await?;
        }
        Ok((tree, listing))
    }

    /// The paths and addresses in a commit's `.gitmodules`.
    async fn declared(&self, commit: &str, prefix: &str, url: &str) -> Vec<(String, String)> {
        let listed = ask(self.git().args([
            "config",
            "-z",
            "--no-includes",
            "--list",
            "--blob",
            &format!("{commit}:.gitmodules"),
        ]))
        .await
        .unwrap_or_default();
        let settings = BTreeMap::from_iter(
            listed
                .split('\0')
                .filter_map(|entry| entry.split_once('\n')),
        );
        let all = settings.iter().filter_map(|(key, path)| {
            Some((
                format!("{prefix}{path}"),
                address(
                    url,
                    settings.get(&*format!("{}.url", key.strip_suffix(".path")?))?,
                ),
            ))
        });
        all.collect()
    }

    async fn fetch_submodule(&self, url: &str, id: &str, reach: &Reach) -> Result<String, String> {
        if let Ok(listing) = self.list(id).await {
            return Ok(listing);
        }
        let remote = GitRemote::parse(url)?;
        let pinned = match remote {
            remote if remote == self.remote => self.pinned,
            remote if remote.scheme == "https" => Some(pin(reach, remote).await?),
            _ => {
                return Err("on another server, it needs a public address with https://".to_owned());
            }
        };
        let git = || self.connected_to(remote, pinned);
        let Err(refusal) = download(git(), url, id).await else {
            return self.list(id).await;
        };
        // A stock sshd speaks git's first protocol, which serves only the tips of branches and tags by their hash.
        if refusal.contains("unadvertised object") {
            let mut git = git();
            git.args([
                "fetch",
                "--quiet",
                "--prune",
                "--no-tags",
                "--no-recurse-submodules",
                "--depth=2147483647",
            ]);
            git.args([
                "--",
                url,
                "+refs/heads/*:refs/submodule/heads/*",
                "+refs/tags/*:refs/submodule/tags/*",
            ]);
            run(&mut git, "", TRANSFER, 4_096).await.result()?;
        }
        self.list(id).await.or(Err(refusal))
    }
}

#[cfg(test)]
mod tests {
    use super::address;

    #[test]
    fn a_submodule_on_the_same_host_is_reached_like_its_parent() {
        for (parent, written, expected) in [
            (
                "https://a.test/team/shop.git",
                "../theme.git",
                "https://a.test/team/theme.git",
            ),
            (
                "https://a.test/team/shop",
                "git@a.test:other/theme",
                "https://a.test/other/theme",
            ),
            (
                "git@a.test:team/shop",
                "../../../../b.test/x",
                "git@a.test:b.test/x",
            ),
            (
                "git@a.test:shop",
                "https://b.test/theme",
                "https://b.test/theme",
            ),
            ("https://a.test/shop", "/etc", "/etc"),
        ] {
            assert_eq!(address(parent, written), expected);
        }
    }
}
