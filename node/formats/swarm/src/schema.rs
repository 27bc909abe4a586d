//! The fields of Swarm's specifications that Dunlin honours. Docker's other fields are refused by their names.

use serde_json::{Map, Value, json};

use self::Shape::{Any, Flag, Kept, List, Number, Object, Pairs, Ratio, Signed, Text, Word};
use crate::json::{Json, complete};
use crate::{Outcome, invalid};

#[derive(Clone, Copy)]
pub(crate) enum Shape {
    Any,
    Text,
    Number,
    Signed,
    Ratio,
    Flag,
    Pairs,
    Word(&'static [&'static str]),
    List(&'static Shape),
    Object(&'static [(&'static str, Shape)]),
    /// Zero differs from absent.
    Kept(&'static Shape),
}

/// The other fields of these objects, up to version 1.52 of Docker's API. Docker ignores a field that it does not know,
/// and clients rely on that.
#[rustfmt::skip]
const UNSUPPORTED: [&str; 21] = [
    "AuxiliaryAddresses", "ClusterOptions", "ConfigFrom", "ConfigOnly", "CredentialSpec", "Driver", "DriverOpts",
    "EnableIPv6", "ImageOptions", "Ingress", "MemorySwappiness", "NamedResourceSpec", "NetworkAttachmentSpec",
    "NonRecursive", "Options", "PluginSpec", "ReadOnlyForceRecursive", "ReadOnlyNonRecursive", "Runtime", "SwapBytes",
    "Templating",
];

const TEXTS: Shape = List(&Text);
const COUNT: Shape = Kept(&Number);
const DRIVER: Shape = Object(&[("Name", Text), ("Options", Pairs)]);
const FILE: Shape = Object(&[
    ("Name", Text),
    ("UID", Text),
    ("GID", Text),
    ("Mode", COUNT),
]);
const NETWORKS: Shape = List(&Object(&[("Target", Text), ("Aliases", TEXTS)]));

#[rustfmt::skip]
const MOUNT: Shape = Object(&[
    ("Type", Word(&["bind", "volume", "tmpfs"])), ("Source", Text), ("Target", Text), ("ReadOnly", Flag),
    ("Consistency", Text),
    ("BindOptions", Object(&[
        ("Propagation", Word(&["private", "rprivate", "shared", "rshared", "slave", "rslave"])),
        ("CreateMountpoint", Flag),
    ])),
    ("VolumeOptions", Object(&[("NoCopy", Flag), ("Labels", Pairs), ("DriverConfig", DRIVER), ("Subpath", Text)])),
    ("TmpfsOptions", Object(&[("SizeBytes", Number), ("Mode", Number)])),
]);

#[rustfmt::skip]
const CONTAINER: Shape = Object(&[
    ("Image", Text), ("Labels", Pairs), ("Command", TEXTS), ("Args", TEXTS), ("Hostname", Text), ("Env", TEXTS),
    ("Dir", Text), ("User", Text), ("Groups", TEXTS), ("Init", Kept(&Flag)), ("StopSignal", Text), ("TTY", Flag),
    ("OpenStdin", Flag), ("ReadOnly", Flag), ("Mounts", List(&MOUNT)), ("StopGracePeriod", COUNT), ("Hosts", TEXTS),
    ("Isolation", Word(&["default"])), ("Sysctls", Pairs), ("CapabilityAdd", TEXTS), ("CapabilityDrop", TEXTS),
    ("OomScoreAdj", Signed),
    ("Privileges", Object(&[
        ("SELinuxContext", Object(&[("Disable", Flag), ("User", Text), ("Role", Text), ("Type", Text), ("Level", Text)])),
        ("Seccomp", Object(&[("Mode", Word(&["default", "unconfined", "custom"])), ("Profile", Text)])),
        ("AppArmor", Object(&[("Mode", Word(&["default", "disabled"]))])),
        ("NoNewPrivileges", Flag),
    ])),
    ("Healthcheck", Object(&[
        ("Test", TEXTS), ("Interval", Number), ("Timeout", Number), ("Retries", Number), ("StartPeriod", Number),
        ("StartInterval", Number),
    ])),
    ("DNSConfig", Object(&[("Nameservers", TEXTS), ("Search", TEXTS), ("Options", TEXTS)])),
    ("Secrets", List(&Object(&[("File", FILE), ("SecretID", Text), ("SecretName", Text)]))),
    ("Configs", List(&Object(&[("File", FILE), ("ConfigID", Text), ("ConfigName", Text)]))),
    ("Ulimits", List(&Object(&[("Name", Text), ("Soft", Kept(&Signed)), ("Hard", Kept(&Signed))]))),
]);

#[rustfmt::skip]
const TASK: Shape = Object(&[
    ("ContainerSpec", CONTAINER), ("Networks", NETWORKS), ("LogDriver", DRIVER), ("ForceUpdate", COUNT),
    ("Runtime", Word(&["container"])),
    ("Resources", Object(&[
        ("Limits", Object(&[("NanoCPUs", Number), ("MemoryBytes", Number), ("Pids", Signed)])),
        ("Reservations", Object(&[
            ("NanoCPUs", Number), ("MemoryBytes", Number),
            ("GenericResources", List(&Object(&[("DiscreteResourceSpec", Object(&[("Kind", Text), ("Value", Number)]))]))),
        ])),
    ])),
    ("RestartPolicy", Object(&[
        ("Condition", Word(&["none", "on-failure", "any"])), ("Delay", COUNT), ("MaxAttempts", COUNT), ("Window", COUNT),
    ])),
    ("Placement", Object(&[
        ("Constraints", TEXTS), ("MaxReplicas", Number),
        ("Preferences", List(&Object(&[("Spread", Object(&[("SpreadDescriptor", Text)]))]))),
        ("Platforms", List(&Object(&[("Architecture", Text), ("OS", Text)]))),
    ])),
]);

#[rustfmt::skip]
const UPDATE: Shape = Object(&[
    ("Parallelism", COUNT), ("Delay", Number), ("Monitor", Number), ("MaxFailureRatio", Ratio),
    ("FailureAction", Word(&["pause", "continue", "rollback"])), ("Order", Word(&["stop-first", "start-first"])),
]);

#[rustfmt::skip]
pub(crate) const SERVICE: Shape = Object(&[
    ("Name", Text), ("Labels", Pairs), ("TaskTemplate", TASK), ("Networks", NETWORKS), ("UpdateConfig", UPDATE),
    ("RollbackConfig", UPDATE),
    ("Mode", Object(&[
        ("Replicated", Object(&[("Replicas", COUNT)])), ("Global", Object(&[])), ("GlobalJob", Object(&[])),
        ("ReplicatedJob", Object(&[("MaxConcurrent", COUNT), ("TotalCompletions", COUNT)])),
    ])),
    ("EndpointSpec", Object(&[
        ("Mode", Word(&["vip", "dnsrr"])),
        ("Ports", List(&Object(&[
            ("Name", Text), ("Protocol", Word(&["tcp", "udp"])), ("TargetPort", Number), ("PublishedPort", Number),
            ("PublishMode", Word(&["ingress", "host"])),
        ]))),
    ])),
]);

pub(crate) const ITEM: Shape = Object(&[("Name", Text), ("Labels", Pairs), ("Data", Text)]);

#[rustfmt::skip]
pub(crate) const NODE: Shape = Object(&[
    ("Name", Text), ("Labels", Pairs), ("Role", Word(&["manager", "worker"])),
    ("Availability", Word(&["active", "pause", "drain"])),
]);

#[rustfmt::skip]
pub(crate) const NETWORK: Shape = Object(&[
    ("Name", Text), ("CheckDuplicate", Any), ("Driver", Word(&["overlay"])), ("Scope", Word(&["swarm"])),
    ("Internal", Flag), ("Attachable", Flag), ("EnableIPv4", Kept(&Flag)), ("Options", Pairs), ("Labels", Pairs),
    ("IPAM", Object(&[
        ("Driver", Word(&["default"])),
        ("Config", List(&Object(&[("Subnet", Text), ("IPRange", Text), ("Gateway", Text)]))),
    ])),
]);

impl Shape {
    /// The value as Swarm would return it: names in their usual case, and no fields that are zero.
    pub(crate) fn read(self, value: &Value, path: &str) -> Outcome<Value> {
        let check = |fits: bool, wanted: &str| match (fits, path) {
            (true, _) => Ok(value.clone()),
            (false, "") => Err(invalid(format!("the request must be {wanted}"))),
            (false, _) => Err(invalid(format!("{path} must be {wanted}"))),
        };
        match (self, value) {
            (Any, _) => Ok(Value::Null),
            (Text, _) => check(value.is_string(), "a string"),
            (Number, _) => check(
                value.is_u64() && value.is_i64(),
                "a whole number, and not negative",
            ),
            (Signed, _) => check(value.is_i64(), "a whole number"),
            (Ratio, _) => check(
                value
                    .as_f64()
                    .is_some_and(|ratio| (0.0..=1.0).contains(&ratio)),
                "from 0 to 1",
            ),
            (Flag, _) => check(value.is_boolean(), "true or false"),
            (Pairs, _) => {
                let is_text = |value: &Value| value.is_string() || value.is_null();
                check(
                    value
                        .as_object()
                        .is_some_and(|all| all.values().all(is_text)),
                    "an object of strings",
                )?;
                Ok(json!(value.pairs()))
            }
            (Word(words), _) => match words
                .iter()
                .find(|word| word.eq_ignore_ascii_case(value.text()))
            {
                Some(word) => Ok((*word).into()),
                None => check(
                    value == "",
                    &format!("'{}' in Dunlin, not {value}", words.join("' or '")),
                ),
            },
            (Kept(shape), _) => shape.read(value, path),
            (List(shape), Value::Array(items)) => items
                .iter()
                .enumerate()
                .map(|(at, item)| shape.read(item, &format!("{path}[{at}]")))
                .collect(),
            (List(_), _) => check(false, "a list"),
            (Object(known), Value::Object(fields)) => read_fields(known, fields, path),
            (Object(_), _) => check(false, "an object"),
        }
    }
}

fn read_fields(known: &[(&str, Shape)], fields: &Map<String, Value>, path: &str) -> Outcome<Value> {
    let mut read = Map::new();
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        let path = if path.is_empty() {
            name.clone()
        } else {
            format!("{path}.{name}")
        };
        let Some((name, shape)) = known
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(name))
        else {
            match value.is_blank()
                || !UNSUPPORTED
                    .iter()
                    .any(|known| known.eq_ignore_ascii_case(name))
            {
                true => continue,
                false => {
                    return Err(invalid(format!(
                        "{path} is not supported by Dunlin; leave it out"
                    )));
                }
            }
        };
        let value = shape.read(value, &path)?;
        let stays = match shape {
            Kept(_) | Object(_) => true,
            Pairs => value != json!({}),
            _ => !value.is_blank(),
        };
        if stays {
            read.insert((*name).to_owned(), value);
        }
    }
    Ok(read.into())
}

/// Reads a service's specification, and adds the fields that Swarm always returns.
pub(crate) fn service(sent: &Value) -> Outcome<Value> {
    let mut spec = SERVICE.read(sent, "")?;
    let task = json!({"ContainerSpec": {"Isolation": "default"}, "ForceUpdate": 0, "Runtime": "container"});
    complete(
        &mut spec,
        json!({"Labels": {}, "Mode": {}, "TaskTemplate": task}),
    );
    if let Some(older) = spec
        .as_object_mut()
        .and_then(|spec| spec.remove("Networks"))
    {
        complete(&mut spec["TaskTemplate"]["Networks"], older);
    }
    let mode = &mut spec["Mode"];
    match mode.pairs().keys().map(String::as_str).collect::<Vec<_>>()[..] {
        [] | ["Replicated"] => complete(&mut mode["Replicated"], json!({"Replicas": 1})),
        ["ReplicatedJob"] => {
            let at_once = mode
                .pointer("/ReplicatedJob/MaxConcurrent")
                .map_or(1, Json::number);
            complete(
                &mut mode["ReplicatedJob"],
                json!({"MaxConcurrent": at_once, "TotalCompletions": at_once}),
            );
        }
        [_] => {}
        _ => return Err(invalid("Mode must name only one mode")),
    }
    for name in ["UpdateConfig", "RollbackConfig"] {
        if let Some(config) = spec.get_mut(name) {
            complete(
                config,
                json!({"Parallelism": 0, "FailureAction": "pause", "MaxFailureRatio": 0, "Order": "stop-first"}),
            );
        }
    }
    if let Some(endpoint) = spec.get_mut("EndpointSpec") {
        complete(endpoint, json!({"Mode": "vip"}));
        for port in endpoint
            .get_mut("Ports")
            .and_then(Value::as_array_mut)
            .into_iter()
            .flatten()
        {
            complete(port, json!({"Protocol": "tcp", "PublishMode": "ingress"}));
        }
    }
    Ok(spec)
}

/// Adds the values that apply where a specification is silent.
pub fn insert_defaults(spec: &mut Value) {
    const SECOND: u64 = 1_000_000_000;
    let update = json!({
        "Parallelism": 1, "FailureAction": "pause", "Monitor": 5 * SECOND, "MaxFailureRatio": 0, "Order": "stop-first",
    });
    let task = json!({
        "ContainerSpec": {"StopGracePeriod": 10 * SECOND, "DNSConfig": {}}, "Resources": {}, "Placement": {},
        "RestartPolicy": {"Condition": "any", "Delay": 5 * SECOND, "MaxAttempts": 0},
    });
    complete(
        spec,
        json!({"TaskTemplate": task, "UpdateConfig": update, "RollbackConfig": update}),
    );
}
