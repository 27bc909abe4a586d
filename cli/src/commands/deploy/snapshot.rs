//! Takes a snapshot of the cluster. For a node of an earlier release it is assembled from several requests, so that
//! deploys work during an upgrade.

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{
    ErrorCode, ItemQuery, KnownService, ServiceQuery, Snapshot, SnapshotQuery, VolumeQuery,
};
use dunlin_state::model::{ItemKind, ServiceKey};

use crate::context::Context;

/// Takes the snapshot for deciding a deploy into this namespace.
pub(super) async fn take(namespace: &str, context: &Context) -> Result<Snapshot, ClientError> {
    let past_of = Some(namespace.to_owned());
    match context.client.snapshot(&SnapshotQuery { past_of }).await {
        Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchRoute => {
            gather(namespace, context).await
        }
        answer => answer,
    }
}

async fn gather(namespace: &str, context: &Context) -> Result<Snapshot, ClientError> {
    let client = &context.client;
    let mut services = Vec::new();
    for listed in client.services(&ServiceQuery::default()).await? {
        let has_past = listed.service.namespace() == namespace;
        match known(&listed.service, has_past, client).await {
            // The service was removed in the meantime.
            Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchService => {}
            known => services.push(known?),
        }
    }
    let items = ItemQuery::default();
    Ok(Snapshot {
        takes_files: false,
        at: context.out.now(),
        nodes: client.nodes().await?,
        services,
        volumes: client.volumes(&VolumeQuery::default()).await?,
        secrets: client.items(ItemKind::Secret, &items).await?,
        configs: client.items(ItemKind::Config, &items).await?,
    })
}

async fn known(
    service: &ServiceKey,
    has_past: bool,
    client: &Client,
) -> Result<KnownService, ClientError> {
    let detail = client.inspect(service).await?;
    let past = match has_past {
        true => client.revisions(service).await?.revisions,
        false => Vec::new(),
    };
    let holders = detail.replicas.iter().filter(|replica| !replica.superseded);
    let configs = past.iter().flat_map(|entry| &entry.spec.configs);
    Ok(KnownService {
        local_on: Vec::new(),
        has_succeeded: false,
        has_failed: false,
        is_due: false,
        service: detail.service,
        revision: detail.revision,
        running: detail.running,
        nodes: holders.map(|replica| replica.node).collect(),
        changed_at: past.iter().map(|entry| entry.at).max(),
        earlier_configs: configs.map(|file| file.source.clone()).collect(),
        spec: detail.spec,
    })
}

#[cfg(test)]
mod tests {
    use dunlin_api::Exit;
    use dunlin_api::fake::{Answer, FakeDaemon};
    use serde_json::json;

    use crate::testing::{dunlin, node, replica};

    /// A daemon without `/v1/snapshot`, which runs this service of the project `shop`.
    fn earlier(spec: serde_json::Value) -> FakeDaemon {
        let detail = json!({
            "service": "shop/db", "spec": spec, "revision": "r1", "scale": 1, "running": true, "wanted": 1,
            "ready": 1, "address": null, "replicas": [replica(0, &node("n1", 1))], "vacant": [],
        });
        let listed = json!({
            "service": "shop/db", "mode": "replicated", "running": true, "wanted": 1, "ready": 1, "image": "pg",
            "command": [], "runtime": "auto", "ports": [], "revision": "r1",
        });
        let answer = move |line: &str| match line.split('?').next().unwrap_or_default() {
            "GET /v1/services" => json!({ "services": [listed] }),
            "GET /v1/services/shop/db" => detail.clone(),
            "GET /v1/services/shop/db/revisions" => json!({ "revisions": [] }),
            "GET /v1/nodes" => json!({ "nodes": [node("n1", 1), node("n2", 2)] }),
            "GET /v1/volumes" => json!({ "volumes": [] }),
            "GET /v1/secrets" | "GET /v1/configs" => json!({ "items": [] }),
            "POST /v1/deploy" => json!({ "changed": true, "services": [] }),
            _ => json!({ "code": "no_such_route", "message": "there is no such route" }),
        };
        let status = |answer: &serde_json::Value| match answer.get("code") {
            Some(_) => 404,
            None => 200,
        };
        FakeDaemon::start(move |asked| {
            let answer = answer(&asked.line);
            Answer::raw(status(&answer), answer.to_string())
        })
        .unwrap()
    }

    #[tokio::test]
    async fn a_node_of_an_earlier_release_takes_deploys() {
        let files = json!([{ "source": "/srv/pg", "target": "/data" }]);
        let daemon =
            earlier(json!({ "image": "pg", "volumes": files, "policy": { "project": "shop" } }));
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("compose.yaml");
        let text = "name: shop\nservices: {db: {image: 'pg', volumes: ['/srv/pg:/data']}}";
        std::fs::write(&file, text).unwrap();
        let ran = dunlin(&daemon, &["deploy", "-d", file.to_str().unwrap()]).await;
        assert_eq!(ran.exit, Exit::Ok, "{}", ran.err);
        let asked = daemon.asked();
        let mut deploys = asked.iter().filter(|a| a.line == "POST /v1/deploy");
        let deploy = deploys.next().unwrap();
        // The service stays on the node that has its replica, and therefore its files.
        let home = format!("node.id == {}", node("n1", 1).id);
        let deploy: dunlin_api::DeployRequest = serde_json::from_str(&deploy.body).unwrap();
        let constraints = &deploy.services[0].spec.placement.constraints;
        assert_eq!(constraints[0].to_string(), home);
    }
}
