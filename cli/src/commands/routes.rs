//! `dunlin routes`

use clap::Args;
use dunlin_api::{
    CallWay, Exit, HttpProxyStatus, PortRoute, ReplicaRoute, RouteEnd, RouteQuery, RouteUsage,
    ServiceRoutes,
};
use dunlin_state::model::TrafficPolicy;

use super::show;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Output, Table, Tone, timestamp};

/// Arguments of `dunlin routes`.
#[derive(Debug, Args)]
pub struct RoutesArgs {
    /// Only this service, with its traffic policy and its listeners
    pub service: Option<String>,
    /// Print the certificate of the cluster's own authority, for browsers and devices that should trust it
    #[arg(long)]
    pub authority: bool,
}

/// Shows where this node's proxies and DNS server currently send traffic.
pub async fn run(args: &RoutesArgs, context: &mut Context) -> Result<Exit, Failure> {
    let service = args.service.as_deref();
    let query = RouteQuery {
        probe: false,
        service: context.service_if(service).await?,
        namespace: match service {
            Some(_) => None,
            None => context.namespace.clone(),
        },
    };
    let list = context.client.routes(&query).await?;
    if context.json {
        context.out.json(&list)?;
        return Ok(Exit::Ok);
    }
    let authority = list
        .http_proxy
        .as_ref()
        .and_then(|http_proxy| http_proxy.authority.as_ref());
    if args.authority {
        let Some(authority) = authority else {
            let message = "the cluster has no certificate authority yet".to_owned();
            let hint = Some("it gets one when the first service names a host".to_owned());
            return Err(Failure::Refused { message, hint });
        };
        context.out.line(authority.trim_end())?;
        return Ok(Exit::Ok);
    }
    if let Some(http_proxy) = &list.http_proxy {
        hosts(http_proxy, context)?;
    }
    let one = list.services.first().filter(|_| service.is_some());
    if let Some(one) = one {
        let name = context.display(&one.service);
        head(one, &name, &mut context.out)?;
    }
    let table = table(&list.services, context);
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

/// Prints the HTTP proxy's ports, and its hosts with their services.
fn hosts(http_proxy: &HttpProxyStatus, context: &mut Context) -> Result<(), Failure> {
    for port in &http_proxy.ports {
        let word = port.scheme.to_ascii_uppercase();
        let line = match &port.failure {
            Some(reason) => format!("{word}: not on {}: {reason}", port.address),
            None if port.open => format!("{word}: on {}", port.address),
            None => continue,
        };
        context.out.line(line)?;
    }
    let mut table = Table::new(["HOST", "SERVICE", "CERTIFICATE", "ANSWERS"])
        .prose(&["CERTIFICATE"])
        .optional(&["ANSWERS"]);
    for route in &http_proxy.hosts {
        let host = if route.host.is_empty() {
            "*"
        } else {
            &route.host
        };
        let name = context.display(&route.service);
        let port = route.port.map(|port| format!(":{port}"));
        let certificate = route.certificate.as_ref().map(|certificate| {
            let until = &timestamp(certificate.until)[..10];
            format!("{}, until {until}", certificate.by)
        });
        let mut certificate = Cell::from(certificate.unwrap_or_else(|| "none".to_owned()));
        if let Some(problem) = &route.problem {
            certificate = Cell::toned(format!("none yet: {problem}"), Tone::Bad);
        }
        let (fine, failed) = route.answers.split_at(route.answers.len().min(4));
        let (fine, failed): (u64, u64) = (fine.iter().sum(), failed.iter().sum());
        let answers = match (fine, failed) {
            (0, 0) => String::new(),
            (fine, 0) => fine.to_string(),
            (fine, failed) => format!("{} ({failed} failed)", fine + failed),
        };
        table.row([
            Cell::from(format!("{host}{}", route.path)),
            Cell::from(format!("{name}{}", port.unwrap_or_default())),
            certificate,
            Cell::from(answers),
        ]);
    }
    context.out.table(&table)?;
    context.out.line("")?;
    Ok(())
}

fn head(service: &ServiceRoutes, name: &str, out: &mut Output) -> Result<(), Failure> {
    let addresses = service.addresses.iter().map(ToString::to_string);
    let at: Vec<String> = service.name.iter().cloned().chain(addresses).collect();
    out.line(format!("{name}: {}", or_dash(&at.join(", "))))?;
    let networks: Vec<&str> = service.networks.iter().map(String::as_str).collect();
    out.line(format!("networks: {}", networks.join(", ")))?;
    out.line(format!("policy: {}", policy(&service.policy)))?;
    for port in &service.ports {
        out.line(port_line(port))?;
        if let Some(calls) = &port.calls {
            out.line(format!(
                "  calls by name: {}, because {}",
                way(calls),
                calls.reason
            ))?;
        }
    }
    out.line("")?;
    Ok(())
}

fn way(calls: &CallWay) -> &'static str {
    if calls.in_kernel { "kernel" } else { "proxy" }
}

fn port_line(route: &PortRoute) -> String {
    let (fine, failed): (Vec<_>, Vec<_>) =
        route.listeners.iter().partition(|l| l.failure.is_none());
    let fine: Vec<String> = fine.iter().map(|l| l.address.to_string()).collect();
    let port = show::ports(std::slice::from_ref(&route.port));
    let mut line = format!("port {port}: on {}", or_dash(&fine.join(", ")));
    for listener in failed {
        let reason = listener.failure.as_deref().unwrap_or_default();
        line.push_str(&format!("; not on {}: {reason}", listener.address));
    }
    if let Some(reason) = &route.refused {
        line.push_str(&format!("; not published: {reason}"));
    }
    if route.waiting > 0 {
        line.push_str(&format!("; {} connections wait", route.waiting));
    }
    line
}

/// Formats the options that are set, by their names in specifications.
fn policy(policy: &TrafficPolicy) -> String {
    let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(policy) else {
        return String::new();
    };
    // HTTP hosts are shown in a separate table.
    let fields = fields.into_iter().filter(|(name, _)| name != "http");
    let set = fields.filter(|(_, value)| match value {
        serde_json::Value::Null => false,
        serde_json::Value::Array(list) => !list.is_empty(),
        _ => true,
    });
    let words = set.map(|(name, value)| match value {
        serde_json::Value::String(text) => format!("{name}={text}"),
        other => format!("{name}={other}"),
    });
    words.collect::<Vec<_>>().join(" ")
}

fn table(services: &[ServiceRoutes], context: &Context) -> Table {
    let mut table = Table::new([
        "NAME", "ADDRESS", "PORT", "NODE", "ENDPOINT", "USED", "OPEN", "CONNECT", "BY NAME",
    ])
    .prose(&["USED"])
    .optional(&["CONNECT", "OPEN", "ENDPOINT", "BY NAME"]);
    for service in services {
        let name = context.display(&service.service);
        let address = service.addresses.first();
        let address = address.map(ToString::to_string).unwrap_or_default();
        if service.replicas.is_empty() {
            let ports: Vec<_> = service.ports.iter().map(|p| p.port.clone()).collect();
            let no_replica = Cell::toned("no: it has no replica", Tone::Bad);
            table.row([
                Cell::from(&name),
                Cell::from(&address),
                Cell::from(show::ports(&ports)),
                Cell::from(""),
                Cell::from(""),
                no_replica,
                Cell::from(""),
                Cell::from(""),
                Cell::from(""),
            ]);
        }
        for replica in &service.replicas {
            for cells in rows(&name, &address, service, replica) {
                table.row(cells);
            }
        }
    }
    table
}

fn rows(
    name: &str,
    address: &str,
    service: &ServiceRoutes,
    replica: &ReplicaRoute,
) -> Vec<[Cell; 9]> {
    let port_of = |end: &RouteEnd| {
        let of = |p: &&PortRoute| (p.port.target, p.port.protocol) == (end.target, end.protocol);
        service.ports.iter().find(of)
    };
    let row = |port: String, endpoint: String, usage: Cell, end: Option<&RouteEnd>| {
        let open = end.map(|end| end.open.to_string()).unwrap_or_default();
        let connect = end.and_then(|end| end.connect_us).map(connect);
        let used = end.filter(|end| end.usage == RouteUsage::Used);
        let calls = used.and_then(|end| port_of(end)?.calls.as_ref());
        let own = replica.addresses.first().map(ToString::to_string);
        [
            Cell::from(show::slot_name(name, replica.slot)),
            Cell::from(own.as_deref().unwrap_or(address)),
            Cell::from(port),
            Cell::from(&replica.node_name),
            Cell::from(endpoint),
            usage,
            Cell::from(open),
            Cell::from(connect.unwrap_or_default()),
            Cell::from(calls.map_or("", way)),
        ]
    };
    if replica.ends.is_empty() {
        return vec![row(
            String::new(),
            String::new(),
            used(replica.usage, None),
            None,
        )];
    }
    let ends = replica.ends.iter().map(|end| {
        let spec = port_of(end).map(|p| p.port.clone());
        let port = match spec {
            Some(spec) => show::ports(&[spec]),
            None => format!("{}/{}", end.target, show::protocol(end.protocol)),
        };
        let usage = used(end.usage, end.ejected_for_ms);
        row(port, end.address.to_string(), usage, Some(end))
    });
    ends.collect()
}

fn used(usage: RouteUsage, ejected_for_ms: Option<u64>) -> Cell {
    let tone = match usage {
        RouteUsage::Used => return Cell::toned("yes", Tone::Good),
        RouteUsage::Trial | RouteUsage::Full | RouteUsage::NotReady => Tone::Warn,
        RouteUsage::Ejected | RouteUsage::NodeSuspect | RouteUsage::NodeGone => Tone::Bad,
        RouteUsage::Leaving | RouteUsage::NotWanted | RouteUsage::NodeUnconfirmed => Tone::Dim,
    };
    let mut text = format!("no: {}", usage.words());
    if let Some(ms) = ejected_for_ms {
        text.push_str(&format!(", for {}", crate::output::duration(ms)));
    }
    Cell::toned(text, tone)
}

/// Formats microseconds as milliseconds.
fn connect(micros: u32) -> String {
    format!("{}.{:02} ms", micros / 1_000, micros % 1_000 / 10)
}

fn or_dash(text: &str) -> &str {
    if text.is_empty() { "-" } else { text }
}
