//! A deploy that undoes the rotation of a secret, whose old value may have leaked.

use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::{ItemKind, Risk, RiskKind};

pub(super) fn risks<'a>(
    before: &'a Desired,
    commands: &'a [Command],
) -> impl Iterator<Item = Risk> + 'a {
    commands.iter().filter_map(|command| {
        let Command::PutItem { kind: ItemKind::Secret, item, new } = command else {
            return None;
        };
        let known = before.items.secrets.get(item)?;
        let is_undone = known.labels.contains_key(RiskKind::ROTATED_LABEL) && !new.labels.as_ref()?.contains_key(RiskKind::ROTATED_LABEL);
        (is_undone && known.stored != new.stored).then(|| {
            let message = format!("secret {item} was updated since its last deploy, and would get the value of the project's files again");
            Risk::new(RiskKind::RotatedSecret, item.name(), message, "put the new value into the files")
        })
    })
}
