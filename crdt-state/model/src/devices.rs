//! Host devices: those that nodes report and those that containers request.

use std::collections::{BTreeMap, BTreeSet};

use super::{Constraint, ConstraintOp, ContainerOptions, DeviceRequest};

/// The fact with which a node says that it reports all its device paths; see [`MAX_DEVICE_PATHS`].
pub const REPORTS_PATHS: &str = "paths";

/// Maximum number of paths that a node reports. A node with more reports none, because a partial list would imply that
/// the other devices are missing.
pub const MAX_DEVICE_PATHS: usize = 128;

/// The device kind that counts GPUs not reserved by any replica.
const FREE_GPUS: &str = "free-gpus";

/// The form of a device name after its prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rest {
    Nothing,
    Number,
    Letters,
    Any,
}

/// Devices that only some hosts have: the folder below `/dev`, the name's prefix, and the form of the rest.
const REPORTED: &[(&str, &str, Rest)] = &[
    ("", "apex_", Rest::Number),
    ("", "cec", Rest::Number),
    ("", "dri", Rest::Nothing),
    ("", "dvb", Rest::Nothing),
    ("", "gpiochip", Rest::Number),
    ("", "gpiomem", Rest::Any),
    ("", "hailo", Rest::Number),
    ("", "hidraw", Rest::Number),
    ("", "i2c-", Rest::Number),
    ("", "kfd", Rest::Nothing),
    ("", "kvm", Rest::Nothing),
    ("", "lirc", Rest::Number),
    ("", "sd", Rest::Letters),
    ("", "snd", Rest::Nothing),
    ("", "spidev", Rest::Any),
    ("", "sr", Rest::Number),
    ("", "ttyACM", Rest::Number),
    ("", "ttyAMA", Rest::Number),
    ("", "ttyUSB", Rest::Number),
    ("", "vchiq", Rest::Nothing),
    ("", "video", Rest::Number),
    ("bus", "usb", Rest::Nothing),
    ("dri", "card", Rest::Number),
    ("dri", "renderD", Rest::Number),
    ("serial/by-id", "", Rest::Any),
];

/// The folders below `/dev` that have such devices.
pub fn reported_folders() -> BTreeSet<&'static str> {
    REPORTED.iter().map(|(folder, ..)| *folder).collect()
}

/// Whether nodes report that they have a device of this path.
pub fn is_reported(path: &str) -> bool {
    let Some(path) = path.strip_prefix("/dev/") else {
        return false;
    };
    let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
    let is_one = |(place, prefix, rest): &(&str, &str, Rest)| {
        let left = name.strip_prefix(prefix).filter(|_| *place == folder);
        left.is_some_and(|left| match rest {
            Rest::Nothing => left.is_empty(),
            Rest::Number => !left.is_empty() && left.bytes().all(|b| b.is_ascii_digit()),
            Rest::Letters => !left.is_empty() && left.bytes().all(|b| b.is_ascii_lowercase()),
            Rest::Any => true,
        })
    };
    REPORTED.iter().any(is_one)
}

/// The vendor of the GPUs that a container can use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum GpuVendor {
    Nvidia,
    Amd,
    /// Any vendor that the engine has a driver for.
    Any,
}

/// A container's GPU requirements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GpuNeed {
    pub vendor: GpuVendor,
    /// Number of GPUs reserved exclusively.
    pub reserved: u32,
    /// GPUs requested by id, which may be shared with other containers that name them.
    pub named: BTreeSet<String>,
}

impl GpuVendor {
    fn of(request: &DeviceRequest) -> Self {
        let driver = request.driver.as_deref().unwrap_or_default();
        let begins = |with: &str| request.device_ids.iter().any(|id| id.starts_with(with));
        match driver {
            "nvidia" => Self::Nvidia,
            "amd" => Self::Amd,
            _ if begins("nvidia.com/") => Self::Nvidia,
            _ if begins("amd.com/") => Self::Amd,
            _ => Self::Any,
        }
    }

    /// Number of this vendor's GPUs in a node's facts.
    pub fn count(self, devices: &BTreeMap<String, u32>) -> u32 {
        let count = |kind: &str| devices.get(kind).copied().unwrap_or(0);
        match self {
            Self::Nvidia => count("nvidia"),
            Self::Amd => count("amd"),
            Self::Any => count("nvidia").saturating_add(count("amd")),
        }
    }

    /// The constraint that a node has at least `count` GPUs of this vendor.
    pub fn constraint(self, count: u32) -> Constraint {
        // An engine without additional drivers supports only NVIDIA GPUs.
        let kind = match self {
            Self::Nvidia | Self::Any => "nvidia",
            Self::Amd => "amd",
        };
        at_least(kind, count)
    }
}

impl GpuNeed {
    /// The constraint that at least `count` GPUs are free.
    pub fn free(count: u32) -> Constraint {
        at_least(FREE_GPUS, count)
    }
}

impl Constraint {
    /// The kind of device that the key names, if any.
    pub fn device(&self) -> Option<&str> {
        self.key().strip_prefix(Self::DEVICE_PREFIX)
    }

    /// Whether the constraint tests the number of free GPUs, which changes constantly.
    pub fn is_about_free_gpus(&self) -> bool {
        self.device() == Some(FREE_GPUS)
    }

    /// The condition that a node has the device of this path.
    pub fn has_path(path: &str) -> Self {
        at_least(path, 1)
    }
}

fn at_least(kind: &str, count: u32) -> Constraint {
    let key = format!("{}{kind}", Constraint::DEVICE_PREFIX);
    Constraint::new(key, ConstraintOp::AtLeast, count.to_string())
}

impl ContainerOptions {
    /// The paths of devices that have to be on the host.
    pub fn device_paths(&self) -> impl Iterator<Item = &str> {
        let sources = self.devices.iter().map(|device| device.source.as_str());
        sources.filter(|source| source.starts_with("/dev/"))
    }

    /// The container's GPU requirements; `None` if it requests no GPU.
    pub fn gpu_need(&self) -> Option<GpuNeed> {
        let is_gpu = |request: &&DeviceRequest| {
            request.capabilities.iter().any(|word| word == "gpu")
                || GpuVendor::of(request) != GpuVendor::Any
        };
        let reserved = self.reserved_devices.iter().filter(is_gpu);
        let mut need: Option<GpuNeed> = None;
        for request in self.gpus.iter().chain(reserved) {
            let vendor = GpuVendor::of(request);
            let need = need.get_or_insert_with(|| GpuNeed {
                vendor,
                reserved: 0,
                named: BTreeSet::new(),
            });
            need.vendor = need.vendor.min(vendor);
            // A request for all GPUs (-1) reserves none: other containers may use them too.
            let count = request.count.and_then(|count| u32::try_from(count).ok());
            need.reserved = need.reserved.saturating_add(count.unwrap_or(0));
            need.named.extend(request.device_ids.iter().cloned());
        }
        need
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn need(json: serde_json::Value) -> Option<(GpuVendor, u32, usize)> {
        let options: ContainerOptions = serde_json::from_value(json).unwrap();
        let need = options.gpu_need()?;
        Some((need.vendor, need.reserved, need.named.len()))
    }

    #[test]
    fn gpus_are_counted_where_a_file_gives_a_number() {
        use GpuVendor::{Amd, Any, Nvidia};
        let json = |text: &str| serde_json::from_str(text).unwrap();
        for (options, expected) in [
            ("{}", None),
            (r#"{"gpus": [{"count": -1}]}"#, Some((Any, 0, 0))),
            (r#"{"gpus": [{"count": 2}]}"#, Some((Any, 2, 0))),
            (
                r#"{"reserved_devices": [{"driver": "nvidia", "count": 1, "capabilities": ["gpu"]}]}"#,
                Some((Nvidia, 1, 0)),
            ),
            (
                r#"{"reserved_devices": [{"device_ids": ["0", "1"], "capabilities": ["gpu"]}]}"#,
                Some((Any, 0, 2)),
            ),
            (
                r#"{"reserved_devices": [{"driver": "cdi", "device_ids": ["amd.com/gpu=0"]}]}"#,
                Some((Amd, 0, 1)),
            ),
            (
                r#"{"reserved_devices": [{"capabilities": ["tpu"], "count": 1}]}"#,
                None,
            ),
        ] {
            assert_eq!(need(json(options)), expected, "{options}");
        }
    }

    #[test]
    fn paths_that_only_some_hosts_have_are_reported() {
        for path in [
            "/dev/ttyUSB0",
            "/dev/ttyACM12",
            "/dev/dri",
            "/dev/dri/renderD128",
            "/dev/serial/by-id/usb-Silicon_Labs_Sonoff-if00-port0",
            "/dev/sda",
            "/dev/bus/usb",
        ] {
            assert!(is_reported(path), "{path}");
        }
        for path in [
            "/dev/null",
            "/dev/sda1",
            "/dev/ttyUSB",
            "/dev/zigbee",
            "/srv/dri",
            "dri",
        ] {
            assert!(!is_reported(path), "{path}");
        }
    }
}
