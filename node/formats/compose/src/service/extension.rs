//! Reads keys of `x-dunlin` into a service that a reader of another format has made.

use dunlin_state::model::Protocol;

use super::Reader;
use crate::read::View;
use crate::report::Report;
use crate::{ProjectService, autoscale};

/// Keys that the view lacks keep their values.
pub(crate) fn extend(report: &mut Report, view: &View<'_>, service: &mut ProjectService) {
    let mut reader = Reader {
        spec: std::mem::take(&mut service.spec),
        ..Reader::default()
    };
    reader.dunlin(report, &service.key, view);
    service.spec = reader.spec;
    let spec = &mut service.spec;
    if reader.autoscale.is_some() {
        autoscale::reserve_minimum(spec);
    }
    for port in Vec::from_iter(spec.traffic.http.iter().filter_map(|route| route.port)) {
        spec.declare(port, Protocol::Tcp);
    }
}
