//! Devices that a container wants and a node may lack.

use dunlin_state::model::devices::{GpuNeed, REPORTS_PATHS, is_reported};
use dunlin_state::model::{Constraint, ConstraintOp, ContainerOptions, ServiceSpec};

use super::{NodeView, Reason};

/// The devices that a node lacks, expressed as constraints.
pub(crate) fn lacks(spec: &ServiceSpec, node: &NodeView) -> Vec<Reason> {
    let Some(options) = &spec.container else {
        return Vec::new();
    };
    let paths = options.device_paths().filter(|path| lacks_path(node, path));
    let mut lacks: Vec<Reason> = paths
        .map(|path| Reason::Constraint {
            constraint: Constraint::has_path(path),
            actual: Some("0".to_owned()),
        })
        .collect();
    if let Some(need) = options.gpu_need() {
        lacks.extend(lacks_gpu(&need, node));
    }
    lacks
}

/// The number of GPUs that a replica uses exclusively.
pub(crate) fn reserved_gpus(spec: &ServiceSpec) -> u32 {
    let need = spec
        .container
        .as_ref()
        .and_then(|options| options.gpu_need());
    need.map_or(0, |need| need.reserved)
}

/// Whether the node has said that it has no such device.
fn lacks_path(node: &NodeView, path: &str) -> bool {
    let devices = &node.facts.devices;
    match devices.get(path) {
        Some(count) => *count == 0,
        None => devices.contains_key(REPORTS_PATHS) && is_reported(path),
    }
}

fn lacks_gpu(need: &GpuNeed, node: &NodeView) -> Option<Reason> {
    let total = need.vendor.count(&node.facts.devices);
    let named = u32::try_from(need.named.len()).unwrap_or(u32::MAX);
    let wanted = need.reserved.saturating_add(named).max(1);
    if total < wanted {
        return Some(Reason::Constraint {
            constraint: need.vendor.constraint(wanted),
            actual: Some(total.to_string()),
        });
    }
    let others = node.gpus_named.union(&need.named).count();
    let others = u32::try_from(others).unwrap_or(u32::MAX);
    let taken = node.gpus_reserved.saturating_add(others);
    // GPUs that all replicas share are always available.
    let counts = need.reserved > 0 || named > 0;
    (counts && taken.saturating_add(need.reserved) > total).then(|| {
        let free = total.saturating_sub(taken.saturating_sub(named));
        Reason::Constraint {
            constraint: GpuNeed::free(wanted),
            actual: Some(free.to_string()),
        }
    })
}

/// Describes a failed device constraint, such as `has no NVIDIA GPU`.
pub(super) fn in_words(constraint: &Constraint, actual: Option<&str>) -> Option<String> {
    if *constraint == ContainerOptions::with_subpaths() {
        return Some(format!(
            "needs Docker {} to mount a subpath of a volume, has {}",
            constraint.value(),
            actual.unwrap_or("none")
        ));
    }
    let kind = constraint.device()?;
    if kind == ContainerOptions::FACT {
        return Some("needs a newer release of Dunlin".to_owned());
    }
    if constraint.op() != ConstraintOp::AtLeast {
        return None;
    }
    let wanted: u32 = constraint.value().parse().ok()?;
    let has: u32 = actual?.parse().ok()?;
    let gpus = |count: u32, free: &str| match count {
        1 => format!("1 {free}GPU"),
        _ => format!("{count} {free}GPUs"),
    };
    Some(match (kind, has) {
        _ if constraint.is_about_free_gpus() => {
            format!("needs {}, {has} left", gpus(wanted, "free "))
        }
        ("nvidia", 0) => "has no NVIDIA GPU".to_owned(),
        ("amd", 0) => "has no AMD GPU".to_owned(),
        ("nvidia" | "amd", _) => format!("needs {}, has {has}", gpus(wanted, "")),
        (path, 0) if path.starts_with('/') => format!("has no {path}"),
        _ => return None,
    })
}

pub(super) fn fix(constraint: &Constraint) -> Option<&'static str> {
    if *constraint == ContainerOptions::with_subpaths() {
        return Some("upgrade the node's container engine");
    }
    let kind = constraint.device()?;
    Some(match kind {
        ContainerOptions::FACT => "upgrade Dunlin on the node",
        _ if constraint.is_about_free_gpus() => {
            "stop a service that reserves one, or write `count: all` for those that share them"
        }
        "nvidia" | "amd" => "add a node that has one; a running daemon notices it",
        path if path.starts_with('/') => "connect it to this node, or to another one",
        _ => return None,
    })
}

/// Describes a missing device for the case that no node qualifies: `no node has an NVIDIA GPU`.
pub(crate) fn nowhere(reason: &Reason) -> Option<String> {
    let Reason::Constraint { constraint, actual } = reason else {
        return None;
    };
    let has_none = constraint.op() == ConstraintOp::AtLeast && actual.as_deref() == Some("0");
    let what = match constraint.device().filter(|_| has_none)? {
        "nvidia" => "an NVIDIA GPU",
        "amd" => "an AMD GPU",
        path if path.starts_with('/') => path,
        _ => return None,
    };
    Some(format!("no node has {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_absent_device_is_nowhere() {
        for (device, has, expected) in [
            ("nvidia", "0", Some("no node has an NVIDIA GPU")),
            ("amd", "0", Some("no node has an AMD GPU")),
            ("/dev/kvm", "0", Some("no node has /dev/kvm")),
            ("nvidia", "1", None),
            (ContainerOptions::FACT, "0", None),
        ] {
            let key = format!("{}{device}", Constraint::DEVICE_PREFIX);
            let reason = Reason::Constraint {
                constraint: Constraint::new(key, ConstraintOp::AtLeast, "2"),
                actual: Some(has.to_owned()),
            };
            assert_eq!(nowhere(&reason).as_deref(), expected);
        }
    }

    #[test]
    fn constraints_that_no_user_wrote_ask_for_an_upgrade() {
        for (constraint, program) in [
            (ContainerOptions::constraint(5), "Dunlin"),
            (ContainerOptions::with_subpaths(), "Docker 26"),
        ] {
            assert!(in_words(&constraint, Some("4")).unwrap().contains(program));
            assert!(fix(&constraint).unwrap().starts_with("upgrade"));
        }
    }
}
