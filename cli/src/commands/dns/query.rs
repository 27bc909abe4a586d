//! `dunlin dns query`

use std::net::SocketAddr;

use clap::Args;
use dunlin_api::Exit;
use dunlin_state::model::ServiceKey;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use serde::Serialize;

use crate::context::Context;
use crate::demo::resolve::{ResolveError, ask};
use crate::failure::Failure;
use crate::output::{Cell, Table};

/// Arguments of `dunlin dns query`.
#[derive(Debug, Args)]
pub struct QueryArgs {
    /// A name, such as web, shop/web, tasks.web, web.shop, example.com or web.default.dunlin.internal
    pub name: String,
    /// The record type: A, AAAA, SRV, PTR, ANY, …
    #[arg(default_value = "A", value_name = "TYPE")]
    pub kind: String,
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    ttl: u32,
    data: String,
}

/// The namespace to query from: the given one, or else that of the named service.
async fn namespace(name: &str, context: &mut Context) -> Result<String, Failure> {
    if let Some(namespace) = &context.namespace {
        return Ok(namespace.clone());
    }
    let name = name.trim_end_matches('.');
    // `tasks.web` also refers to `web`.
    let label = name.rsplit('.').next().unwrap_or(name);
    match context.service(label).await {
        Ok(key) => Ok(key.namespace().to_owned()),
        Err(ambiguous) if label == name && ambiguous.exit() == Exit::Refused => Err(ambiguous),
        // Any other name is looked up unchanged.
        Err(_) => Ok(ServiceKey::DEFAULT_NAMESPACE.to_owned()),
    }
}

/// Looks up a name, using the search domains that a replica in the namespace would use.
pub(super) async fn run(args: &QueryArgs, context: &mut Context) -> Result<Exit, Failure> {
    let kind: RecordType = args
        .kind
        .to_ascii_uppercase()
        .parse()
        .map_err(|_unknown| Failure::usage(format!("'{}' is not a record type", args.kind)))?;
    let server = super::server(context).await?;
    let address: SocketAddr = server
        .addresses
        .first()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| Failure::usage("this node reports no address for its DNS server"))?;
    let names = if args.name.contains('/') {
        let key = context.service(&args.name).await?;
        vec![format!(
            "{}.{}.{}",
            key.name(),
            key.namespace(),
            server.suffix
        )]
    } else {
        candidates(
            &args.name,
            &namespace(&args.name, context).await?,
            &server.suffix,
        )
    };
    for name in names {
        let answer = match ask(address, &name, kind).await {
            Ok(answer) => answer,
            Err(ResolveError::Refused {
                code: ResponseCode::NXDomain,
                ..
            }) => continue,
            Err(error) => return Err(Failure::Ended(error.to_string())),
        };
        let rows: Vec<Row> = answer
            .answers
            .iter()
            .map(|record| Row {
                name: record.name.to_ascii(),
                kind: record.record_type().to_string(),
                ttl: record.ttl,
                data: record.data.to_string(),
            })
            .collect();
        return show(&rows, &name, kind, context);
    }
    if context.json {
        context.out.json(&Vec::<Row>::new())?;
    }
    context
        .out
        .note(format!("{address} knows no such name: {}", args.name))?;
    Ok(Exit::NotFound)
}

fn show(
    rows: &[Row],
    name: &str,
    kind: RecordType,
    context: &mut Context,
) -> Result<Exit, Failure> {
    if context.json {
        context.out.json(&rows)?;
        return Ok(Exit::Ok);
    }
    if rows.is_empty() {
        context
            .out
            .note(format!("{name} exists and has no {kind} records now"))?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["NAME", "TYPE", "TTL", "DATA"]);
    for row in rows {
        table.row([
            Cell::from(&row.name),
            Cell::from(&row.kind),
            Cell::from(row.ttl.to_string()),
            Cell::from(&row.data),
        ]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

/// The names that a resolver with these search domains and `ndots:4` tries, in order.
fn candidates(name: &str, namespace: &str, suffix: &str) -> Vec<String> {
    if let Some(whole) = name.strip_suffix('.') {
        return vec![whole.to_owned()];
    }
    let searched = [
        format!("{name}.{namespace}.{suffix}"),
        format!("{name}.{suffix}"),
    ];
    let whole = [name.to_owned()];
    match name.matches('.').count() {
        0..=3 => searched.into_iter().chain(whole).collect(),
        _more => whole.into_iter().chain(searched).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_names_are_looked_for_in_the_cluster_first() {
        let of = |name| candidates(name, "shop", "d.internal");
        assert_eq!(of("web"), ["web.shop.d.internal", "web.d.internal", "web"]);
        assert_eq!(of("web.other")[1], "web.other.d.internal");
        assert_eq!(of("tasks.web.app")[2], "tasks.web.app");
        assert_eq!(of("_80._tcp.web.app")[2], "_80._tcp.web.app");
        assert_eq!(of("a.b.c.d.e")[0], "a.b.c.d.e");
        assert_eq!(of("web."), ["web"]);
    }
}
