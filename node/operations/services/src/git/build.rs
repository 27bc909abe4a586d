//! Builds a commit's images with this node's engine. Other nodes fetch them from here, as after `dunlin deploy`.

use super::log::Log;
use std::collections::BTreeMap;
use std::path::Path;
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::{ImageLook, ImageQuestion};
use dunlin_base::{Answer, Caller};
use dunlin_deploy::Built;
use dunlin_deploy::builds::tagged;
use dunlin_images::operations::look_up_all;
use dunlin_state::desired::{Desired, Extent};
use dunlin_state::model::{GitSource, ServiceSpec};
use dunlin_state::model::{ImageRef, RegistryLogin, ServiceKey};
use serde_json::{Map, Value, json};
use tokio::process::Command;

use super::dockerfile;
use super::program::{self, ask, run};
use super::records::MAX_LOG;
use super::refused;
use crate::Services;
use crate::projects::checkout::BuildOrder;
use crate::projects::checkout::ask_for_hosts;

const LONGEST: Duration = Duration::from_secs(3_600);

struct Builder<'a> {
    context: &'a Services,
    namespace: &'a str,
    engine: String,
    home: &'a Path,
    /// Whether base images must come from their registries. The engine also has the private ones of other namespaces.
    pulls: bool,
    /// Whether the engine may fetch addresses for the build.
    has_host: bool,
    desired: Arc<Desired>,
    orders: &'a [BuildOrder],
}

pub(super) async fn all(
    context: &Services,
    caller: &Caller,
    (source, orders): (&GitSource, &[BuildOrder]),
    log: &Log,
) -> Answer<BTreeMap<ServiceKey, Built>> {
    let (namespace, desired) = (
        &source.project.namespace,
        context
            .engine
            .ask(|engine| Arc::clone(engine.desired()))
            .await?,
    );
    if caller.confined().is_some() && !desired.trust.may_run(context.node, namespace) {
        return Err(refused(format!(
            "{} fetches the repository, and is outside the namespace's pools; build its images in a pipeline",
            context.name
        )));
    }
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
        has_host: source.host_access
            && context.authority.directory.view().extent(caller, namespace) == Extent::Host,
        desired,
        orders,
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

impl BuildOrder {
    /// Whether two builds differ only in their tags. Mounted files belong to one service.
    fn makes_same_as(&self, other: &Self) -> bool {
        let is_same = |(own, others): (&String, &String)| {
            own == others || (*own == self.tag && *others == other.tag)
        };
        self.mounts.is_empty()
            && other.mounts.is_empty()
            && self.input == other.input
            && self.words.len() == other.words.len()
            && self.words.iter().zip(&other.words).all(is_same)
    }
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
        // BuildKit lets the client fetch the tokens of registries.
        program::inherit(&mut docker, &program::PROXIES);
        docker
    }

    fn command(&self, order: &BuildOrder) -> Command {
        let (mut docker, namespace) = (self.docker(), self.namespace);
        docker.args(&order.words).args([
            "--force-rm",
            "--label",
            &format!("{}={namespace}", ImageRef::OWNER),
            "--build-arg",
            &format!("BUILDKIT_CACHE_MOUNT_NS=dunlin-{namespace}"),
        ]);
        for name in program::PROXIES
            .into_iter()
            .filter(|name| !order.arguments.contains_key(*name))
        {
            // The password of the proxy belongs to the host.
            if std::env::var(name).is_ok_and(|value| self.has_host || !value.contains('@')) {
                docker.args(["--build-arg", name]);
            }
        }
        if let Some(quota) = self.desired.quotas.get(namespace).filter(|quota| {
            self.desired.trust.settings.is_tight() && quota.memory.or(quota.cpu_millis).is_some()
        }) {
            // BuildKit ignores these limits.
            docker.env("DOCKER_BUILDKIT", "0");
            docker.args(quota.memory.map(|bytes| format!("--memory={bytes}")));
            docker.args(
                quota
                    .cpu_millis
                    .map(|millis| format!("--cpu-quota={}", millis.max(10).saturating_mul(100))),
            );
        }
        if self.has_ceiling() {
            docker.arg("--network=none");
        }
        docker
    }

    /// The packet filter does not know a build's containers, so under an egress ceiling they get no network.
    fn has_ceiling(&self) -> bool {
        let rights = self.desired.trust.settings.rights(self.namespace);
        rights.rules().max_egress.is_some()
    }

    /// Checks all that the engine would fetch for a build, before any of it runs.
    async fn admit(&self, order: &BuildOrder) -> Answer<()> {
        let policy = self.desired.trust.settings.images();
        if self.has_host && !self.pulls && policy.is_none() {
            return Ok(());
        }
        let fault = |why: String| format!("the build of {} {why}", order.service.name());
        let check_sources =
            |text: &str| match dockerfile::remote_source(text).filter(|_| !self.has_host) {
                Some(why) if self.pulls => Err(refused(fault(why.to_owned()))),
                Some(why) => Err(ask_for_hosts(&fault(why.to_owned()))),
                None => Ok(()),
            };
        let text = read(order)
            .await
            .map_err(|error| refused(fault(format!("cannot read its Dockerfile: {error}"))))?;
        check_sources(&text)?;
        if !self.pulls && policy.is_none() {
            return Ok(());
        }
        for image in dockerfile::images(&text, &order.arguments, &order.contexts)
            .map_err(|why| refused(fault(why)))?
        {
            if self.orders.iter().any(|own| own.tag == image) {
                continue;
            }
            let spec = ServiceSpec {
                image: image.clone(),
                ..ServiceSpec::default()
            };
            if let Some(why) = policy.and_then(|policy| policy.refusal(&spec)) {
                return Err(refused(fault(format!("is refused: {why}"))));
            }
            if self.pulls {
                let triggers = self
                    .pull(&image, order)
                    .await
                    .map_err(|why| refused(fault(format!("cannot pull {image}: {why}"))))?;
                check_sources(&triggers)?;
                if dockerfile::images(&triggers, &BTreeMap::new(), &BTreeMap::new())
                    .map_or(true, |more| !more.is_empty())
                {
                    return Err(refused(fault(format!(
                        "uses {image}, whose ONBUILD names further images"
                    ))));
                }
            }
        }
        Ok(())
    }

    /// Proves that the namespace may have an image, and returns its `ONBUILD` instructions.
    async fn pull(&self, image: &str, order: &BuildOrder) -> Result<String, String> {
        let platform = order
            .words
            .windows(2)
            .find(|pair| pair[0] == "--platform")
            .unwrap_or_default();
        let ended = run(
            self.docker()
                .args(["pull", "--quiet"])
                .args(platform)
                .args(["--", image]),
            "",
            LONGEST,
            MAX_LOG,
        )
        .await;
        if !ended.is_success {
            return Err(ended.errors.trim().to_owned());
        }
        let shown = ask(self.docker().args(["image", "inspect", "--", image])).await?;
        let shown: Value = serde_json::from_str(&shown).map_err(|error| error.to_string())?;
        Ok(Vec::from_iter(
            shown[0]["Config"]["OnBuild"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str),
        )
        .join("\n"))
    }

    /// Gives the order's tag to its image. Services with the same build share the first one's.
    async fn make(&self, order: &BuildOrder, log: &Log) -> Answer<()> {
        let mut earlier = self.orders.iter().take_while(|one| !ptr::eq(*one, order));
        if let Some(same) = earlier.find(|one| one.makes_same_as(order)) {
            let tagged = ask(self.docker().args(["tag", "--", &same.tag, &order.tag])).await;
            return tagged.map(drop).map_err(refused);
        }
        let name = order.service.name();
        self.admit(order).await?;
        log.line(format!("building {name}"));
        let ended = program::run_logged(
            &mut self.command(order),
            &order.input,
            LONGEST,
            0,
            Some(log),
        )
        .await;
        // Its output may hold passwords, and everybody reads the reason.
        if !ended.is_success {
            let hint = match self.has_ceiling() {
                true => {
                    ". It had no network, because its namespace has an egress ceiling; if it downloads, build the image in a pipeline"
                }
                false => "",
            };
            return Err(refused(format!(
                "the build of {name} has failed; nothing was changed{hint}"
            )));
        }
        Ok(())
    }

    async fn build(&self, order: &BuildOrder, log: &Log) -> Answer<Built> {
        let name = order.service.name();
        self.make(order, log).await?;
        let shown = ask(self.docker().args(["image", "inspect", &order.tag]))
            .await
            .map_err(refused)?;
        let shown: Value = serde_json::from_str(&shown).map_err(refused)?;
        let mut volumes = shown[0]["Config"]["Volumes"]
            .as_object()
            .into_iter()
            .flat_map(Map::keys);
        if let Some(volume) = volumes.find(|volume| {
            order
                .mounts
                .iter()
                .any(|target| Path::new(target).starts_with(volume))
        }) {
            return Err(refused(format!(
                "the image of {name} has a volume at {volume}, which would keep the mounted files of the first commit; mount them elsewhere"
            )));
        }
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

async fn read(order: &BuildOrder) -> std::io::Result<String> {
    match &order.file {
        Some(path) if tokio::fs::metadata(path).await?.len() > 1 << 20 => {
            Err(std::io::Error::other("it has more than 1 MiB"))
        }
        Some(path) => Ok(String::from_utf8_lossy(&tokio::fs::read(path).await?).into_owned()),
        None => Ok(order.input.clone()),
    }
}
