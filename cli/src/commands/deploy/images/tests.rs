use dunlin_api::fake::{Answer, FakeDaemon};
use dunlin_api::{DeployRequest, Exit, ImageList, ImagesRequest};

use super::*;
use crate::testing::dunlin;

/// The mock registry's answer for every image.
#[derive(Clone, Copy, PartialEq)]
enum Registry {
    Has(&'static str),
    HasNot,
    Silent,
}

/// A daemon without services.
fn daemon(registry: Registry) -> FakeDaemon {
    FakeDaemon::start(move |asked| {
        if asked.line.starts_with("POST /v1/images/") {
            let request: ImagesRequest = serde_json::from_str(&asked.body).unwrap();
            let images = request.images.into_iter().map(|question| ImageContent {
                image: question.image,
                digest: match registry {
                    Registry::Has(digest) => Some(digest.to_owned()),
                    Registry::HasNot | Registry::Silent => None,
                },
                local: false,
                absent: registry == Registry::HasNot,
                archs: Vec::new(),
                versions: Vec::new(),
                skipped: None,
                reason: Some("it does not answer".to_owned()),
            });
            return Answer::json(&ImageList {
                images: images.collect(),
            });
        }
        if asked.line.starts_with("POST /v1/deploy") {
            return Answer::raw(200, r#"{"changed":true,"services":[]}"#.to_owned());
        }
        let list = r#"{"at":1,"nodes":[],"services":[],"volumes":[],"secrets":[],"configs":[],"items":[]}"#;
        Answer::raw(200, list.to_owned())
    })
    .unwrap()
}

async fn deployed(registry: Registry, words: &[&str]) -> (Vec<String>, Exit, String) {
    let daemon = daemon(registry);
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("compose.yaml");
    let text = "name: shop\nservices: {web: {image: 'nginx:1'}, old: {image: 'a:1@sha256:00'}}\n";
    std::fs::write(&path, text).unwrap();
    let file = path.to_str().unwrap();
    let ran = dunlin(&daemon, &[&["deploy", file, "--detach"], words].concat()).await;
    let asked = daemon.asked();
    let deploy = asked.iter().find(|a| a.line.starts_with("POST /v1/deploy"));
    let images = deploy.map(|deploy| {
        let request: DeployRequest = serde_json::from_str(&deploy.body).unwrap();
        let services = request.services.into_iter();
        services.map(|service| service.spec.image).collect()
    });
    (images.unwrap_or_default(), ran.exit, ran.err)
}

#[tokio::test]
async fn a_deploy_names_the_content_of_its_tags() {
    let (images, exit, err) = deployed(Registry::Has("sha256:11"), &[]).await;
    assert_eq!(exit, Exit::Ok, "{err}");
    assert!(
        images.contains(&"nginx:1@sha256:11".to_owned()),
        "{images:?}"
    );
    assert!(images.contains(&"a:1@sha256:00".to_owned()), "{images:?}");
}

#[tokio::test]
async fn a_silent_registry_does_not_block_a_deploy() {
    let (images, exit, err) = deployed(Registry::Silent, &[]).await;
    assert_eq!(exit, Exit::Ok, "{err}");
    assert!(images.contains(&"nginx:1".to_owned()), "{images:?}");
    assert!(err.contains("it does not answer"), "{err}");
    let (images, exit, err) = deployed(Registry::Silent, &["--pull", "never"]).await;
    assert_eq!((images.len(), exit), (0, Exit::Refused), "{err}");
}

#[tokio::test]
async fn a_tag_that_does_not_exist_is_no_deploy() {
    let (images, exit, err) = deployed(Registry::HasNot, &[]).await;
    assert_eq!((images.len(), exit), (0, Exit::Refused), "{err}");
    assert!(
        err.contains("the registry has no nginx:1; nothing was changed"),
        "{err}"
    );
}
