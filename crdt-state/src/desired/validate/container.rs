//! Validates container engine options.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use serde_json::Value;

use super::{MAX_LIST, SpecFault, check_list};
use crate::model::{Cidr, NetworkOptions, RuntimeKind, ServiceSpec, check_label};

/// Length limit for one text option. Only a seccomp profile is long: Docker's default one has 13,000 characters.
const MAX_OPTION: usize = 32 * 1024;

/// Allowed prefix lengths of a subnet.
const SUBNET_BITS: RangeInclusive<u8> = 8..=30;

const SUBNET_BITS_V6: RangeInclusive<u8> = 8..=126;

/// Checks the size of the options, and that no replica can run without them. The engine validates their meaning and
/// refuses a replica with invalid options.
pub(super) fn check_container(spec: &ServiceSpec) -> Result<(), SpecFault> {
    let Some(options) = &spec.container else {
        return Ok(());
    };
    if spec.runtime != RuntimeKind::Docker {
        return Err(SpecFault::OptionsNeedEngine);
    }
    let known = &spec.placement.constraints;
    let mut needed = options.constraints().into_iter();
    if let Some(constraint) = needed.find(|constraint| !known.contains(constraint)) {
        return Err(SpecFault::OptionsNeedConstraint(constraint.to_string()));
    }
    for (network, options) in &options.network_options {
        check_network(network, options)?;
    }
    for name in options.joined() {
        if check_label("service name", name).is_err() {
            return Err(SpecFault::BadText {
                what: "the service whose network, processes or memory are shared".to_owned(),
            });
        }
    }
    match serde_json::to_value(options) {
        Ok(json) => check_value("the container options", &json),
        Err(_unreadable) => Err(SpecFault::BadText {
            what: "the container options".to_owned(),
        }),
    }
}

/// Checks that subnet, address range, gateway and fixed address match.
fn check_network(name: &str, options: &NetworkOptions) -> Result<(), SpecFault> {
    let v4 = Addresses {
        subnet: options.subnet,
        range: options.ip_range,
        gateway: options.gateway.map(IpAddr::V4),
        own: options.ipv4_address.map(IpAddr::V4),
    };
    let of_v6 = options.ipv6.clone().unwrap_or_default();
    let v6 = Addresses {
        subnet: of_v6.subnet,
        range: of_v6.ip_range,
        gateway: of_v6.gateway.map(IpAddr::V6),
        own: options.ipv6_address.map(IpAddr::V6),
    };
    let checked = v4.check(true).and_then(|()| v6.check(false));
    checked.map_err(|what| SpecFault::BadNetworkAddress(format!("network '{name}': {what}")))
}

/// A network's address settings for one IP family.
struct Addresses {
    subnet: Option<Cidr>,
    range: Option<Cidr>,
    gateway: Option<IpAddr>,
    own: Option<IpAddr>,
}

impl Addresses {
    fn check(&self, is_v4: bool) -> Result<(), String> {
        let single = [self.gateway, self.own].into_iter().flatten();
        let mut all = single.chain(self.range.map(|range| range.address()));
        let Some(subnet) = self.subnet else {
            return match all.next() {
                Some(_) => Err("an address in it needs its subnet".to_owned()),
                None => Ok(()),
            };
        };
        let (bits, what) = match is_v4 {
            true => (SUBNET_BITS, "IPv4 with 4 to 16,777,216 addresses"),
            false => (SUBNET_BITS_V6, "IPv6 with 4 addresses or more"),
        };
        if subnet.address().is_ipv4() != is_v4 || !bits.contains(&subnet.prefix()) {
            return Err(format!("the subnet {subnet} is not one of {what}"));
        }
        if let Some(address) = all.find(|address| !subnet.contains(*address)) {
            return Err(format!("{address} is not in its subnet {subnet}"));
        }
        if self.own.is_some() && self.own == self.gateway {
            return Err("the gateway's address cannot be a replica's".to_owned());
        }
        Ok(())
    }
}

fn check_value(what: &str, value: &Value) -> Result<(), SpecFault> {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(()),
        Value::String(text) => check_option(what, text),
        Value::Array(items) => {
            check_list(what, items.len())?;
            items.iter().try_for_each(|item| check_value(what, item))
        }
        Value::Object(fields) => {
            if fields.len() > MAX_LIST {
                return check_list(what, fields.len());
            }
            fields.iter().try_for_each(|(key, value)| {
                check_option(what, key)?;
                let known = key.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
                check_value(if known { key } else { what }, value)
            })
        }
    }
}

fn check_option(what: &str, text: &str) -> Result<(), SpecFault> {
    if text.len() > MAX_OPTION {
        return Err(SpecFault::TooLong {
            what: what.to_owned(),
            len: text.len(),
            max: MAX_OPTION,
        });
    }
    match text.contains('\0') {
        true => Err(SpecFault::BadText {
            what: what.to_owned(),
        }),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::check_spec;
    use crate::model::ContainerOptions;

    fn sealed(options: ContainerOptions) -> ServiceSpec {
        let mut spec = ServiceSpec {
            image: "a".to_owned(),
            ..ServiceSpec::default()
        };
        options.put_into(&mut spec);
        spec
    }

    // docs/operate/security.md: dropped protection
    #[test]
    fn options_keep_a_service_on_engines_and_nodes_that_know_them() {
        let good = sealed(ContainerOptions {
            read_only: true,
            ..ContainerOptions::default()
        });
        assert_eq!(check_spec(&good), Ok(()));
        let mut anywhere = good.clone();
        anywhere.placement.constraints.clear();
        let needed = ContainerOptions::constraint(1).to_string();
        let fault = SpecFault::OptionsNeedConstraint(needed);
        assert_eq!(check_spec(&anywhere), Err(fault));
        let mut process = good;
        process.runtime = RuntimeKind::Auto;
        assert_eq!(check_spec(&process), Err(SpecFault::OptionsNeedEngine));
    }

    #[test]
    fn the_addresses_of_a_network_belong_together() {
        let check = |json: Value| {
            let options = serde_json::json!({"network_options": {"back": json}});
            let options: ContainerOptions = serde_json::from_value(options).unwrap();
            check_spec(&sealed(options)).map_err(|fault| fault.to_string())
        };
        let subnet = "172.20.0.0/16";
        let good = [
            serde_json::json!({"internal": true}),
            serde_json::json!({"subnet": subnet, "gateway": "172.20.0.1"}),
            serde_json::json!({"subnet": subnet, "ipv4_address": "172.20.0.9"}),
            serde_json::json!({"ipv6": {}}),
            serde_json::json!({"ipv6": {"subnet": "fd00::/64"}, "ipv6_address": "fd00::9"}),
        ];
        for json in good {
            assert_eq!(check(json), Ok(()));
        }
        let bad = [
            (
                serde_json::json!({"ipv4_address": "172.20.0.9"}),
                "needs its subnet",
            ),
            (
                serde_json::json!({"subnet": subnet, "ipv4_address": "172.21.0.9"}),
                "172.21.0.9 is not in its subnet",
            ),
            (
                serde_json::json!({"subnet": "172.20.0.0/31"}),
                "is not one of IPv4",
            ),
            (
                serde_json::json!({"subnet": "fd00::/64"}),
                "is not one of IPv4",
            ),
            (
                serde_json::json!({"ipv6": {}, "ipv6_address": "fd00::9"}),
                "needs its subnet",
            ),
            (
                serde_json::json!({"ipv6": {"subnet": "fd00::/64", "gateway": "fd01::1"}}),
                "fd01::1 is not in its subnet",
            ),
        ];
        for (json, expected) in bad {
            let fault = check(json).unwrap_err();
            assert!(fault.contains(expected), "{fault}");
        }
    }

    #[test]
    fn options_are_bounded() {
        let long = sealed(ContainerOptions {
            security_opt: vec!["x".repeat(MAX_OPTION + 1)],
            ..ContainerOptions::default()
        });
        let fault = check_spec(&long).unwrap_err().to_string();
        assert!(fault.starts_with("security_opt is too long"), "{fault}");
        let many = sealed(ContainerOptions {
            cap_add: vec!["KILL".to_owned(); MAX_LIST + 1],
            ..ContainerOptions::default()
        });
        assert!(check_spec(&many).is_err());
        let nul = sealed(ContainerOptions {
            domainname: Some("a\0".to_owned()),
            ..ContainerOptions::default()
        });
        assert!(check_spec(&nul).is_err());
        let joined = sealed(ContainerOptions {
            ipc: Some("service:../x".to_owned()),
            ..ContainerOptions::default()
        });
        assert!(check_spec(&joined).is_err());
    }
}
