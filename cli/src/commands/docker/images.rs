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
    /// Show only images that were pushed again or have newer versions; exit code 1 if one could not be checked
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

/// A service with an image tag that now resolves to another digest, has newer versions, or could not be checked.
#[derive(Debug, Serialize)]
struct Update<'a> {
    service: String,
    image: &'a str,
    /// The digest that the service runs.
    digest: Option<&'a str>,
    /// The tag's current digest, if the registry gave one.
    newest: Option<String>,
    /// Why the registry gave no digest, or no list of versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    versions: Vec<String>,
    /// Why no automatic update takes the newest image.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<String>,
}

impl Update<'_> {
    fn is_newer(&self) -> bool {
        (self.newest.is_some() && self.newest.as_deref() != self.digest)
            || !self.versions.is_empty()
    }

    fn cells(&self) -> [String; 5] {
        let unknown = self
            .reason
            .as_ref()
            .map(|reason| format!("unknown: {reason}"));
        let versions = self.versions.join(", ");
        let (newest, versions) = match self.newest.as_deref() {
            Some(newest) => (short(newest), unknown.unwrap_or(versions)),
            None => (unknown.unwrap_or_default(), versions),
        };
        let skipped = self
            .skipped
            .as_ref()
            .map(|reason| format!(" (skipped: {reason})"));
        [
            self.service.clone(),
            self.image.to_owned(),
            self.digest.map(short).unwrap_or_default(),
            newest + &skipped.unwrap_or_default(),
            versions,
        ]
    }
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
            look: ImageLook::for_updates(service.digest.as_deref()),
            known: service.digest.clone(),
            updates_of: Some(service.service.name().to_owned()),
        });
        let namespace = of_one[0].service.namespace();
        let answers = deploy::images::ask(namespace, questions.collect(), context).await?;
        let found = of_one.iter().zip(answers).map(|(service, answer)| Update {
            service: context.display(&service.service),
            image: &service.image,
            digest: service.digest.as_deref(),
            newest: answer.digest,
            reason: answer
                .reason
                .filter(|_| ImageLook::for_updates(service.digest.as_deref()) != ImageLook::Node),
            versions: answer.versions,
            skipped: answer.skipped,
        });
        updates.extend(found.filter(|one| one.is_newer() || one.reason.is_some()));
    }
    if context.json {
        context.out.json(&updates)?;
    } else if args.quiet {
        for update in updates.iter().filter(|one| one.is_newer()) {
            context.out.line(update.image)?;
        }
    } else if updates.is_empty() {
        context
            .out
            .note("every service has the newest image of its tag")?;
    } else {
        let mut table = Table::new(["SERVICE", "IMAGE", "RUNS", "NEWEST", "VERSIONS"])
            .prose(&["NEWEST", "VERSIONS"]);
        for update in &updates {
            table.row(update.cells().map(Cell::from));
        }
        context.out.table(&table)?;
    }
    match updates.iter().any(|one| one.reason.is_some()) {
        true => Ok(Exit::Failed),
        false => Ok(Exit::Ok),
    }
}

fn short(digest: &str) -> String {
    let hash = digest.rsplit(':').next().unwrap_or_default();
    hash.chars().take(12).collect()
}
