//! Authenticates local users of the Unix socket.
//!
//! The socket's file mode is the first check. Because a file mode is easily widened by accident, the kernel's peer
//! credentials (SO_PEERCRED) are the second. They admit root, the daemon's own user and, with `--api-group`, the
//! members of that group.

use std::fs;

use dunlin_base::Caller;
use tokio::net::UnixStream;

/// A group of users who may use the socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) id: u32,
}

/// Decides what each local user may do through the API socket.
#[derive(Debug, Clone)]
pub(crate) struct LocalAuthenticator {
    own: u32,
    pub(crate) group: Option<Group>,
}

impl LocalAuthenticator {
    pub(crate) fn new(group: Option<Group>) -> Self {
        let own = rustix::process::geteuid().as_raw();
        Self { own, group }
    }

    /// Identifies the client by the kernel's peer credentials.
    pub(crate) fn caller(&self, stream: &UnixStream) -> Caller {
        match stream.peer_cred() {
            Ok(peer) => self.judge(peer.uid(), peer.gid()),
            Err(error) => Caller::anonymous(
                None,
                format!("the kernel does not report the caller's identity: {error}"),
            ),
        }
    }

    /// Whether the client is root, the daemon's own user, or in the group with this id.
    pub(crate) fn is_owner_or_in(
        &self,
        stream: &UnixStream,
        group: impl FnOnce() -> Option<u32>,
    ) -> bool {
        let Ok(peer) = stream.peer_cred() else {
            return false;
        };
        let is_in = |id| {
            let names = name_in("/etc/group", id).zip(user_name(peer.uid()));
            peer.gid() == id
                || names.is_some_and(|(group, user)| members(&group).any(|member| member == user))
        };
        [0, self.own].contains(&peer.uid()) || group().is_some_and(is_in)
    }

    fn judge(&self, uid: u32, gid: u32) -> Caller {
        let name = user_name(uid);
        let author = match &name {
            Some(name) => format!("{name} (uid {uid})"),
            None => format!("uid {uid}"),
        };
        if uid == 0 || uid == self.own {
            return Caller::local(author);
        }
        let Some(group) = &self.group else {
            return Caller::anonymous(
                None,
                format!(
                    "{author} may not use this daemon: only root and its own user may; start it with --api-group to let a group in"
                ),
            );
        };
        // The peer credentials contain only the primary group. Look up supplementary groups in the group file, as a
        // login does.
        if gid == group.id || name.is_some_and(|name| members(&group.name).any(|m| m == name)) {
            return Caller::local(author);
        }
        Caller::anonymous(
            None,
            format!(
                "{author} is not in the group '{}', whose members may use this daemon",
                group.name
            ),
        )
    }
}

/// A replica with a mounted socket. That has the mode and group of the engine's, whose users are root on this host.
pub(crate) fn mounted() -> Caller {
    Caller::local("a service with docker.sock".to_owned())
}

/// Finds a group in `/etc/group`. Network directories are not queried.
pub(crate) fn group(name: &str) -> Option<Group> {
    let file = fs::read_to_string("/etc/group").ok()?;
    file.lines().find_map(|line| {
        let mut fields = line.split(':');
        let found = fields.next()? == name;
        let id = fields.nth(1)?.parse().ok()?;
        found.then(|| Group {
            name: name.to_owned(),
            id,
        })
    })
}

fn members(group: &str) -> impl Iterator<Item = String> {
    let file = fs::read_to_string("/etc/group").unwrap_or_default();
    let line = file
        .lines()
        .find(|line| line.split(':').next() == Some(group));
    let list = line
        .and_then(|line| line.split(':').nth(3))
        .unwrap_or_default();
    let names: Vec<String> = list.split(',').map(|name| name.trim().to_owned()).collect();
    names.into_iter().filter(|name| !name.is_empty())
}

fn user_name(uid: u32) -> Option<String> {
    name_in("/etc/passwd", uid)
}

fn name_in(file: &str, id: u32) -> Option<String> {
    fs::read_to_string(file).ok()?.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)?.parse() == Ok(id)).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A user id that no host assigns.
    const ANONYMOUS: u32 = 3_999_999_999;

    // docs/operate/security.md: exposed API
    #[test]
    fn root_and_the_daemons_own_user_are_let_in_and_named() {
        let authenticator = LocalAuthenticator {
            own: 4_242_424,
            group: None,
        };
        let root = authenticator.judge(0, 0);
        assert!(!root.is_anonymous());
        assert_eq!(root.author(), "root (uid 0)");
        let own = authenticator.judge(4_242_424, 1);
        assert!(!own.is_anonymous());
        assert_eq!(own.author(), "uid 4242424");
        assert!(authenticator.judge(ANONYMOUS, 0).is_anonymous());
    }

    #[test]
    fn a_configured_group_is_let_in() {
        let root = group("root").expect("every host has it");
        assert_eq!(root.id, 0);
        let other = Group {
            name: "nobody-is-in-this".into(),
            id: 4_141_414,
        };
        let authenticator = LocalAuthenticator {
            own: 1,
            group: Some(other),
        };
        assert!(!authenticator.judge(ANONYMOUS, 4_141_414).is_anonymous());
        assert!(authenticator.judge(ANONYMOUS, 4_141_415).is_anonymous());
        assert_eq!(group("no-such-group-here"), None);
    }
}
