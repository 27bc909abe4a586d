//! `x-dunlin.identity`: a certificate that names the service.

use dunlin_state::model::ServiceIdentity;

use super::read::View;
use super::report::Report;
use super::support::IDENTITY;
use crate::units::milliseconds;

pub(super) fn identity(report: &mut Report, view: &View<'_>) -> Option<ServiceIdentity> {
    let mut identity = ServiceIdentity::default();
    if !view.is_map() {
        return report.flag(view)?.then_some(identity);
    }
    for (key, field) in report.section(view, &IDENTITY) {
        match key {
            "lifetime" => identity.lifetime_ms = report.parsed(&field, lifetime),
            "uid" => identity.uid = report.number(&field, 0, u32::MAX - 1),
            _ => report.unhandled(&field),
        }
    }
    Some(identity)
}

fn lifetime(text: &str) -> Result<u64, String> {
    match milliseconds(text)? {
        ms if ServiceIdentity::LIFETIME_MS.contains(&ms) => Ok(ms),
        _ => Err(format!("'{text}' is not a lifetime of 30s to 365d")),
    }
}
