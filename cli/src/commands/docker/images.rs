//! `dunlin images`

use std::collections::BTreeMap;

use clap::Args;
use dunlin_api::{Exit, ImageLook, ImageQuestion, ServiceQuery, ServiceSummary};
use serde::Serialize;

use crate::commands::deploy;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table};

/// Arguments of `dunlin images`.
#[derive(Debug, Args)]
pub struct ImagesArgs {
    /// Print images only
    #[arg(short, long)]
    pub quiet: bool,
    /// Show only images that were pushed again under the same tag; this asks the registries and changes nothing
    #[arg(long)]
    pub updates: bool,
}

#[derive(Debug, Serialize)]
struct Image<'a> {
    image: &'a str,
    digest: Option<&'a str>,
    services: Vec<String>,
}

/// Lists the images that services use, not the images that container engines store on hosts.
pub async fn run(args: &ImagesArgs, context: &mut Context) -> Result<Exit, Failure> {
    let namespace = context.namespace.clone();
    let services = context
        .client
        .services(&ServiceQuery::within(namespace))
        .await?;
    if args.updates {
        return updates(args, &services, context).await;
    }
    let mut images: BTreeMap<(&str, Option<&str>), Vec<String>> = BTreeMap::new();
    for service in services.iter().filter(|s| !s.image.is_empty()) {
        let image = (service.image.as_str(), service.digest.as_deref());
        let users = images.entry(image).or_default();
        users.push(context.display(&service.service));
    }
    if context.json {
        let images = images.into_iter();
        let images = images.map(|((image, digest), services)| Image {
            image,
            digest,
            services,
        });
        context.out.json(&images.collect::<Vec<_>>())?;
        return Ok(Exit::Ok);
    }
    if args.quiet {
        for (image, _) in images.keys() {
            context.out.line(image)?;
        }
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["IMAGE", "DIGEST", "SERVICES"]).prose(&["SERVICES"]);
    for ((image, digest), services) in &images {
        let digest = digest.map(|digest| digest.trim_start_matches("sha256:"));
        let short = digest.map(|digest| digest.chars().take(12).collect::<String>());
        table.row([
            Cell::from(image),
            Cell::from(short.unwrap_or_default()),
            Cell::from(services.join(", ")),
        ]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

/// A service with an image tag that now resolves to another digest.
#[derive(Debug, Serialize)]
struct Update<'a> {
    service: String,
    image: &'a str,
    /// The digest that the service runs.
    digest: Option<&'a str>,
    /// The tag's current digest, if the registry gave one.
    newest: Option<String>,
    /// Why the registry gave no digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

async fn updates(
    args: &ImagesArgs,
    services: &[ServiceSummary],
    context: &mut Context,
) -> Result<Exit, Failure> {
    let with_image = services.iter().filter(|service| !service.image.is_empty());
    let with_image: Vec<&ServiceSummary> = with_image.collect();
    // Each namespace has its own logins.
    let mut updates = Vec::new();
    for of_one in with_image.chunk_by(|a, b| a.service.namespace() == b.service.namespace()) {
        let questions = of_one.iter().map(|service| ImageQuestion {
            image: service.image.clone(),
            look: ImageLook::RegistryFirst,
            known: service.digest.clone(),
        });
        let namespace = of_one[0].service.namespace();
        let answers = deploy::images::ask(namespace, questions.collect(), context).await?;
        let found = of_one.iter().zip(answers).map(|(service, answer)| Update {
            service: context.display(&service.service),
            image: &service.image,
            digest: service.digest.as_deref(),
            newest: answer.digest,
            reason: answer.reason,
        });
        updates.extend(found.filter(|one| one.newest.as_deref() != one.digest));
    }
    if context.json {
        context.out.json(&updates)?;
        return Ok(Exit::Ok);
    }
    if args.quiet {
        let newer = updates.iter().filter(|one| one.newest.is_some());
        for update in newer {
            context.out.line(update.image)?;
        }
        return Ok(Exit::Ok);
    }
    if updates.is_empty() {
        context
            .out
            .note("every service has the newest image of its tag")?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["SERVICE", "IMAGE", "RUNS", "NEWEST"]).prose(&["NEWEST"]);
    for update in &updates {
        let unknown = || update.reason.clone().unwrap_or_default();
        table.row([
            Cell::from(&update.service),
            Cell::from(update.image),
            Cell::from(update.digest.map(short).unwrap_or_default()),
            Cell::from(update.newest.as_deref().map_or_else(unknown, short)),
        ]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

fn short(digest: &str) -> String {
    let hash = digest.rsplit(':').next().unwrap_or_default();
    hash.chars().take(12).collect()
}
