//! Decides which Secrets of manifests may get their earlier values again.

use dunlin_base::Answer;
use dunlin_deploy::{Kept, Versions};
use dunlin_state::desired::NewItem;
use dunlin_state::model::{ItemKey, ItemKind, Keys};

use crate::{Services, items, teardown};

/// Each Secret with a value that has changed since `version`: its earlier content, or the end of a sentence that says
/// why it has to stay.
pub(super) async fn changed(
    context: &Services,
    versions: &Versions,
    version: &Kept,
) -> Answer<Vec<(ItemKey, Result<NewItem, String>)>> {
    let known = context
        .engine
        .ask(|engine| engine.desired().items.clone())
        .await?;
    let mut all = Vec::new();
    for (name, kept) in version.secrets() {
        let Some(present) = known
            .secrets
            .get(name)
            .filter(|present| present.content != kept.content)
        else {
            continue;
        };
        let earlier = kept
            .value()
            .and_then(|value| Some((value, Keys::unpack(value)?)));
        let now = context
            .vault
            .value(name)
            .and_then(|value| Keys::unpack(&value));
        if let (Some((_, earlier)), Some(now)) = (&earlier, now)
            && earlier
                .0
                .iter()
                .all(|(key, value)| now.0.get(key) == Some(value))
        {
            continue;
        }
        let stays = |why: &str| {
            Err(format!(
                ", since {why}; to go back, apply the earlier Secret with --replace-secrets"
            ))
        };
        let is_of_deploy = versions.had_secret(name, present.content)
            || present.labels.contains_key(Keys::HOOK_LABEL);
        let outcome = match (
            earlier,
            teardown::listed_by(context, ItemKind::Secret, name)
                .await?
                .first(),
        ) {
            (_, Some(data)) => stays(&format!(
                "the data in {} may have its new passwords",
                data.volume
            )),
            (None, _) => stays("the cluster lacks the earlier one"),
            (Some((_, keys)), _)
                if keys.0.contains_key("tls.crt") || keys.0.contains_key(".dockerconfigjson") =>
            {
                stays("the earlier certificate or login may have expired")
            }
            _ if !is_of_deploy => stays("a command has set it, and the earlier one may be revoked"),
            (Some((value, keys)), None) => {
                let mut labels = present.labels.clone();
                labels.insert(
                    Keys::LABEL.to_owned(),
                    Keys::list(keys.0.keys().map(String::as_str)),
                );
                Ok(NewItem {
                    labels: Some(labels),
                    ..items::sealed(context, name, value).await?
                })
            }
        };
        all.push((name.clone(), outcome));
    }
    Ok(all)
}
