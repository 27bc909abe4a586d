//! The state of the HTTP proxy, for display.

use std::sync::Arc;

use dunlin_api::{Check, CheckStatus, HttpCertificate, HttpPort, HttpProxyRoute, HttpProxyStatus};
use dunlin_lb::http::{HttpProxy, RouteTally, Router, Site, Tls as _};
use dunlin_state::model::{HttpRoute, Level, NodeId, ServiceKey};
use dunlin_state::route::RouteTable;
use tokio::sync::watch;

use super::{CertificateFault, Certificates, PortState};

/// Maximum hosts that `doctor` lists.
const MOST_NAMED: usize = 5;

#[derive(Debug, Clone)]
pub struct HttpProxyView {
    pub proxy: Arc<HttpProxy>,
    pub certificates: Arc<Certificates>,
    pub ports: watch::Receiver<Vec<PortState>>,
    /// Whether another proxy may present the certificates to clients.
    pub is_behind_proxy: bool,
}

impl HttpProxyView {
    /// Makes the HTTP proxy serve the panel, until this is called with `None`.
    pub fn publish(&self, site: Option<Arc<dyn Site>>) {
        self.proxy.set_site(site);
    }

    pub fn https_port(&self) -> Option<u16> {
        let ports = self.ports.borrow();
        let https = ports
            .iter()
            .find(|port| port.kind == super::Kind::Https && port.open);
        https.map(|port| port.address.port())
    }

    /// Checks that both ports are open, if services name hosts.
    pub fn check(&self) -> Option<Check> {
        let ports = self.ports.borrow();
        let wanted = ports.iter().any(|port| port.open || port.failure.is_some());
        let faults = ports.iter().filter(|port| !port.left);
        let faults: Vec<String> = faults
            .filter_map(|port| {
                // Drop the advice that follows the semicolon.
                let why = port.failure.as_ref()?.split(';').next()?;
                Some(format!("{} at {}: {why}", port.kind.word(), port.address))
            })
            .collect();
        let fine = faults.is_empty();
        wanted.then(|| Check {
            name: "HTTP proxy".to_owned(),
            status: if fine {
                CheckStatus::Ok
            } else {
                CheckStatus::Warn
            },
            detail: match fine {
                true => "services are reached by host name".to_owned(),
                false => faults.join("; "),
            },
            fix: (!fine).then(|| {
                "free the port, or choose others with `dunlin up --http` and `--https`".to_owned()
            }),
        })
    }

    /// Why clients refuse the certificate of a route, or soon will.
    pub fn fault(&self, route: &HttpRoute) -> Option<CertificateFault> {
        self.certificates.any_port()?;
        let mut fault = self.certificates.fault(route)?;
        if self.is_behind_proxy {
            fault.level = fault.level.max(Level::Warning);
        }
        Some(fault)
    }

    /// Checks that clients accept the certificate of every host.
    pub fn check_certificates(&self) -> Option<Check> {
        self.certificates.any_port()?;
        let router = Router::new(&self.certificates.routes().borrow());
        let mut faults: Vec<_> = router
            .entries()
            .filter_map(|entry| self.fault(&entry.route))
            .collect();
        faults.dedup();
        faults.sort_by_key(|fault| fault.level);
        let texts: Vec<&str> = faults
            .iter()
            .take(MOST_NAMED)
            .map(|fault| fault.text.as_str())
            .collect();
        let is_internal = |host: &str| {
            self.certificates
                .shown(host)
                .is_some_and(|shown| shown.by == "internal")
        };
        let (status, detail, fix) = match faults.first() {
            Some(worst) => (
                CheckStatus::Warn,
                texts.join("; "),
                worst.level.is_wrong().then_some(worst.next.as_str()),
            ),
            None if self.certificates.orders_alone() => (
                CheckStatus::Ok,
                "every host name has a certificate; only daemons with `--acme-` flags renew them"
                    .to_owned(),
                Some("`dunlin https enable EMAIL` lets every node renew them"),
            ),
            None if router.entries().any(|entry| is_internal(&entry.route.host)) => (
                CheckStatus::Ok,
                "every host name has a certificate, some from the cluster's own authority"
                    .to_owned(),
                Some("browsers accept those once they trust `dunlin routes --authority`"),
            ),
            None => (
                CheckStatus::Ok,
                "every host name has a certificate".to_owned(),
                None,
            ),
        };
        (!router.is_empty()).then(|| Check {
            name: "HTTPS".to_owned(),
            status,
            detail,
            fix: fix.map(str::to_owned),
        })
    }

    pub fn has_key_of_authority(&self, node: NodeId) -> bool {
        self.certificates.has_key_of_authority(node)
    }

    pub fn tallies(&self) -> Vec<RouteTally> {
        self.proxy.tallies()
    }

    /// The HTTP proxy's status for the services that the caller may see; `None` if none of them names a host.
    pub fn show(
        &self,
        table: &RouteTable,
        sees: impl Fn(&ServiceKey) -> bool,
    ) -> Option<HttpProxyStatus> {
        let router = Router::new(table);
        let tallies = self.proxy.tallies();
        let entries = router.entries().filter(|entry| sees(&entry.service));
        let hosts = entries.map(|entry| {
            let route = &entry.route;
            let tally = tallies.iter().find(|tally| {
                tally.service == entry.service
                    && (&tally.host, &tally.path) == (&route.host, &route.path)
            });
            let shown = self.certificates.shown(&route.host);
            let fault = self.fault(route);
            HttpProxyRoute {
                host: route.host.clone(),
                path: route.path.clone(),
                service: entry.service.clone(),
                port: entry.port.as_ref().map(|port| port.target),
                certificate: shown.map(|shown| HttpCertificate {
                    until: shown.until() * 1_000,
                    by: shown.by,
                }),
                probed: None,
                https_only: route.needs_tls(),
                level: fault.as_ref().map(|fault| fault.level),
                warning: fault.map(|fault| match fault.level.is_wrong() {
                    true => format!("{}; {}", fault.text, fault.next),
                    false => fault.text,
                }),
                problem: self.certificates.trouble(&route.host),
                answers: tally
                    .map(|tally| tally.statuses.to_vec())
                    .unwrap_or_default(),
            }
        });
        let hosts: Vec<HttpProxyRoute> = hosts.collect();
        (!hosts.is_empty() || table.site_hosts.iter().any(|(service, _)| sees(service))).then(
            || HttpProxyStatus {
                ports: self.ports.borrow().iter().map(PortState::show).collect(),
                hosts,
                authority: self.certificates.authority(),
            },
        )
    }
}

impl PortState {
    fn show(&self) -> HttpPort {
        HttpPort {
            scheme: self.kind.word().to_ascii_lowercase(),
            address: self.address,
            open: self.open,
            failure: self.failure.clone(),
        }
    }
}
