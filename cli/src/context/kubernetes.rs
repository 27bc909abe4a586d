//! Resolves the names that users of kubectl type: `deploy/web`, `db-0`, and selectors of labels.

use std::collections::BTreeMap;
use std::str::FromStr;

use dunlin_api::{JobQuery, ServiceQuery, SnapshotQuery};
use dunlin_state::model::{RunId, ServiceKey};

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

/// Conditions on labels, such as `app=web,tier!=cache,canary,zone in (a,b)`.
#[derive(Debug, Clone)]
pub struct Selector(Vec<Condition>);

#[derive(Debug, Clone)]
struct Condition {
    key: String,
    /// Any value when empty.
    values: Vec<String>,
    is_wanted: bool,
}

impl Condition {
    fn read(text: &str) -> Option<Self> {
        let (key, values, is_wanted) = if let Some((start, rest)) = text.split_once('(') {
            let (key, operator) = start.trim().split_once(' ')?;
            let is_wanted = ["notin", "in"]
                .iter()
                .position(|word| *word == operator.trim())?
                == 1;
            (key, rest.strip_suffix(')')?.split(',').collect(), is_wanted)
        } else if let Some((key, value)) = text.split_once("!=") {
            (key, vec![value], false)
        } else if let Some((key, value)) = text.split_once('=') {
            (key, vec![value.strip_prefix('=').unwrap_or(value)], true)
        } else {
            (
                text.strip_prefix('!').unwrap_or(text),
                Vec::new(),
                !text.starts_with('!'),
            )
        };
        let key = key.trim();
        let is_key = !key.is_empty()
            && key
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
        is_key.then(|| Self {
            key: key.to_owned(),
            values: values.iter().map(|value| value.trim().to_owned()).collect(),
            is_wanted,
        })
    }
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut is_in_list = false;
        let parts = text.split(move |c: char| {
            is_in_list = c == '(' || is_in_list && c != ')';
            c == ',' && !is_in_list
        });
        let conditions = parts.map(str::trim).map(|part| {
            Condition::read(part).ok_or_else(|| {
                format!("'{part}' is not KEY=VALUE, KEY!=VALUE, KEY, !KEY, KEY in (A,B) or KEY notin (A,B)")
            })
        });
        conditions.collect::<Result<_, _>>().map(Self)
    }
}

impl Selector {
    fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(|condition| {
            let is_listed = |own| condition.values.is_empty() || condition.values.contains(own);
            labels.get(&condition.key).is_some_and(is_listed) == condition.is_wanted
        })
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
        let service = self.service(name).await?;
        let service = self.run_of(service).await;
        Ok((service, slot.map(str::to_owned)))
    }

    /// The replica of a one-off job belongs to the job's only run. Any other service stands for itself.
    async fn run_of(&self, service: ServiceKey) -> ServiceKey {
        if !service.is_one_off() {
            return service;
        }
        let mut jobs = self
            .client
            .jobs(&JobQuery::of(&service))
            .await
            .unwrap_or_default();
        let run = jobs.pop().and_then(|mut job| job.runs.pop());
        let run = run.and_then(|run| run.run.parse::<RunId>().ok());
        run.and_then(|run| run.service(&service)).unwrap_or(service)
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
            "app in (db, web),!tier",
            "app notin (db,api), tier notin (web)",
        ] {
            assert_eq!(selects(text), Ok(true), "{text}");
        }
        for text in [
            "app=db",
            "!app",
            "tier",
            "app!=web",
            "app=web,tier=db",
            "app in (db,api)",
            "app notin (db,web)",
        ] {
            assert_eq!(selects(text), Ok(false), "{text}");
        }
        for text in [
            "",
            "=web",
            "app in (web",
            "app of (web)",
            "in (web)",
            "app,",
        ] {
            assert!(selects(text).is_err(), "{text}");
        }
    }
}
