//! Detects the devices that replicas may need, by the names of their device nodes in `/dev`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use dunlin_state::model::devices::{
    MAX_DEVICE_PATHS, REPORTS_PATHS, is_reported, reported_folders,
};

/// Maximum number of service-requested paths that are reported.
const MAX_ASKED: usize = 64;

/// Maximum length of a reported path. The names of serial adapters have about 80 characters.
const MAX_PATH: usize = 200;

/// The NVIDIA driver under WSL.
const WSL_DRIVER: &str = "/usr/lib/wsl/lib/libcuda.so.1";

/// Device kinds: the name in constraints, the folder below `/dev`, and the prefix of the device nodes. Only a number
/// may follow the prefix, so `/dev/nvidiactl` is not a card.
const KINDS: [(&str, &str, &str); 6] = [
    ("dri", "dri", "renderD"),
    ("fuse", "", "fuse"),
    ("kvm", "", "kvm"),
    ("nvidia", "", "nvidia"),
    ("tpu", "", "apex_"),
    ("tun", "net", "tun"),
];

/// The devices below `dev` that matter for placement: a count for each kind, and the paths of devices that only some
/// hosts have. `asked` are paths that services refer to; these are reported even if they are absent. `sys` is used to
/// find a card's vendor.
pub(crate) fn all<'a>(
    dev: &Path,
    sys: &Path,
    asked: impl Iterator<Item = &'a str>,
) -> BTreeMap<String, u32> {
    let mut found = kinds(dev);
    if !found.contains_key("nvidia") && has_hidden_nvidia(dev) {
        found.insert("nvidia".to_owned(), 1);
    }
    let amd = amd_gpus(dev, sys);
    if amd > 0 {
        found.insert("amd".to_owned(), amd);
    }
    let paths = paths(dev);
    if paths.len() <= MAX_DEVICE_PATHS {
        found.extend(paths.into_iter().map(|path| (path, 1)));
        found.insert(REPORTS_PATHS.to_owned(), 1);
    }
    let is_below = |path: &str| path.split('/').all(|part| part != "..");
    let asked = asked.filter(|path| path.len() <= MAX_PATH && is_below(path));
    let asked = asked.filter(|path| !is_reported(path));
    for path in asked.take(MAX_ASKED) {
        let below = path.strip_prefix("/dev/");
        let is_there = below.is_some_and(|below| dev.join(below).exists());
        found.insert(path.to_owned(), u32::from(is_there));
    }
    found
}

/// The paths of devices that only some hosts have.
fn paths(dev: &Path) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for folder in reported_folders() {
        let entries = fs::read_dir(dev.join(folder)).into_iter().flatten();
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let slash = if folder.is_empty() { "" } else { "/" };
        let all = names.map(|name| format!("/dev/{folder}{slash}{name}"));
        paths.extend(
            all.filter(|path| is_reported(path))
                .take(MAX_DEVICE_PATHS + 1),
        );
    }
    paths
}

/// Counts AMD GPUs that can compute: each has a render node, and the compute driver is loaded.
fn amd_gpus(dev: &Path, sys: &Path) -> u32 {
    const AMD: &str = "0x1002";
    if !dev.join("kfd").exists() {
        return 0;
    }
    let cards = fs::read_dir(sys.join("class/drm")).into_iter().flatten();
    let cards = cards.flatten().filter(|card| {
        let name = card.file_name();
        let vendor = fs::read_to_string(card.path().join("device/vendor"));
        name.to_string_lossy().starts_with("renderD")
            && vendor.is_ok_and(|vendor| vendor.trim() == AMD)
    });
    u32::try_from(cards.count()).unwrap_or(u32::MAX)
}

/// Whether there is an NVIDIA GPU without the usual device node, as on a Jetson or under WSL.
fn has_hidden_nvidia(dev: &Path) -> bool {
    let below_windows = dev.join("dxg").exists() && Path::new(WSL_DRIVER).exists();
    below_windows || dev.join("nvhost-gpu").exists()
}

/// Counts the devices of each kind. Kinds with none are left out.
fn kinds(dev: &Path) -> BTreeMap<String, u32> {
    let counted = KINDS.iter().map(|(kind, folder, prefix)| {
        let entries = fs::read_dir(dev.join(folder)).into_iter().flatten();
        let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let is_one = |name: &String| {
            let rest = name.strip_prefix(prefix);
            rest.is_some_and(|rest| rest.bytes().all(|b| b.is_ascii_digit()))
        };
        let count = names.filter(is_one).count();
        ((*kind).to_owned(), u32::try_from(count).unwrap_or(u32::MAX))
    });
    counted.filter(|(_, count)| *count > 0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_counted_by_kind() {
        let dev = tempfile::tempdir().unwrap();
        fs::create_dir(dev.path().join("dri")).unwrap();
        let names = [
            "kvm",
            "nvidia0",
            "nvidia1",
            "nvidiactl",
            "nvidia-uvm",
            "null",
            "dri/card0",
            "dri/renderD128",
        ];
        for name in names {
            fs::write(dev.path().join(name), "").unwrap();
        }
        let expected = [("dri", 1), ("kvm", 1), ("nvidia", 2)];
        let expected = expected.map(|(kind, count)| (kind.to_owned(), count));
        assert_eq!(kinds(dev.path()), BTreeMap::from(expected));
        assert_eq!(kinds(&dev.path().join("none")), BTreeMap::new());
    }

    #[test]
    fn devices_that_some_hosts_lack_are_reported_by_path() {
        let (dev, sys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for folder in ["dri", "serial/by-id"] {
            fs::create_dir_all(dev.path().join(folder)).unwrap();
        }
        for name in [
            "ttyUSB0",
            "tty0",
            "kfd",
            "dri/renderD128",
            "serial/by-id/usb-Zigbee",
            "mine",
        ] {
            fs::write(dev.path().join(name), "").unwrap();
        }
        let card = sys.path().join("class/drm/renderD128/device");
        fs::create_dir_all(&card).unwrap();
        fs::write(card.join("vendor"), "0x1002\n").unwrap();
        let asked = [
            "/dev/mine",
            "/dev/yours",
            "/dev/ttyUSB1",
            "/dev/../dev/mine",
        ];
        let found = all(dev.path(), sys.path(), asked.into_iter());
        let expected = [
            ("/dev/dri", 1),
            ("/dev/dri/renderD128", 1),
            ("/dev/kfd", 1),
            ("/dev/mine", 1),
            ("/dev/serial/by-id/usb-Zigbee", 1),
            ("/dev/ttyUSB0", 1),
            ("/dev/yours", 0),
            ("amd", 1),
            ("dri", 1),
            (REPORTS_PATHS, 1),
        ];
        let expected = expected.map(|(name, count)| (name.to_owned(), count));
        assert_eq!(found, BTreeMap::from(expected));
    }
}
