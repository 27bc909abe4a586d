//! `dunlin port`

use clap::Args;
use dunlin_api::Exit;
use dunlin_state::model::{PortSpec, Protocol};

use super::{Words, words};
use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin port`.
#[derive(Debug, Args)]
pub struct PortArgs {
    /// The service
    #[arg(value_name = "SERVICE")]
    pub service: String,
    /// Only this port of the replicas
    #[arg(value_name = "PORT[/udp]")]
    pub port: Option<String>,
}

impl PortArgs {
    pub(super) fn words(&self) -> Words {
        let port = self.port.iter().cloned();
        words(["port", &self.service], &port.collect::<Vec<_>>())
    }
}

pub async fn run(args: &PortArgs, context: &mut Context) -> Result<Exit, Failure> {
    let service = context.service(&args.service).await?;
    let ports = context.client.inspect(&service).await?.spec.ports;
    let lines: Vec<(String, String)> = ports.iter().flat_map(places).collect();
    if context.json {
        context.out.json(&lines)?;
        return Ok(Exit::Ok);
    }
    let Some(wanted) = &args.port else {
        for (inside, outside) in &lines {
            context.out.line(format!("{inside} -> {outside}"))?;
        }
        return Ok(Exit::Ok);
    };
    let wanted = match wanted.contains('/') {
        true => wanted.clone(),
        false => format!("{wanted}/tcp"),
    };
    let mut found = lines
        .iter()
        .filter(|(inside, _)| *inside == wanted)
        .peekable();
    if found.peek().is_none() {
        return Err(Failure::Refused {
            message: format!("{} does not publish port {wanted}", args.service),
            hint: Some(format!(
                "`dunlin port {}` shows what it publishes",
                args.service
            )),
        });
    }
    for (_, outside) in found {
        context.out.line(outside)?;
    }
    Ok(Exit::Ok)
}

/// Pairs a container port with each address where it is published, in Docker's format.
fn places(port: &PortSpec) -> Vec<(String, String)> {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    let inside = format!("{}/{protocol}", port.target);
    let each = port.publications().map(|place| {
        let address = place.host_ip.clone();
        let address = address.unwrap_or_else(|| "0.0.0.0".to_owned());
        (inside.clone(), format!("{address}:{}", place.port))
    });
    each.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_written_as_docker_does() {
        let port = PortSpec {
            target: 80,
            published: Some(8080),
            ..PortSpec::default()
        };
        let place = ("80/tcp".to_owned(), "0.0.0.0:8080".to_owned());
        assert_eq!(places(&port), [place]);
    }
}
