//! Resolves the names that users of kubectl type: `deploy/web`, `db-0`, and selectors of labels.

use std::collections::BTreeMap;
use std::str::FromStr;

use dunlin_api::{ServiceQuery, SnapshotQuery};
use dunlin_state::model::ServiceKey;

use super::Context;
use crate::failure::Failure;
use crate::words::service_and_slot;

const KINDS: [&str; 11] = [
    "po",
    "pod",
    "deploy",
    "deployment",
    "sts",
    "statefulset",
    "ds",
    "daemonset",
    "job",
    "cj",
    "cronjob",
];

/// The name after a kind such as `deploy/` or `deployments.apps/`.
fn after_kind(text: &str) -> Option<&str> {
    let (word, name) = text.split_once('/')?;
    let word = word.trim_end_matches(".apps").trim_end_matches(".batch");
    let is_kind = |word: &str| KINDS.contains(&word);
    (is_kind(word) || word.strip_suffix('s').is_some_and(is_kind)).then_some(name)
}

/// Conditions on labels, such as `app=web,tier!=cache,canary`.
#[derive(Debug, Clone)]
pub struct Selector(Vec<Condition>);

#[derive(Debug, Clone)]
struct Condition {
    key: String,
    /// Any value when absent.
    value: Option<String>,
    is_wanted: bool,
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let conditions = text.split(',').map(str::trim).map(|part| {
            let (key, value, is_wanted) = match (part.split_once("!="), part.split_once('=')) {
                (Some((key, value)), _) => (key, Some(value), false),
                (None, Some((key, value))) => {
                    (key, Some(value.strip_prefix('=').unwrap_or(value)), true)
                }
                (None, None) => (
                    part.strip_prefix('!').unwrap_or(part),
                    None,
                    !part.starts_with('!'),
                ),
            };
            let (key, value) = (
                key.trim().to_owned(),
                value.map(|value| value.trim().to_owned()),
            );
            let is_key = !key.is_empty()
                && key
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
            is_key
                .then_some(Condition {
                    key,
                    value,
                    is_wanted,
                })
                .ok_or_else(|| format!("'{part}' is not KEY=VALUE, KEY!=VALUE, KEY or !KEY"))
        });
        conditions.collect::<Result<_, _>>().map(Self)
    }
}

impl Selector {
    fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(
            |Condition {
                 key,
                 value,
                 is_wanted,
             }| {
                labels
                    .get(key)
                    .is_some_and(|own| value.as_ref().is_none_or(|value| value == own))
                    == *is_wanted
            },
        )
    }
}

impl Context {
    /// Takes the kind off `deploy/web`, unless a namespace has that name.
    pub(super) async fn without_kind(&self, text: &str) -> Result<String, Failure> {
        let Some(name) = after_kind(text) else {
            return Ok(text.to_owned());
        };
        let known = self.client.services(&ServiceQuery::default()).await?;
        let is_namespace = known.iter().any(|known| {
            text.strip_suffix(name) == Some(format!("{}/", known.service.namespace()).as_str())
        });
        Ok(if is_namespace { text } else { name }.to_owned())
    }

    /// Resolves `SERVICE`, `SERVICE.SLOT`, or the name of a StatefulSet's pod, such as `db-0`.
    pub async fn replica(&mut self, text: &str) -> Result<(ServiceKey, Option<String>), Failure> {
        let text = self.without_kind(text).await?;
        let (name, slot) = service_and_slot(&text);
        if let Some((set, number)) = name
            .rsplit_once('-')
            .filter(|(_, number)| slot.is_none() && number.parse::<u32>().is_ok())
            && let (Ok(whole), Ok(owner)) = (self.exact(name), self.exact(set))
        {
            let known = self
                .client
                .services(&ServiceQuery::named([whole.name(), owner.name()]))
                .await?;
            let exists = |key: &ServiceKey| {
                known.iter().any(|known| {
                    known.service == *key
                        || (!self.says_where(name) && known.service.name() == key.name())
                })
            };
            if !exists(&whole) && exists(&owner) {
                return Ok((self.service(set).await?, Some(number.to_owned())));
            }
        }
        Ok((self.service(name).await?, slot.map(str::to_owned)))
    }

    /// The full names of the services whose replicas have these labels.
    pub async fn selected(&self, selector: &Selector) -> Result<Vec<String>, Failure> {
        let all = self
            .client
            .snapshot(&SnapshotQuery::default())
            .await?
            .services
            .into_iter();
        let near = all.filter(|known| {
            self.namespace
                .iter()
                .all(|namespace| namespace == known.service.namespace())
        });
        Ok(near
            .filter(|known| selector.selects(&known.spec.labels))
            .map(|known| known.service.to_string())
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_compare_as_in_kubectl() {
        let labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
        let selects = |text: &str| {
            text.parse::<Selector>()
                .map(|selector| selector.selects(&labels))
        };
        for text in [
            "app=web",
            "app==web",
            "app",
            "!tier",
            "tier!=db",
            "app = web, app!=db",
        ] {
            assert_eq!(selects(text), Ok(true), "{text}");
        }
        for text in ["app=db", "!app", "tier", "app!=web", "app=web,tier=db"] {
            assert_eq!(selects(text), Ok(false), "{text}");
        }
        for text in ["", "=web", "app in (web)", "app,"] {
            assert!(selects(text).is_err(), "{text}");
        }
    }
}
