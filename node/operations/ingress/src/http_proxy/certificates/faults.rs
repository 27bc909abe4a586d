//! Judges the certificate that this node presents for a host.

use dunlin_state::model::{HttpRoute, Level, Phrase};

use super::wanted::Source;
use super::{Certificates, Shown, authority, now};

const DAY: u64 = 86_400;

/// Why clients refuse a host's certificate, or soon will.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateFault {
    pub level: Level,
    /// Whether clients still accept it.
    pub is_valid: bool,
    pub text: String,
    pub next: String,
}

impl Certificates {
    pub(crate) fn fault(&self, route: &HttpRoute) -> Option<CertificateFault> {
        let host = route.host.as_str();
        let (source, unusable, is_unorderable) = self.with_state(|state| {
            (
                state.needs.get(host).cloned(),
                state.unusable.get(host).cloned(),
                state.unorderable.contains(host),
            )
        });
        let (source, trouble) = (source?, self.trouble(host));
        let (is_public, is_internal) = (
            source == Source::Public,
            matches!(source, Source::Internal | Source::Fallback),
        );
        let is_unorderable = is_unorderable && is_public;
        let why = match &trouble {
            _ if is_unorderable => ": no node can order a public one (ACME)".to_owned(),
            Some(trouble) => format!(": {trouble}"),
            None => String::new(),
        };
        let fault = |level, is_valid, what: &str| {
            Some(CertificateFault {
                level,
                is_valid,
                text: format!("the certificate of {host} {what}{why}"),
                next: self.next_step(host, &source, is_unorderable),
            })
        };
        if let Some(what) = unusable {
            return fault(
                if route.plain {
                    Level::Degraded
                } else {
                    Level::Down
                },
                false,
                &what,
            );
        }
        let Some(shown) = self
            .shown(host)
            .filter(|shown| is_internal || shown.by != authority::BY)
        else {
            return match (why.is_empty(), route.needs_tls()) {
                (true, _) => fault(Level::Changing, false, "is being issued"),
                // The route allows plain HTTP, and no node can order its certificate.
                (false, false) if route.plain && is_unorderable => None,
                (false, false) => fault(Level::Warning, false, "is not trusted by browsers"),
                (false, true) => fault(Level::Down, false, "is not trusted by browsers"),
            };
        };
        if self.with_state(|state| state.superseded.contains(host)) {
            return match trouble {
                Some(_) => fault(Level::Warning, true, "is still from the previous authority"),
                None => fault(
                    Level::Changing,
                    true,
                    "is being issued by the new authority",
                ),
            };
        }
        let (is_late, when) = ending(&shown, &source);
        (is_late || is_unorderable).then(|| fault(Level::Warning, true, &when))?
    }

    fn after_order(&self, host: &str) -> String {
        let is_staging = self.shown(host).is_some_and(|shown| shown.ready.is_staging);
        let step = match self.trouble(host) {
            None if is_staging => {
                return "choose the production authority: `dunlin https enable EMAIL`, and no `--acme-directory` on daemons".to_owned();
            }
            Some(why) if Phrase::AuthorityUnreachable.is_in(&why) => {
                "check the authority's address and `--root`, and that the nodes can connect to it"
                    .to_owned()
            }
            Some(why) if why.contains("rateLimited") => {
                "wait until the authority's rate limit ends".to_owned()
            }
            _ if self.acme().is_some_and(|config| config.dns.is_some()) => {
                "check the program of `--acme-dns`".to_owned()
            }
            _ => format!("point {host} at a node whose ports 80 and 443 are open"),
        };
        format!("{step}, then `dunlin https retry`")
    }

    fn next_step(&self, host: &str, source: &Source, is_unorderable: bool) -> String {
        match source {
            Source::Secret(secret) => format!(
                "put a valid chain and key into its secret: `dunlin -n {} secret update {} FILE`",
                secret.namespace(),
                secret.name()
            ),
            Source::Public if !is_unorderable => self.after_order(host),
            Source::Public if self.acme().is_some() => {
                "a wildcard needs a daemon with `--acme-dns`".to_owned()
            }
            // The verdict gathers the faults whose next step begins with this command.
            Source::Public => {
                format!(
                    "{} EMAIL` orders certificates from Let's Encrypt",
                    Phrase::EnableHttps
                )
            }
            Source::Internal | Source::Fallback => {
                "start a node with the role admin, which signs it".to_owned()
            }
        }
    }
}

/// Whether a certificate should have been renewed by now, and when it ends.
fn ending(shown: &Shown, source: &Source) -> (bool, String) {
    let late = match source {
        Source::Secret(_) => 14 * DAY,
        // Short-lived certificates are renewed when a third of their time is left.
        Source::Public => (shown.until().saturating_sub(shown.ready.from) / 6).min(10 * DAY),
        Source::Internal | Source::Fallback => DAY,
    };
    let left = shown.until().saturating_sub(now());
    let when = match left / DAY {
        0 => "ends today".to_owned(),
        1 => "ends tomorrow".to_owned(),
        days => format!("ends in {days} days"),
    };
    (left < late, when)
}
