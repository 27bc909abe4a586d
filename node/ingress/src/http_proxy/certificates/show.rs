//! Selects the certificate to present for each host.

use std::collections::BTreeMap;

use dunlin_api::tls::provider;

use super::authority::{self, SIGNED};
use super::bundle::{Bundle, Ready};
use super::wanted::{Needs, Source};
use super::{Certificates, Shown, now};

impl Certificates {
    pub(super) fn show(&self, needs: &Needs) {
        let before = self.with_state(|state| state.shown.clone());
        let mut shown = BTreeMap::new();
        for (host, source) in needs {
            let better = self.better(host, source).map(|(ready, by)| Shown {
                ready,
                by,
                trusted: true,
            });
            let internal = || {
                let ready = self.internal(host, before.get(host))?;
                Some(Shown {
                    ready,
                    by: authority::BY.to_owned(),
                    trusted: *source == Source::Internal,
                })
            };
            shown.extend(better.or_else(internal).map(|one| (host.clone(), one)));
        }
        self.with_state(|state| state.shown = shown);
    }

    /// A valid certificate from a public authority or a secret, which all clients trust.
    fn better(&self, host: &str, source: &Source) -> Option<(Ready, String)> {
        let bundle = match source {
            Source::Public => self.with_state(|state| state.bundles.get(host).cloned()),
            Source::Secret(secret) => {
                let value = self.setup.vault.value(secret);
                let text = value.and_then(|value| String::from_utf8(value).ok());
                text.map(|text| Bundle::of_text(&text, "secret"))
            }
            Source::Internal | Source::Fallback => None,
        }?;
        let ready = bundle.ready(&provider()).ok()?;
        (ready.until > now()).then_some((ready, bundle.by))
    }

    /// A certificate from the cluster's own authority: signed here, received from an admin node, or the one presented
    /// so far.
    fn internal(&self, host: &str, before: Option<&Shown>) -> Option<Ready> {
        let old = before.filter(|old| old.by == authority::BY && now() < old.until());
        let (signer, got) = self.with_state(|state| {
            let got = state.bundles.get(&format!("{SIGNED}{host}"));
            (state.signer(host).cloned(), got.cloned())
        });
        let new = match signer {
            Some(_) if old.is_some_and(|old| now() < old.ready.renew()) => None,
            Some(signer) => authority::sign((&signer, &self.setup.cluster), host, now()).ok(),
            None => got,
        };
        let ready = new.and_then(|bundle| bundle.ready(&provider()).ok());
        let ready = ready.filter(|ready| now() < ready.until);
        ready.or_else(|| old.map(|old| old.ready.clone()))
    }
}
