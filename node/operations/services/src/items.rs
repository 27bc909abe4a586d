//! Secrets and configs. The API accepts a secret's value but never returns it.

use std::time::Duration;

use dunlin_api::{
    ChangeReport, ChangeResponse, ErrorCode, ItemDetail, ItemList, ItemQuery, ItemRequest,
    ItemSummary, op,
};
use dunlin_base::handle::Unanswered;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::git;
use dunlin_deploy::PROJECT_LABEL;
use dunlin_state::desired::{Command, Item, NewItem, Rejection, items_of, mounted_items};
use dunlin_state::model::{
    ItemKey, ItemKind, Keys, MAX_LARGE_ITEM_BYTES, NodeId, ProjectFiles, ProjectKey, RiskKind,
    ServiceKey,
};
use tokio::time::{Instant, sleep};

use crate::Services;
use crate::projects::objects;

/// Defines the HTTP handlers for one kind of item.
macro_rules! handlers {
    ($module:ident, $kind:expr, $list:ty, $inspect:ty, $put:ty, $remove:ty) => {
        pub mod $module {
            use super::*;

            pub async fn list(context: &Services, call: Call<$list>) -> Answer<ItemList> {
                super::list($kind, context, &call.caller, call.query).await
            }

            pub async fn inspect(context: &Services, call: Call<$inspect>) -> Answer<ItemDetail> {
                super::inspect($kind, context, &call.caller, call.target).await
            }

            pub async fn put(context: &Services, call: Call<$put>) -> Answer<ChangeReport> {
                super::put($kind, context, call.caller, call.target, call.body).await
            }

            pub async fn remove(context: &Services, call: Call<$remove>) -> Answer<ChangeResponse> {
                let (kind, item) = ($kind, call.target);
                super::guard_files(kind, &call.caller, &item)?;
                super::guard_passwords(kind, context, &item).await?;
                super::guard_site(kind, context, &item).await?;
                let command = Command::RemoveItem { kind, item };
                context.change(&call.caller, command).await
            }
        }
    };
}

handlers! { secrets, ItemKind::Secret, op::Secrets, op::Secret, op::PutSecret, op::RemoveSecret }
handlers! { configs, ItemKind::Config, op::Configs, op::Config, op::PutConfig, op::RemoveConfig }

/// The stored files of a project are what its next edit or rollback deploys.
fn guard_files(kind: ItemKind, caller: &Caller, item: &ItemKey) -> Answer<()> {
    if kind == ItemKind::Secret && ProjectFiles::project(item).is_some() {
        caller
            .to(dunlin_api::Verb::Deploy)
            .may_write(item.namespace())?;
    }
    Ok(())
}

/// Refuses to remove a Secret of manifests while a claim waits for its workload to return.
async fn guard_passwords(kind: ItemKind, context: &Services, item: &ItemKey) -> Answer<()> {
    let listed = crate::teardown::listed_by(context, kind, item).await?;
    let Some(kept) = listed
        .iter()
        .find(|one| kind == ItemKind::Secret && one.used_by.is_empty())
    else {
        return Ok(());
    };
    let volume = &kept.volume;
    let text = format!(
        "the kept volume {volume} may need the passwords of secret {item}; nothing was changed"
    );
    let hint =
        format!("`dunlin volume rm {volume}` deletes the data first; or deploy its workload again");
    Err(Failure(
        Failure::new(ErrorCode::Refused, text).0.with_hint(hint),
    ))
}

/// Refuses to remove a site's own secret or config while its services use it and have no other to return to. Desired
/// state does not see that use, since nodes derive the instances at sites.
async fn guard_site(kind: ItemKind, context: &Services, item: &ItemKey) -> Answer<()> {
    let key = item.clone();
    let user = move |engine: &Engine| {
        let (desired, name) = (engine.desired(), key.name());
        let mut at_site = desired
            .services
            .keys()
            .filter(|service| service.is_instance() && service.namespace() == key.namespace());
        let is_left_without = |service: &&ServiceKey| {
            let template = service.template();
            desired.services.get(&template).is_some_and(|known| {
                mounted_items(&known.spec, template.namespace(), kind).any(|common| {
                    common.name() == name && !desired.items.of(kind).contains_key(&common)
                })
            })
        };
        let exists = desired.items.of(kind).contains_key(&key);
        at_site.find(is_left_without).filter(|_| exists).cloned()
    };
    let Some(service) = context.engine.ask(user).await? else {
        return Ok(());
    };
    let item = item.clone();
    Err(Unanswered::Rejected(Rejection::ItemInUse {
        kind,
        item,
        service,
    })
    .into())
}

async fn list(
    kind: ItemKind,
    context: &Services,
    caller: &Caller,
    query: ItemQuery,
) -> Answer<ItemList> {
    if let Some(namespace) = &query.namespace {
        caller.may_read(namespace)?;
    }
    let mut items = context
        .engine
        .ask(move |engine| {
            let items = engine.desired().items.of(kind).iter();
            let wanted = |key: &ItemKey| match &query.namespace {
                Some(namespace) => key.namespace() == namespace,
                None => true,
            };
            let items = items.filter(|(key, _)| wanted(key));
            items
                .map(|(key, item)| summary(engine, kind, key, item))
                .collect::<Vec<_>>()
        })
        .await?;
    items.retain(|item| caller.sees(item.name.namespace()));
    Ok(ItemList { items })
}

async fn inspect(
    kind: ItemKind,
    context: &Services,
    caller: &Caller,
    key: ItemKey,
) -> Answer<ItemDetail> {
    let (asked, reads_files) = (key.clone(), caller.reads_variables(key.namespace()));
    let detail = context
        .engine
        .ask(move |engine| {
            let item = engine.desired().items.of(kind).get(&asked)?;
            Some(ItemDetail {
                summary: summary(engine, kind, &asked, item),
                value: match kind {
                    ItemKind::Secret => None,
                    ItemKind::Config if item.is_mounted_file() && !reads_files => None,
                    ItemKind::Config => Some(data_encoding::BASE64.encode(&item.stored)),
                },
                sealed_to: item.boxes.keys().copied().collect(),
                opens_here: kind == ItemKind::Config || engine.opens(&asked),
            })
        })
        .await?;
    detail.ok_or_else(|| {
        let text = format!("no {kind} is named '{key}'");
        let failure = Failure::new(ErrorCode::NoSuchItem, text);
        Failure(
            failure
                .0
                .with_hint(format!("`dunlin {kind} ls` lists them")),
        )
    })
}

async fn put(
    kind: ItemKind,
    context: &Services,
    caller: Caller,
    item: ItemKey,
    request: ItemRequest,
) -> Answer<ChangeReport> {
    guard_files(kind, &caller, &item)?;
    let value = value_of(kind, &item, &request)?;
    if kind == ItemKind::Secret && ProjectFiles::project(&item).is_some() {
        let terms = (request.labels, request.existing);
        let commands = objects::store(context, &caller, (&item, value), terms, None).await?;
        return context.change_with_notes(&caller, commands).await;
    }
    let new = match kind {
        ItemKind::Config => NewItem {
            stored: value.into(),
            boxes: Default::default(),
            labels: None,
            existing: None,
        },
        ItemKind::Secret => sealed(context, &item, &value).await?,
    };
    let warning = match request.existing {
        Some(true) => set_by_files(kind, context, &item).await?,
        Some(false) | None => None,
    };
    let mut labels = request.labels;
    if kind == ItemKind::Secret && warning.is_some() {
        let asked = item.clone();
        let known = context
            .engine
            .ask(move |engine| engine.desired().items.secrets.get(&asked).cloned());
        if let Some(known) = known.await?.filter(|known| known.stored != new.stored) {
            let labels = labels.get_or_insert_with(|| known.labels.clone());
            labels.insert(RiskKind::ROTATED_LABEL.to_owned(), "true".to_owned());
        }
    }
    let command = Command::PutItem {
        kind,
        item,
        new: NewItem {
            labels,
            existing: request.existing,
            ..new
        },
    };
    let caller = caller.accepting_kinds(&[RiskKind::ChangedPassword]);
    let mut report = context.change_with_notes(&caller, vec![command]).await?;
    report.notes.extend(warning.filter(|_| report.changed));
    Ok(report)
}

/// The warning that a project's next deploy undoes an update, which may be that of a leaked password.
async fn set_by_files(
    kind: ItemKind,
    context: &Services,
    item: &ItemKey,
) -> Answer<Option<String>> {
    let item = item.clone();
    let warning = move |engine: &Engine| {
        let desired = engine.desired();
        let name = desired
            .items
            .of(kind)
            .get(&item)?
            .labels
            .get(PROJECT_LABEL)?;
        let project = ProjectKey::new(item.namespace(), name).ok()?;
        let how = match git::sources(desired).any(|source| source.project == project) {
            true => format!("its repository, or with `dunlin git update {project} --file`"),
            false => "its files".to_owned(),
        };
        Some(match kind {
            ItemKind::Config => format!(
                "warning: the next deploy of {project} sets this config again; change the value in {how} too"
            ),
            ItemKind::Secret => format!(
                "warning: deploys of {project} are refused until you change the value in {how} too"
            ),
        })
    };
    Ok(context.engine.ask(warning).await?)
}

pub async fn add_keys(context: &Services, call: Call<op::AddSecretKeys>) -> Answer<ChangeReport> {
    let (item, request) = (call.target, call.body);
    let value = with_stored_keys(
        context,
        &item,
        &value_of(ItemKind::Secret, &item, &request)?,
    )
    .await?;
    let value = data_encoding::BASE64.encode(&value);
    put(
        ItemKind::Secret,
        context,
        call.caller,
        item,
        ItemRequest { value, ..request },
    )
    .await
}

/// The keys of `value`, and those of the stored secret, which win.
pub(crate) async fn with_stored_keys(
    context: &Services,
    item: &ItemKey,
    value: &[u8],
) -> Answer<Vec<u8>> {
    let refuse =
        |code, why: &str| Failure::new(code, format!("cannot add keys to secret '{item}': {why}"));
    let mut keys = Keys::unpack(value).ok_or_else(|| {
        refuse(
            ErrorCode::BadRequest,
            "the value is not a JSON object of keys",
        )
    })?;
    if let Some(Opened { value, .. }) = opened(context, item).await? {
        let value = value.ok_or_else(|| {
            refuse(
                ErrorCode::Refused,
                "this node cannot decrypt it; ask an admin's node",
            )
        })?;
        keys.0.extend(
            Keys::unpack(&value)
                .ok_or_else(|| refuse(ErrorCode::Refused, "it has a single value"))?
                .0,
        );
    }
    keys.pack()
        .ok_or_else(|| refuse(ErrorCode::TooLarge, "it would be too large"))
}

/// Says whether a value differs from the secret's. This confirms a guess, so only those who may write the secret ask.
#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn plan_secret(context: &Services, call: Call<op::PlanSecret>) -> Answer<ChangeResponse> {
    let (item, request) = (call.target, call.body);
    let value = value_of(ItemKind::Secret, &item, &request)?;
    let changed = !context.vault.has_value(&item, &value);
    Ok(ChangeResponse { changed })
}

fn value_of(kind: ItemKind, item: &ItemKey, request: &ItemRequest) -> Result<Vec<u8>, Failure> {
    let value = data_encoding::BASE64.decode(request.value.as_bytes());
    let value = value.map_err(|_malformed| {
        // The error does not quote the input, which may be a secret.
        Failure::new(ErrorCode::BadRequest, "the value is not in base 64")
    })?;
    let most = match (kind, ProjectFiles::project(item)) {
        (ItemKind::Secret, Some(_)) => dunlin_deploy::Kept::MAX_PACKED,
        _ => MAX_LARGE_ITEM_BYTES,
    };
    if value.len() > most {
        let text = format!(
            "{kind} '{item}' takes {} bytes, at most {most} are allowed",
            value.len()
        );
        return Err(Failure::new(ErrorCode::TooLarge, text));
    }
    Ok(value)
}

/// A secret's value, or `None` if it does not exist. The key of a new version takes a moment to arrive.
pub(crate) async fn opened(context: &Services, key: &ItemKey) -> Answer<Option<Opened>> {
    let until = Instant::now() + Duration::from_secs(2);
    loop {
        let asked = key.clone();
        let known = context.engine.ask(move |engine| {
            Some((
                engine.desired().items.secrets.get(&asked)?.clone(),
                engine.opens(&asked),
            ))
        });
        let Some((item, opens)) = known.await? else {
            return Ok(None);
        };
        let value = context.vault.value(key).filter(|_| opens);
        if value.is_some() || Instant::now() > until {
            return Ok(Some(Opened { item, value }));
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// The value of the current version of a secret or of a concurrent one, if this node can decrypt it.
pub(crate) async fn version_value(
    context: &Services,
    key: &ItemKey,
    item: &Item,
) -> Answer<Option<Vec<u8>>> {
    if let Some(value) = context.vault.value_of(key, item) {
        return Ok(Some(value));
    }
    let current = opened(context, key).await?;
    Ok(current
        .filter(|current| current.item.content == item.content)
        .and_then(|current| current.value))
}

pub(crate) struct Opened {
    pub(crate) item: std::sync::Arc<Item>,
    /// `None` if this node cannot decrypt it.
    pub(crate) value: Option<Vec<u8>>,
}

/// Some nodes that may change a namespace, whether they are reachable or not. The files of its projects are sealed to
/// them, because nodes pass on only the key of a secret's newest version, and a merge needs the concurrent ones too.
pub(crate) fn file_writers<'a>(
    engine: &'a Engine,
    namespace: &'a str,
) -> impl Iterator<Item = NodeId> {
    const MOST: usize = 16;
    let trust = &engine.desired().trust;
    let roles = trust.roles.iter();
    let writers = roles.filter(move |(key, record)| {
        record.role.may_write_in(namespace) && !trust.revoked.contains_key(*key)
    });
    writers.map(|(key, _)| NodeId::from_bytes(key.0)).take(MOST)
}

/// Seals the value. If it is unchanged, returns the stored ciphertext instead.
pub(crate) async fn sealed(
    context: &Services,
    item: &ItemKey,
    value: &[u8],
) -> Result<NewItem, Failure> {
    let asked = item.clone();
    let (known, recipients) = context
        .engine
        .ask(move |engine| {
            let known = engine.desired().items.secrets.get(&asked).cloned();
            let mut recipients = engine.secret_recipients(&asked);
            if ProjectFiles::project(&asked).is_some() {
                recipients.extend(file_writers(engine, asked.namespace()));
            }
            (known, recipients)
        })
        .await?;
    if let Some(known) = known
        && context.vault.has_value(item, value)
    {
        return Ok(NewItem {
            stored: known.stored.clone(),
            boxes: known.boxes.clone(),
            labels: None,
            existing: None,
        });
    }
    let sealed = context.vault.seal(item, value, &recipients);
    sealed.map_err(|error| Failure::new(ErrorCode::Internal, error.to_string()))
}

pub(crate) fn summary(engine: &Engine, kind: ItemKind, key: &ItemKey, item: &Item) -> ItemSummary {
    let services = engine.desired().services.iter();
    let uses = services.filter(|(service, s)| {
        s.jobs.run.is_none()
            && items_of(&s.spec, service.namespace(), kind).any(|used| used == *key)
    });
    ItemSummary {
        name: key.clone(),
        version: item.version,
        content: item.content,
        updated: item.updated,
        labels: item.labels.clone(),
        used_by: uses.map(|(service, _)| service.clone()).collect(),
    }
}

pub(crate) fn config(item: ItemKey, value: Vec<u8>) -> Command {
    let new = NewItem {
        stored: value.into(),
        boxes: Default::default(),
        labels: None,
        existing: None,
    };
    Command::PutItem {
        kind: ItemKind::Config,
        item,
        new,
    }
}
