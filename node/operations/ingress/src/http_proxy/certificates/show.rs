//! Selects the certificate to present for each host.

use std::collections::BTreeMap;

use dunlin_api::tls::provider;
use rustls::client::verify_server_name;
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;

use super::authority::{self, SIGNED};
use super::bundle::{Bundle, Ready};
use super::wanted::{Needs, Source};
use super::{Certificates, Shown, now};

const STAGING: &str = "is from a staging authority, which browsers do not trust";

impl Certificates {
    /// A digest of each secret that holds a host's certificate.
    pub(super) fn secrets(&self, needs: &Needs) -> Vec<Option<blake3::Hash>> {
        let secrets = needs.values().filter_map(|source| match source {
            Source::Secret(secret) => Some(self.setup.vault.value_at_site(secret)),
            _ => None,
        });
        secrets.map(|value| Some(blake3::hash(&value?))).collect()
    }

    pub(super) fn show(&self, needs: &Needs) {
        let before = self.with_state(|state| state.shown.clone());
        let (mut shown, mut unusable) = (BTreeMap::new(), BTreeMap::new());
        for (host, source) in needs {
            let better = self.better(host, source);
            let fault = match &better {
                Ok(Some((ready, _))) if !is_for(ready, host) => {
                    Some("is for another name".to_owned())
                }
                Ok(Some((ready, _))) if ready.is_staging => Some(STAGING.to_owned()),
                Ok(_) => None,
                Err(fault) => Some(fault.clone()),
            };
            unusable.extend(fault.map(|fault| (host.clone(), fault)));
            // A site does not fall back to plain HTTP when its certificate expires.
            let had_one = better.is_err();
            let better = better.ok().flatten().map(|(ready, by)| Shown {
                ready,
                by,
                trusted: true,
            });
            let internal = || {
                let ready = self.internal(host, before.get(host))?;
                Some(Shown {
                    ready,
                    by: authority::BY.to_owned(),
                    trusted: had_one || *source == Source::Internal,
                })
            };
            shown.extend(better.or_else(internal).map(|one| (host.clone(), one)));
        }
        self.with_state(|state| (state.shown, state.unusable) = (shown, unusable));
    }

    /// A valid certificate from a public authority or a secret, which all clients trust. The error says what is
    /// wrong with it.
    fn better(&self, host: &str, source: &Source) -> Result<Option<(Ready, String)>, String> {
        let bundle = match source {
            Source::Public => self.with_state(|state| state.bundles.get(host).cloned()),
            Source::Secret(secret) => {
                let value = self.setup.vault.value_at_site(secret);
                let value =
                    value.ok_or_else(|| format!("is missing: this node has no secret {secret}"))?;
                Some(Bundle::of_text(&String::from_utf8_lossy(&value), "secret"))
            }
            Source::Internal | Source::Fallback => None,
        };
        let Some(bundle) = bundle else {
            return Ok(None);
        };
        let ready = bundle
            .ready(&provider())
            .map_err(|bad| format!("cannot be used: {bad}"))?;
        match ready.until > now() {
            true => Ok(Some((ready, bundle.by))),
            false => Err("has expired".to_owned()),
        }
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

fn is_for(ready: &Ready, host: &str) -> bool {
    let certificate = ready
        .key
        .cert
        .first()
        .and_then(|first| ParsedCertificate::try_from(first).ok());
    let name = ServerName::try_from(host.replace('*', "any")).ok();
    certificate
        .zip(name)
        .is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
}
