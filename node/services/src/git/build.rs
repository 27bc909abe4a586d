//! Builds a commit's images with this node's engine. Other nodes fetch them from here, as after `dunlin deploy`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use dunlin_api::{ImageLook, ImageQuestion};
use dunlin_base::{Answer, Caller};
use dunlin_deploy::Built;
use dunlin_deploy::builds::tagged;
use dunlin_images::operations::look_up_all;
use dunlin_state::model::{ImageRef, RegistryLogin, ServiceKey};
use serde_json::{Map, Value, json};
use tokio::process::Command;

use super::program::{self, ask, run};
use super::records::MAX_LOG;
use super::refused;
use crate::Services;
use crate::projects::checkout::BuildOrder;

const LONGEST: Duration = Duration::from_secs(3_600);

struct Builder<'a> {
    context: &'a Services,
    namespace: &'a str,
    engine: String,
    home: &'a Path,
    /// Whether base images must come from their registries. The engine also has the private ones of other namespaces.
    pulls: bool,
}

pub(super) async fn all(
    context: &Services,
    caller: &Caller,
    (namespace, orders): (&str, &[BuildOrder]),
    log: &mut String,
) -> Answer<BTreeMap<ServiceKey, Built>> {
    let (engine, _) = context.runtimes.engine_address().ok_or_else(|| {
        refused("the project has images to build, and no node that fetches has a container engine")
    })?;
    let _turn = context.git.builds.take(caller).await;
    let home = program::private_folder().map_err(refused)?;
    tokio::fs::write(
        home.path().join("config.json"),
        logins(context, namespace).await?,
    )
    .await
    .map_err(refused)?;
    let engine = if engine.contains("://") {
        engine
    } else {
        format!("unix://{engine}")
    };
    let builder = Builder {
        context,
        namespace,
        engine,
        home: home.path(),
        pulls: caller.confined().is_some(),
    };
    let building = async {
        let mut built = BTreeMap::new();
        for order in orders {
            built.insert(order.service.clone(), builder.build(order, log).await?);
        }
        Ok(built)
    };
    let built = building.await;
    // An image with such a tag would never be pruned.
    let tags = Vec::from_iter(orders.iter().map(|order| order.tag.as_str()));
    let _absent = ask(builder.docker().arg("rmi").args(tags)).await;
    built
}

/// Docker's configuration with the namespace's logins.
async fn logins(context: &Services, namespace: &str) -> Answer<String> {
    let items = context
        .engine
        .ask(|engine| engine.desired().items.clone())
        .await?;
    let registries = items
        .secrets
        .values()
        .filter_map(|item| item.labels.get(RegistryLogin::LABEL));
    let logins = registries.filter_map(|registry| {
        // Any namespace can write a label, so the login goes only to the registry that it was found for.
        let image = format!("{registry}/image");
        let (_, login) = context.vault.login(&image, namespace)?;
        let name = match ImageRef::new(&image).registry() {
            hub if hub == "docker.io" => "https://index.docker.io/v1/".to_owned(),
            other => other,
        };
        let auth = data_encoding::BASE64
            .encode(format!("{}:{}", login.username, login.password).as_bytes());
        Some((
            name,
            json!({ "auth": auth, "identitytoken": login.identity_token }),
        ))
    });
    Ok(json!({ "auths": Map::from_iter(logins) }).to_string())
}

impl Builder<'_> {
    fn docker(&self) -> Command {
        let mut docker = program::command("docker", self.home);
        docker
            .env("DOCKER_CONFIG", self.home)
            .env("DOCKER_HOST", &self.engine)
            .env("BUILDKIT_PROGRESS", "plain");
        docker
    }

    async fn build(&self, order: &BuildOrder, log: &mut String) -> Answer<Built> {
        let name = order.service.name();
        let ended = run(
            self.docker()
                .args(&order.words)
                .arg("--force-rm")
                .args(self.pulls.then_some("--pull")),
            &order.input,
            LONGEST,
            MAX_LOG,
        )
        .await;
        log.drain(..log.floor_char_boundary(log.len().saturating_sub(MAX_LOG)));
        log.push_str(&format!(
            "building {name}\n{}{}\n",
            ended.output,
            ended.errors.trim()
        ));
        // Its output may hold passwords, and everybody reads the reason.
        if !ended.is_success {
            return Err(refused(format!(
                "the build of {name} has failed; nothing was changed"
            )));
        }
        let shown = ask(self.docker().args(["image", "inspect", &order.tag]))
            .await
            .map_err(refused)?;
        let shown: Value = serde_json::from_str(&shown).map_err(refused)?;
        let unknown = || {
            refused(format!(
                "the engine does not show the image that was built for {name}"
            ))
        };
        let image = tagged(
            &order.image,
            &ImageRef::content(&shown[0]).ok_or_else(unknown)?,
        );
        ask(self.docker().args(["tag", "--", &order.tag, &image]))
            .await
            .map_err(refused)?;
        let question = ImageQuestion {
            image: image.clone(),
            look: ImageLook::Node,
            known: None,
            updates_of: None,
        };
        let found = look_up_all(&self.context.images, self.namespace, vec![question])
            .await?
            .pop();
        let digest = found.and_then(|found| found.digest).ok_or_else(unknown)?;
        Ok(Built::Image {
            image,
            digest: Some(digest),
            node: None,
            arch: shown[0]["Architecture"].as_str().map(str::to_owned),
        })
    }
}
