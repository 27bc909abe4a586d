//! Checks the settings of a repository, which become arguments of `git`.

use super::GitSource;
use super::Previews;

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

/// The rules of `git check-ref-format --branch`.
fn is_reference(name: &str) -> bool {
    name.len() <= 512
        && !name.starts_with('-')
        && !name.ends_with('.')
        && !name.contains("..")
        && !name.contains("@{")
        && !name.contains(|c: char| c.is_control() || " ~^:?*[\\".contains(c))
        && name.split('/').all(|part| {
            !part.is_empty() && !part.starts_with('.') && part.strip_suffix(".lock").is_none()
        })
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
        if let Some(name) = [branch, &self.commit]
            .into_iter()
            .find(|name| !name.is_empty() && !is_reference(name))
        {
            return Err(format!(
                "'{name:.80}' is not the name of a branch, tag or commit"
            ));
        }
        let (host, port) = self.http.split_once(':').unwrap_or((&self.http, "80"));
        if !self.http.is_empty()
            && (!crate::is_host(host) || !port.parse::<u16>().is_ok_and(|port| port > 0))
        {
            return Err(format!(
                "'{:.80}' is not a host name with an optional port, such as shop.example.org:3000",
                self.http
            ));
        }
        let Previews {
            branches,
            domain,
            max,
        } = &self.previews;
        if !branches.is_empty()
            && (branches.len() > 512
                || !crate::is_host(domain)
                || domain.contains('*')
                || !(1..=20).contains(max))
        {
            return Err(
                "previews need a domain such as preview.example.org, and a limit from 1 to 20"
                    .to_owned(),
            );
        }
        if let Some(file) = self.files.iter().find(|file| {
            file.contains(char::is_control)
                || file
                    .split('/')
                    .any(|part| ["", ".", "..", ".git"].contains(&part))
        }) {
            return Err(format!(
                "'{file:.80}' is not the path of a file within the repository"
            ));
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
