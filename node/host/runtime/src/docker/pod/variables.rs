//! Resolves a container's variables, and `$(NAME)` in them and in its command.

use std::collections::BTreeMap;

use dunlin_state::model::{EntryValue, ItemRef, Keys, Pod, ServiceSpec};

/// Limit in bytes for variables and command together: Linux starts no program with more. Each variable could double
/// the one before it.
const MAX_BYTES: usize = 2 << 20;

pub(super) fn resolve(
    spec: &mut ServiceSpec,
    pod: &Pod,
    keys: &dyn Fn(&ItemRef) -> Result<Keys, String>,
    fact: &dyn Fn(&EntryValue) -> Result<String, String>,
) -> Result<(), String> {
    let (mut known, mut room) = (spec.environment.clone(), MAX_BYTES);
    for variable in &pod.variables {
        let name = &variable.name;
        let mut pairs = Vec::new();
        match &variable.value {
            EntryValue::Text(text) => pairs.push((name.clone(), expand(text, &known, &mut room)?)),
            EntryValue::Item(item) => {
                for (key, bytes) in keys(item)?.0 {
                    spend(&mut room, key.len() + bytes.len())?;
                    let text = String::from_utf8(bytes)
                        .ok()
                        .filter(|text| !text.contains('\0'));
                    // As in Kubernetes, `envFrom` leaves binary data out.
                    if text.is_none() && item.key.is_none() {
                        continue;
                    }
                    let text = text.ok_or_else(|| {
                        format!(
                            "the key '{key}' of {} '{}' is not text, so no variable can hold it",
                            item.kind, item.name
                        )
                    })?;
                    pairs.push((
                        if item.key.is_some() {
                            name.clone()
                        } else {
                            format!("{name}{key}")
                        },
                        text,
                    ));
                }
            }
            other => pairs.push((name.clone(), fact(other)?)),
        }
        known.extend(
            pairs
                .into_iter()
                .filter(|(name, _)| !spec.environment.contains_key(name)),
        );
    }
    for word in spec
        .entrypoint
        .iter_mut()
        .chain(&mut spec.command)
        .filter(|_| pod.kubernetes)
    {
        *word = expand(word, &known, &mut room)?;
    }
    spec.environment = known;
    Ok(())
}

fn spend(room: &mut usize, bytes: usize) -> Result<(), String> {
    *room = room.checked_sub(bytes).ok_or_else(|| {
        format!(
            "its variables and command take more than {} MiB",
            MAX_BYTES >> 20
        )
    })?;
    Ok(())
}

/// `$$` is one dollar, and an unknown name stays as it is written.
fn expand(
    text: &str,
    known: &BTreeMap<String, String>,
    room: &mut usize,
) -> Result<String, String> {
    let (mut done, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        done.push_str(before);
        let reference = after
            .strip_prefix('(')
            .and_then(|inner| inner.split_once(')'));
        let piece = reference.map_or("$".to_owned(), |(name, _)| {
            known
                .get(name)
                .cloned()
                .unwrap_or_else(|| format!("$({name})"))
        });
        spend(room, piece.len())?;
        done.push_str(&piece);
        rest = reference
            .map(|(_, rest)| rest)
            .or(after.strip_prefix('$'))
            .unwrap_or(after);
    }
    Ok(done + rest)
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::Entry;

    use super::*;

    #[test]
    fn only_known_names_are_expanded_and_only_once() {
        let known = [("A".to_owned(), "$(A)x".to_owned())].into();
        let expanded = expand("$(A) $$(A) $(date) ${A} $$ $(A $", &known, &mut 100);
        assert_eq!(expanded.unwrap(), "$(A)x $(A) $(date) ${A} $ $(A $");
    }

    #[test]
    fn variables_cannot_double_forever() {
        let variable = Entry {
            name: "A".to_owned(),
            value: EntryValue::Text("$(A)$(A)".to_owned()),
            mode: None,
        };
        let pod = Pod {
            variables: vec![variable; 64],
            ..Pod::default()
        };
        let result = resolve(
            &mut ServiceSpec::default(),
            &pod,
            &|_| Ok(Keys::default()),
            &|_| Ok(String::new()),
        );
        assert!(result.unwrap_err().contains("more than 2 MiB"));
    }

    #[test]
    fn binary_keys_are_left_out_unless_they_are_named() {
        let resolved = |key: Option<&str>| {
            let item = ItemRef {
                kind: dunlin_state::model::ItemKind::Config,
                name: "c".to_owned(),
                key: key.map(str::to_owned),
                optional: false,
            };
            let pod = Pod {
                variables: vec![Entry {
                    name: "P_".to_owned(),
                    value: EntryValue::Item(item),
                    mode: None,
                }],
                ..Pod::default()
            };
            let keys = [("A", b"x"), ("bin", b"\xff"), ("nul", b"\0")]
                .map(|(key, bytes)| (key.to_owned(), bytes.to_vec()));
            let mut spec = ServiceSpec::default();
            resolve(&mut spec, &pod, &|_| Ok(Keys(keys.clone().into())), &|_| {
                Ok(String::new())
            })
            .map(|()| spec.environment)
        };
        assert_eq!(
            resolved(None),
            Ok([("P_A".to_owned(), "x".to_owned())].into())
        );
        assert!(resolved(Some("bin")).unwrap_err().contains("not text"));
    }
}
