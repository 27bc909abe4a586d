//! Checks a service's request for a certificate.

use super::SpecFault;
use crate::model::{ServiceIdentity, ServiceSpec};

pub(super) fn check_identity(spec: &ServiceSpec) -> Result<(), SpecFault> {
    let Some(identity) = spec.identity else {
        return Ok(());
    };
    let bad = |text: String| Err(SpecFault::BadIdentity(text));
    if !ServiceIdentity::LIFETIME_MS.contains(&identity.lifetime_ms(false)) {
        return bad("needs a lifetime of 30s to 365d".to_owned());
    }
    let mut targets = spec
        .secrets
        .iter()
        .map(|mount| mount.target().trim_start_matches("/run/secrets/"));
    if let Some(name) = targets.find(|name| ServiceIdentity::FILES.contains(name)) {
        return bad(format!(
            "writes the file '{name}', and so does a secret; give the secret another target"
        ));
    }
    let constraint = ServiceIdentity::constraint();
    if !spec.placement.constraints.contains(&constraint) {
        return bad(format!("needs the constraint '{constraint}'"));
    }
    Ok(())
}
