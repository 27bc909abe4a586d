//! Checks the settings of a repository, which become arguments of `git`.

use super::GitSource;

/// The server of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GitRemote<'a> {
    /// `https`, `http`, `ssh` or `git`.
    pub scheme: &'a str,
    pub user: Option<&'a str>,
    /// An IPv6 address keeps its brackets.
    pub host: &'a str,
    pub port: u16,
}

fn is_word(text: &str, signs: &str) -> bool {
    (1..=512).contains(&text.len())
        && !text.starts_with('-')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
}

impl<'a> GitRemote<'a> {
    /// # Errors
    /// For a path of the node, a helper program, or a password. The error does not quote the address.
    pub fn parse(url: &'a str) -> Result<Self, &'static str> {
        const FORM: &str =
            "a repository's address is https://HOST/PATH, ssh://USER@HOST/PATH or USER@HOST:PATH";
        let (scheme, parts) = match url.split_once("://") {
            Some((scheme, rest)) => (scheme, rest.split_once('/')),
            None => (
                "ssh",
                url.split_once(':')
                    .filter(|(server, _)| server.contains('@')),
            ),
        };
        let (server, path) = parts.ok_or(FORM)?;
        let (user, server) = server
            .rsplit_once('@')
            .map_or((None, server), |(user, server)| (Some(user), server));
        // Forges take a token in the place of the user, too.
        if user.is_some_and(|user| {
            user.contains(':') || user.len() >= 40 || user.starts_with("glpat-")
        }) {
            return Err(
                "the address has a password or token, which everybody could read: give the token separately",
            );
        }
        let usual = match scheme {
            "https" => 443,
            "http" => 80,
            "ssh" => 22,
            "git" => 9418,
            _ => return Err(FORM),
        };
        let (host, port) = match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
            Some((host, port)) => (host, port.parse().ok().ok_or(FORM)?),
            None => (server, usual),
        };
        let literal = host
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let is_host = is_word(host, ".-_")
            || literal.is_some_and(|ip| ip.parse::<std::net::Ipv6Addr>().is_ok());
        match is_host && is_word(path, "/.-_~%+@") && user.is_none_or(|user| is_word(user, ".-_+"))
        {
            true => Ok(Self {
                scheme,
                user,
                host,
                port,
            }),
            false => Err(FORM),
        }
    }
}

impl GitSource {
    /// # Errors
    /// The first setting that is invalid.
    pub fn check(&self) -> Result<GitRemote<'_>, String> {
        let Self { branch, path, .. } = self;
        let ascii = branch.replace(char::is_alphanumeric, "x");
        if !branch.is_empty() && (!is_word(&ascii, "/.-_+#@=(),") || branch.contains("..")) {
            return Err(format!("'{branch:.80}' is not the name of a branch"));
        }
        if path.len() > 512
            || path.starts_with('/')
            || path.contains(char::is_control)
            || path.split('/').any(|part| part == "..")
        {
            return Err(format!(
                "'{path:.80}' is not a path within the repository, such as deploy/compose.yaml"
            ));
        }
        if !(1_000..=86_400_000).contains(&self.every_ms) {
            return Err("the time between two polls is from 1 s to 24 h".to_owned());
        }
        Ok(GitRemote::parse(&self.url)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_a_server_and_nothing_else() {
        for (url, server) in [
            (
                "https://ann@example.org/a/b.git",
                ("https", "example.org", 443),
            ),
            ("git@example.org:a/b.git", ("ssh", "example.org", 22)),
            ("ssh://git@[::1]:2222/~ann/b", ("ssh", "[::1]", 2222)),
        ] {
            let remote = GitRemote::parse(url).unwrap();
            assert_eq!((remote.scheme, remote.host, remote.port), server);
        }
        for url in [
            "",
            "/srv/a",
            "./a@b:c",
            "file:///srv/a",
            "ext::sh",
            "ssh://-oX/a",
            "-u@h:a",
            "https://a:b@h/c",
            "https://h/a b",
            "https://h",
            "https://h:x/a",
        ] {
            assert!(GitRemote::parse(url).is_err(), "{url}");
        }
    }
}
