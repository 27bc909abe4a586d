//! The options of `dunlin up` for the HTTP proxy.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use dunlin_node::{AccountBinding, AcmeConfig, HttpProxyConfig, ListenOn};
use dunlin_state::model::Cidr;

use crate::commands::https::{LETS_ENCRYPT, read_binding};
use crate::failure::Failure;

/// Ports of the HTTP proxy, and its certificates.
#[derive(Debug, Args)]
pub struct HttpProxyArgs {
    /// Listen for HTTP here once a service names a host (`x-dunlin.http`, `dunlin run --http`); `off` disables it
    /// [default: 80]
    #[arg(long, value_name = "[ADDR:]PORT", value_parser = place)]
    pub http: Option<ListenOn>,
    /// Listen for HTTPS here [default: 443]
    #[arg(long, value_name = "[ADDR:]PORT", value_parser = place)]
    pub https: Option<ListenOn>,
    /// Proxies and load balancers in front of this host, by address or network; they are trusted to report the client's
    /// address, by `X-Forwarded-For` or the PROXY protocol
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    pub http_trusted_proxies: Vec<Cidr>,
    /// Order public certificates from Let's Encrypt, with this contact address. Using this option accepts its terms.
    /// `dunlin https enable` does this for all nodes
    #[arg(long, value_name = "EMAIL")]
    pub acme_email: Option<String>,
    /// Order certificates from another ACME authority
    #[arg(long, value_name = "URL")]
    pub acme_directory: Option<String>,
    /// A program that changes TXT records, for DNS validation: needed for hosts that the internet cannot reach, and for
    /// `*.example.org`. It is called with `set` or `unset`, the record's name and its value
    #[arg(long, value_name = "PROGRAM")]
    pub acme_dns: Option<PathBuf>,
    /// A file with the certificate for verifying the authority's own server
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    pub acme_root: Option<PathBuf>,
    /// A file with the key ID and MAC key from the authority, if it requires external account binding (EAB)
    #[arg(long, value_name = "FILE", requires = "acme_directory")]
    pub acme_binding: Option<PathBuf>,
}

fn binding(file: &Path) -> Result<AccountBinding, Failure> {
    read_binding("--acme-binding", file).map(|(id, key)| AccountBinding { id, key })
}

fn place(text: &str) -> Result<ListenOn, String> {
    let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port != 0);
    match text {
        "off" => Ok(ListenOn::Off),
        _ if port(text).is_some() => Ok(port(text).map_or(ListenOn::Off, ListenOn::Port)),
        _ => {
            let wrong = "use a port such as 8080, an address with one such as 10.0.0.1:80, or off";
            let address = text.parse::<SocketAddr>().ok();
            let address = address.filter(|address| address.port() != 0);
            address.map(ListenOn::At).ok_or_else(|| wrong.to_owned())
        }
    }
}

impl HttpProxyArgs {
    pub(super) fn config(self) -> Result<HttpProxyConfig, Failure> {
        let directory = match (self.acme_directory, &self.acme_email) {
            (Some(url), _) if !url.starts_with("https://") => {
                let text = format!("--acme-directory: '{url}' does not begin with https://");
                return Err(Failure::usage(text));
            }
            (Some(url), _) => Some(url),
            (None, Some(_)) => Some(LETS_ENCRYPT.to_owned()),
            (None, None) => None,
        };
        let wrong = |mail: &&String| !mail.contains('@') || mail.contains(char::is_whitespace);
        if let Some(mail) = self.acme_email.as_ref().filter(wrong) {
            return Err(Failure::usage(format!(
                "--acme-email: '{mail}' is not an e-mail address"
            )));
        }
        if let Some(program) = self
            .acme_dns
            .as_ref()
            .filter(|program| !program.is_absolute() || !program.is_file())
        {
            let shown = program.display();
            return Err(Failure::usage(format!(
                "--acme-dns: '{shown}' is not a program; give its full path"
            )));
        }
        let binding = self.acme_binding.as_deref().map(binding).transpose()?;
        Ok(HttpProxyConfig {
            http: self.http.unwrap_or_default(),
            https: self.https.unwrap_or_default(),
            trusted: self.http_trusted_proxies,
            acme_dns: self.acme_dns.clone(),
            acme: directory.map(|directory| AcmeConfig {
                directory,
                contact: self.acme_email,
                dns: self.acme_dns,
                root: self.acme_root,
                binding,
            }),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn args(email: Option<&str>, directory: Option<&str>) -> HttpProxyArgs {
        HttpProxyArgs {
            http: None,
            https: None,
            http_trusted_proxies: Vec::new(),
            acme_email: email.map(str::to_owned),
            acme_directory: directory.map(str::to_owned),
            acme_dns: None,
            acme_root: None,
            acme_binding: None,
        }
    }

    #[test]
    fn nothing_is_ordered_unless_people_ask_for_it() {
        assert_eq!(args(None, None).config().unwrap().acme, None);
        let ordered = args(Some("ada@example.org"), None).config().unwrap().acme;
        assert_eq!(ordered.unwrap().directory, LETS_ENCRYPT);
        assert!(args(Some("ada"), None).config().is_err());
        assert!(args(None, Some("http://ca.lan")).config().is_err());
    }

    #[test]
    fn a_binding_is_an_id_and_a_key() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("binding");
        let read = |text: &str| {
            fs::write(&file, text).unwrap();
            binding(&file).ok().map(|known| (known.id, known.key))
        };
        let expected = Some(("kid-1".to_owned(), vec![0xfb, 0xff]));
        assert_eq!(read("kid-1 -_8\n"), expected);
        assert_eq!(read("kid-1\n+/8=\n"), expected);
        assert_eq!(read("kid-1"), None);
        assert_eq!(read("kid-1 a b"), None);
        assert!(binding(&home.path().join("none")).is_err());
    }

    #[test]
    fn a_place_is_a_port_an_address_or_nowhere() {
        assert_eq!(place("off"), Ok(ListenOn::Off));
        assert_eq!(place("8080"), Ok(ListenOn::Port(8080)));
        let address = "10.0.0.1:80".parse().unwrap();
        assert_eq!(place("10.0.0.1:80"), Ok(ListenOn::At(address)));
        for bad in ["", "0", "70000", "10.0.0.1", "10.0.0.1:0", "on"] {
            assert!(place(bad).is_err(), "{bad}");
        }
    }
}
