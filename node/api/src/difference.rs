//! Compares two specifications of a service.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::ServiceSpec;
use serde_json::Value;

/// A field that differs.
#[derive(Debug, Clone, PartialEq)]
pub struct Difference {
    /// Its path, such as `reservation.memory`.
    pub field: String,
    /// Absent if the older specification does not set the field.
    pub before: Option<Value>,
    /// Absent if the newer specification does not set the field.
    pub after: Option<Value>,
}

/// The fields of two specifications that differ, ordered by their paths.
///
/// # Errors
/// When one of them cannot be written as JSON.
pub fn differences(
    older: &ServiceSpec,
    newer: &ServiceSpec,
) -> Result<Vec<Difference>, serde_json::Error> {
    let (mut old, mut new) = (flat(older)?, flat(newer)?);
    let fields: BTreeSet<String> = old.keys().chain(new.keys()).cloned().collect();
    let both = fields.into_iter().map(|field| Difference {
        before: old.remove(&field),
        after: new.remove(&field),
        field,
    });
    Ok(both.filter(|both| both.before != both.after).collect())
}

/// Every value of a specification by its path.
fn flat(spec: &ServiceSpec) -> Result<BTreeMap<String, Value>, serde_json::Error> {
    let mut flat = BTreeMap::new();
    walk("", serde_json::to_value(spec)?, &mut flat);
    // The record repeats the other fields in Swarm's form.
    flat.retain(|path, _| !path.starts_with("policy.docker."));
    // An identity without options has no field that would show it.
    flat.extend(
        spec.identity
            .map(|_| ("identity".to_owned(), Value::Bool(true))),
    );
    Ok(flat)
}

fn walk(path: &str, value: Value, into: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                let path = match path {
                    "" => name,
                    path => format!("{path}.{name}"),
                };
                walk(&path, field, into);
            }
        }
        Value::Null => {}
        other => {
            into.insert(path.to_owned(), other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_without_options_is_a_difference() {
        let with = ServiceSpec {
            identity: Some(dunlin_model::ServiceIdentity::default()),
            ..ServiceSpec::default()
        };
        let removal = Difference {
            field: "identity".to_owned(),
            before: Some(Value::Bool(true)),
            after: None,
        };
        assert_eq!(
            differences(&with, &ServiceSpec::default()).unwrap(),
            [removal]
        );
    }
}
