//! Networks of services.

use super::{bad, good};

fn joined(service: &str, top: &str) -> Vec<String> {
    let text = format!("services:\n  web:\n    image: a\n    networks: {service}\n{top}\n");
    let networks = &good(&text).services[0].spec.networks;
    networks.iter().map(ToString::to_string).collect()
}

#[test]
fn a_service_is_in_the_networks_that_it_names() {
    let top = "networks: {back: {}, front: , shared: {external: true}, old: {name: new.er}}";
    let table: [(&str, &[&str]); 6] = [
        ("[back, front]", &["back", "front"]),
        ("{back: {}, front: }", &["back", "front"]),
        ("[shared]", &["*/shared"]),
        ("[old]", &["new.er"]),
        ("[default]", &["default"]),
        ("[]", &[]),
    ];
    for (service, expected) in table {
        assert_eq!(joined(service, top), expected, "{service}");
    }
    let renamed = "networks: {default: {external: true, name: all}}";
    assert_eq!(joined("[default]", renamed), ["*/all"]);
}

#[test]
fn what_has_no_effect_on_a_network_is_named() {
    let text = "services:\n  web:\n    image: a\n    networks: {back: {ipv6_address: '::7'}}\n\
                networks:\n  back: {driver: overlay, attachable: true}\n  other: {driver: macvlan}\n  \
                wide: {ipam: {config: [{subnet: 172.20.0.0/16}, {subnet: 'fd00::/64'}]}}\n  \
                named: {driver_opts: {com.docker.network.bridge.name: br-shop}}\n";
    let warnings = good(text).warnings;
    let paths: Vec<&str> = warnings.iter().map(|w| w.path.as_str()).collect();
    let expected = [
        "services.web.networks.back",
        "networks.other.driver",
        "networks.named.driver_opts.com.docker.network.bridge.name",
    ];
    assert_eq!(paths, expected);
}

#[test]
fn containers_get_addresses_of_ipv6_where_the_file_says_so() {
    let options = |enabled: &str| {
        let text = format!(
            "services:\n  web: {{image: a, networks: {{back: {{ipv6_address: 'fd00::7'}}}}}}\n\
             networks:\n  back:\n    enable_ipv6: {enabled}\n    \
             ipam: {{config: [{{subnet: 172.20.0.0/16}}, {{subnet: 'fd00::/64', gateway: 'fd00::1'}}]}}\n"
        );
        let project = good(&text);
        let model = crate::canonical(&project)["networks"]["back"].clone();
        let options = project.services[0].spec.container.clone().unwrap();
        (options.network_options["back"].clone(), model)
    };
    let (back, model) = options("true");
    let v6 = back.ipv6.unwrap();
    assert_eq!(v6.subnet.unwrap().to_string(), "fd00::/64");
    assert_eq!(v6.gateway.unwrap().to_string(), "fd00::1");
    assert_eq!(back.ipv6_address.unwrap().to_string(), "fd00::7");
    assert_eq!(model["enable_ipv6"], true);
    assert_eq!(model["ipam"]["config"][1]["subnet"], "fd00::/64");
    let (back, _) = options("false");
    assert_eq!((back.ipv6, back.ipv6_address), (None, None));
    assert!(back.subnet.is_some());
}

const FIXED: &str = "
services:
  web: {image: a, depends_on: [dns], networks: [back]}
  dns: {image: a, networks: {back: {ipv4_address: 172.20.0.53}}}
  other: {image: a}
networks:
  back:
    internal: true
    driver_opts: {com.docker.network.driver.mtu: 1400}
    ipam: {config: [{subnet: 172.20.0.0/24, gateway: 172.20.0.1}]}
";

#[test]
fn addresses_and_network_rules_reach_the_hosts() {
    let project = good(FIXED);
    let of = |at: usize| {
        let options = project.services[at].spec.container.as_ref();
        options.map(|options| serde_json::to_value(&options.network_options).unwrap())
    };
    let shared = serde_json::json!({"back": {
        "internal": true, "subnet": "172.20.0.0/24", "fixed": true, "gateway": "172.20.0.1", "mtu": 1400,
    }});
    assert_eq!(of(0), Some(shared.clone()));
    let mut own = shared;
    own["back"]["ipv4_address"] = "172.20.0.53".into();
    assert_eq!(of(1), Some(own));
    assert_eq!(of(2), None);
}

#[test]
fn services_stay_where_a_fixed_address_is() {
    let project = good(FIXED);
    let near = |at: usize| {
        let affinity = project.services[at].spec.placement.affinity.iter();
        affinity.map(ToString::to_string).collect::<Vec<_>>()
    };
    // The service that depends on none of the others is placed first.
    assert_eq!(near(0), ["shop/dns"]);
    assert!(near(1).is_empty() && near(2).is_empty());
    let two = FIXED.replace("dns: {image: a,", "dns: {image: a, scale: 2,");
    assert!(bad(&two).contains("has one replica"));
}

#[test]
fn a_default_network_can_be_internal() {
    let text = "services: {web: {image: a}}\nnetworks: {default: {internal: true}}\n";
    let spec = &good(text).services[0].spec;
    let options = &spec.container.as_ref().unwrap().network_options;
    assert!(options["default"].internal);
}

#[test]
fn networks_that_cannot_be_are_faults() {
    let head = "services:\n  web:\n    image: a\n    networks: ";
    for (rest, expected) in [
        (
            "[bak]\nnetworks: {back: {}}",
            "the network 'bak' is not declared",
        ),
        ("[back]", "the network 'back' is not declared"),
        (
            "[a]\nnetworks: {a: {name: a/b}}",
            "'a/b' is not a network name",
        ),
        ("[a]\nnetworks: {a: {colour: red}}", "colour"),
        (
            "{a: {ipv4_address: 10.0.0.7}}\nnetworks: {a: }",
            "needs the subnet that it is in",
        ),
        (
            "{a: {ipv4_address: 10.0.0.7}}\nnetworks: {a: {ipam: {config: [{subnet: 10.1.0.0/16}]}}}",
            "10.0.0.7 is not in the network's subnet",
        ),
        (
            "[a]\nnetworks: {a: {ipam: {config: [{subnet: 10.1.0.0/33}]}}}",
            "is not a network",
        ),
    ] {
        let faults = bad(&format!("{head}{rest}\n"));
        assert!(faults.contains(expected), "{rest}: {faults}");
    }
}
