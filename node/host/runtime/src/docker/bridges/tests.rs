use dunlin_state::model::NodeId;

use super::*;

fn owner() -> Owner {
    Owner::new("c", NodeId::from_bytes([1; 32]))
}

fn attached(names: &[&str]) -> Option<(String, Vec<String>)> {
    let wanted = names.iter();
    let wanted = wanted.map(|name| ((*name).to_owned(), NetworkOptions::default()));
    AttachedBridges::of(&owner(), &wanted.collect(), &[], false)
        .map(|attached| (attached.first, attached.others))
}

#[test]
fn each_network_has_a_bridge_but_the_one_that_most_are_in() {
    assert_eq!(attached(&["default/default"]), None);
    let back = "dunlin-aeaqca-shop.back".to_owned();
    assert_eq!(attached(&["shop/back"]), Some((back.clone(), vec![])));
    let both = attached(&["default/default", "shop/back"]);
    assert_eq!(both, Some(("bridge".to_owned(), vec![back])));
    let default = attached(&["shop/default"]).map(|(first, _)| first);
    assert_eq!(default.as_deref(), Some("dunlin-aeaqca-shop.default"));
    // No namespace has an underscore in its name.
    let shared = attached(&["*/all"]).map(|(first, _)| first);
    assert_eq!(shared.as_deref(), Some("dunlin-aeaqca-_.all"));
}

#[test]
fn a_container_leaves_the_host_through_a_network_that_leads_outside() {
    let inner = NetworkOptions {
        internal: true,
        ..NetworkOptions::default()
    };
    // The engine routes through the first network by name, so the internal network must sort last.
    let wanted = Wanted::from([
        ("shop/a".to_owned(), inner),
        ("shop/b".to_owned(), NetworkOptions::default()),
    ]);
    let attached = AttachedBridges::of(&owner(), &wanted, &[], false).unwrap();
    assert_eq!(attached.first, "dunlin-aeaqca-shop.b");
    assert!(attached.others[0].starts_with("internal-dunlin-aeaqca"));
    assert!(device(&attached.others[0]).len() < 16);
}

#[test]
fn an_address_of_its_own_reaches_the_engine() {
    let fixed = NetworkOptions {
        subnet: "172.20.0.0/16".parse().ok(),
        ipv4_address: Some([172, 20, 0, 9].into()),
        ..NetworkOptions::default()
    };
    let wanted = Wanted::from([("shop/a".to_owned(), fixed.clone())]);
    let attached = AttachedBridges::of(&owner(), &wanted, &[], false).unwrap();
    let mut body = ContainerCreateBody::default();
    attached.apply(&mut body);
    let ends = body.networking_config.unwrap().endpoints_config.unwrap();
    let end = ends[&attached.first].ipam_config.clone().unwrap();
    assert_eq!(end.ipv4_address.as_deref(), Some("172.20.0.9"));
    // All services of the network share its bridge.
    let others = Wanted::from([("shop/a".to_owned(), fixed.shared())]);
    assert_eq!(
        AttachedBridges::of(&owner(), &others, &[], false)
            .unwrap()
            .first,
        attached.first
    );
}

/// Needs permission to change routes, and tests nothing without it.
#[tokio::test]
async fn a_seal_that_others_have_removed_is_put_back() {
    let device = "dltest00001";
    if rules::seal(device, false).await.is_err() {
        return eprintln!("skipped: needs the right to add routing rules");
    }
    rules::unseal(device).await;
    assert_eq!(rules::tests::seals(device).await, 0);
    let networks = serde_json::json!([{"Options": {DEVICE: device}}, {"Options": {}}]);
    let networks: Vec<bollard::models::Network> = serde_json::from_value(networks).unwrap();
    seal_again(&networks).await;
    assert_eq!(rules::tests::seals(device).await, 1);
    rules::unseal(device).await;
}
