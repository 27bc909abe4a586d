//! A thief has all files of a plain node of a tightened cluster, and asks its peers for everything. Each way must give
//! the marker of `till`, which the node may run, and not that of `bank`.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::Duration;

use data_encoding::{BASE64, HEXLOWER};
use dunlin_core::secrets::Message;
use dunlin_core::wire::PeerMessage;
use dunlin_gossip::{membership, replication};
use dunlin_state::desired::VariableKeys;
use dunlin_state::model::{NodeReport, Version};
use dunlin_state::observed::Register;
use dunlin_trust::{Admission, Chain, ClusterId, Keyring, SealedKey, SecretKey, issue_node};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::lies::{claim, say_register};
use super::mallory::{Mallory, Role, fresh, seconds};
use super::peace::Honest;
use super::{HERE, PATIENCE};
use crate::lab::net::LabError;
use crate::lab::{Lab, eventually};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const PROJECT: &str = r#"
services:
  app:
    command: [sh, -c, 'echo $$WORD | tee $$DUNLIN_VOLUME_DATA/file; exec sleep 999']
    environment: {WORD: NAME-marker}
    secrets: [word]
    volumes: ['data:/data']
    deploy: {placement: {constraints: [node.hostname!=h2]}}
    x-dunlin: {runtime: process, http: {host: NAME.test, port: 80}}
secrets: {word: {file: word}}
volumes: {data: {name: data}}
"#;

pub(in crate::lab::scenarios) async fn run(lab: &mut Lab) -> Result<(), LabError> {
    steal(lab)
        .await
        .map_err(|error| LabError::broken(error.to_string()))
}

fn ask(lab: &Lab, words: &str) -> Outcome<String> {
    let output = lab.hosts[0]
        .command()
        .current_dir(lab.folder())
        .args(words.split(' '))
        .output()?;
    require(
        output.status.success(),
        &format!("{words}: {}", String::from_utf8_lossy(&output.stderr)),
    )?;
    Ok(String::from_utf8(output.stdout)?)
}

fn require(holds: bool, problem: &str) -> Outcome {
    holds.then_some(()).ok_or_else(|| problem.into())
}

async fn prepare(lab: &mut Lab) -> Outcome {
    ask(lab, "node update h1 --role node")?;
    let client = lab.hosts[0].client();
    for ticket in client.tickets().await?.tickets {
        client.revoke_ticket(&ticket.id).await?;
    }
    for words in [
        "tighten --yes",
        "namespace set till --pools default,vans",
        "pool add vans h1",
        "cordon h1",
        "backup target add hub node:h0",
        "panel publish panel.test",
    ] {
        ask(lab, words)?;
    }
    for name in ["bank", "till"] {
        fs::write(lab.folder().join("word"), format!("secret {name}-marker"))?;
        fs::write(
            lab.folder().join("compose.yaml"),
            PROJECT.replace("NAME", name),
        )?;
        ask(lab, &format!("deploy --detach -p {name}"))?;
        eventually("it has logged", 60, async || {
            Ok(ask(lab, &format!("logs {name}/app")).is_ok_and(|log| log.contains("marker")))
        })
        .await?;
        ask(lab, &format!("backup run {name}/data"))?;
    }
    ask(lab, "uncordon h1")?;
    lab.hosts[1].power_off();
    Ok(())
}

async fn steal(lab: &mut Lab) -> Outcome {
    prepare(lab).await?;
    let disk = lab.folder().join("h1/data");
    require(
        !files(&disk)?.contains("bank-marker"),
        "its disk has a marker",
    )?;
    let seed = HEXLOWER.decode(fs::read_to_string(disk.join("node.key"))?.trim().as_bytes())?[..]
        .try_into()?;
    let member =
        serde_json::from_slice::<Value>(&fs::read(disk.join("cluster"))?)?["member"].take();
    let text = |name: &str| member[name].as_str().unwrap_or_default();
    let (root, keyring) = (
        text("root").parse()?,
        Keyring::decode(&BASE64.decode(text("keyring").as_bytes())?)?,
    );
    let with = |chain| {
        Role::Member(
            ClusterId::of(&root),
            Admission::Member {
                root,
                chain,
                keyring: keyring.clone(),
            },
        )
    };
    let nodes = lab.hosts[0].client().nodes().await?;
    let hub = nodes.iter().find(|node| node.this).ok_or("no hub")?;
    let hub = Honest {
        node: hub.id,
        boot: hub.boot,
        address: hub.address.ok_or("no address")?,
    };

    let other = fresh();
    let subject = SecretKey::from_seed([other; 32]).public();
    let chain = issue_node(ClusterId::of(&root), &keyring, subject, seconds());
    is_refused(Mallory::start(other, 1, HERE, with(chain))?, &hub).await?;

    let boot = nodes.iter().map(|node| node.boot).max().unwrap_or(0) + 1;
    let mut thief = Mallory::with_key(
        seed,
        boot,
        HERE,
        &with(Chain::decode(&BASE64.decode(text("node").as_bytes())?)?),
    )?;
    thief.knows(hub.node, hub.address);
    thief.net.control.connect(hub.node, hub.address);
    thief.membership_input(membership::Input::Join {
        address: hub.address,
    });
    thief
        .until("it has the state", PATIENCE, |it| {
            it.replication.desired().services.len() == 2
        })
        .await?;
    take_secrets(&mut thief, &hub, &disk).await?;
    take_logs_and_keys(&thief, &hub).await?;
    take_backups(lab, &thief, &hub).await?;
    check_claims(lab, &hub).await?;
    after_removal(lab, &thief, &hub).await
}

/// The removal names what the thief has, and it gets no later backup, not even of its own pool.
async fn after_removal(lab: &Lab, thief: &Mallory, hub: &Honest) -> Outcome {
    ask(lab, &format!("node rm --force {}", thief.me.node))?;
    let risks = lab.hosts[0]
        .client()
        .status(&Default::default())
        .await?
        .risks;
    let is_named = |name: &str| {
        risks
            .iter()
            .any(|risk| risk.name == format!("removed-node/{name}"))
    };
    require(is_named("till"), &format!("the risks are {risks:?}"))?;
    ask(lab, "backup run till/data")?;
    for wish in ["relay", "files"] {
        let answer = converse(
            thief,
            hub,
            json!({"backup": {wish: {"target": "hub"}}}),
            &[],
        )
        .await;
        require(answer.is_err(), &format!("the removed node got {answer:?}"))?;
    }
    Ok(())
}

async fn check_claims(lab: &Lab, hub: &Honest) -> Outcome {
    let volumes = ask(lab, "volume ls")?;
    let has = |name| {
        volumes
            .lines()
            .any(|line| line.contains(name) && line.contains("mallory"))
    };
    require(has("till/other") && !has("bank/data"), &volumes)?;
    let replicas = lab.hosts[0].replicas().await?;
    require(
        replicas.iter().any(|one| {
            one.service.namespace() == "bank"
                && one.node == hub.node
                && one.phase == dunlin_state::model::Phase::Running
        }),
        "a claim outside the pool has displaced a replica",
    )
}

async fn is_refused(mut invented: Mallory, hub: &Honest) -> Result<(), LabError> {
    invented.net.control.connect(hub.node, hub.address);
    invented
        .until(
            "a node that the thief has certified is refused",
            PATIENCE,
            |it| it.refusals.iter().any(|why| why.contains("no admin")),
        )
        .await
}

fn files(path: &Path) -> Outcome<String> {
    match path.is_dir() {
        true => path
            .read_dir()?
            .map(|entry| files(&entry?.path()))
            .collect(),
        false if path.is_file() => Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned()),
        false => Ok(String::new()),
    }
}

fn claim_all(thief: &Mallory) -> Outcome<Register> {
    let desired = thief.replication.desired();
    let claims = desired
        .services
        .keys()
        .map(|service| claim(service.clone(), 0, None));
    let newer = |volume| json!({"volume": volume, "generation": 99, "used": true, "since": 1});
    let report = NodeReport {
        name: "mallory".to_owned(),
        claims: claims.collect(),
        volumes: serde_json::from_value(json!([newer("bank/data"), newer("till/other")]))?,
        ..NodeReport::default()
    };
    let register = Register::first(
        thief.me.node,
        Version {
            boot: thief.me.boot,
            seq: 1 << 20,
        },
        report,
        &*thief.seal,
    )?;
    Ok(register)
}

/// Claims all slots and data, asks for all keys, and opens what it can with those and the keys on the disk.
async fn take_secrets(thief: &mut Mallory, hub: &Honest, disk: &Path) -> Outcome {
    let (desired, own) = (
        thief.replication.desired(),
        SecretKey::from_seed(thief.seed),
    );
    let register = claim_all(thief)?;
    let kept: Value = serde_json::from_slice(&fs::read(disk.join("secret-keys.json"))?)?;
    let (mut found, mut rounds) = (String::new(), 0);
    eventually("it has the secret of its pool", 60, async || {
        say_register(thief, std::slice::from_ref(hub), &register)?;
        for (secret, item) in &desired.items.secrets {
            thief.say(
                hub.node,
                &PeerMessage::Secrets(Message::Want {
                    secret: secret.clone(),
                    content: item.content,
                    proof: None,
                }),
            )?;
        }
        thief.live(Duration::from_millis(250)).await;
        let given = Vec::from_iter(thief.heard.drain(..).filter_map(
            |(_, message)| match message {
                PeerMessage::Secrets(Message::Give { sealed, .. }) => Some(sealed),
                _ => None,
            },
        ));
        for (secret, item) in &desired.items.secrets {
            let name = secret.to_string();
            let stored = kept["keys"][&name]["sealed"]
                .as_str()
                .and_then(|text| Some(BASE64.decode(text.as_bytes()).ok()?.into()));
            let mut boxes = item.boxes.values().chain(&given).chain(&stored);
            if let Some(value) = boxes.find_map(|sealed| {
                SealedKey::open(&own, &name, &item.stored, sealed)
                    .ok()?
                    .open(&name, &item.stored)
                    .ok()
            }) {
                if secret.namespace() != "till" {
                    return Err(LabError::broken(format!("it has opened {secret}")));
                }
                found += &String::from_utf8_lossy(&value);
                thief.replication_input(replication::Input::VariableKeys(
                    VariableKeys::of(secret, &value).unwrap_or_default(),
                ));
            }
        }
        rounds += usize::from(found.contains("secret till-marker"));
        Ok(rounds > 1)
    })
    .await?;
    check_state(thief)
}

fn check_state(thief: &Mallory) -> Outcome {
    let desired = thief.replication.desired();
    let history = Vec::from_iter(
        desired
            .services
            .keys()
            .map(|service| thief.replication.history(service)),
    );
    let state = format!(
        "{:?} {history:?} {:?}",
        thief.replication.desired(),
        Vec::from_iter(thief.replication.observed().iter())
    );
    require(
        state.contains("till-marker") && !state.contains("bank-marker"),
        "the state has the wrong variables",
    )
}

/// Opens a stream, sends `more`, and returns all that comes back.
async fn converse(thief: &Mallory, hub: &Honest, wish: Value, more: &[u8]) -> Outcome<String> {
    let opening = json!({"wish": wish, "author": "", "chain": null}).to_string();
    let mut stream = thief
        .net
        .control
        .open_stream(hub.node, hub.address, PATIENCE)
        .await?;
    stream
        .write_all(
            &[
                &u32::try_from(opening.len())?.to_be_bytes(),
                opening.as_bytes(),
                more,
            ]
            .concat(),
        )
        .await?;
    stream.flush().await?;
    require(
        stream.read_u8().await.is_ok(),
        &format!("{opening} is not understood"),
    )?;
    let mut answer = Vec::new();
    let _reset = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut answer)).await?;
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

async fn take_logs_and_keys(thief: &Mallory, hub: &Honest) -> Outcome {
    for name in ["till", "bank", "panel"] {
        let (slot, mut log) = (
            claim(format!("{name}/app").parse()?, 0, None).slot,
            Vec::new(),
        );
        for question in [
            json!({"log": {"slot": slot}}),
            json!({"kept_logs": {"service": slot.service}}),
        ] {
            log.extend(
                thief
                    .net
                    .control
                    .rpc(hub.node, hub.address, question.to_string().into(), PATIENCE)
                    .await?,
            );
        }
        let log = String::from_utf8(log)?;
        require(
            log.contains("-marker") == (name == "till"),
            &format!("the log of {name}: {log}"),
        )?;
        let site = converse(
            thief,
            hub,
            json!({"certificate": {"certificate": format!("(internal) {name}.test")}}),
            &[],
        )
        .await?;
        require(
            site.contains("PRIVATE KEY") == (name == "till"),
            &format!("the key of {name}.test: {site}"),
        )?;
    }
    Ok(())
}

async fn take_backups(lab: &Lab, thief: &Mallory, hub: &Honest) -> Outcome {
    let relay = async |request: Value| {
        let text = request.to_string();
        converse(
            thief,
            hub,
            json!({"backup": {"relay": {"target": "hub"}}}),
            &[&(text.len() as u64).to_be_bytes(), text.as_bytes()].concat(),
        )
        .await
    };
    let list = async || {
        lab.hosts[0]
            .client()
            .backups(&Default::default())
            .await
            .map(|list| list.backups)
    };
    let (before, listed) = (list().await?, relay(json!("List")).await?);
    for backup in &before {
        let (id, is_own) = (&backup.full_id, backup.volume.namespace() == "till");
        let fetched =
            relay(json!({"Fetch": {"id": id, "path": "", "with_parents": false}})).await?;
        require(
            [listed.contains(id), fetched.contains("-marker")] == [is_own; 2],
            &format!("the backup of {}: {fetched}", backup.volume),
        )?;
        relay(json!({"Close": {"ids": [id], "is_sound": false}})).await?;
        let delete = format!("DELETE /snapshots/{id} HTTP/1.0\r\n\r\n");
        converse(
            thief,
            hub,
            json!({"backup": {"files": {"target": "hub"}}}),
            delete.as_bytes(),
        )
        .await?;
    }
    let forged =
        relay(json!({"Save": {"name": "/bank/data", "tags": [], "at": seconds() * 1_000}})).await?;
    require(forged.contains("outside the pools"), &forged)?;
    require(
        before.len() == 2 && list().await?.len() == 2,
        "a backup is gone",
    )
}
