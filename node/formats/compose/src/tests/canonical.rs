//! The canonical model, as `docker compose config --format json` prints it.

use serde_json::{Value, json};

use super::super::{InOrder, canonical};
use super::good;

fn model(text: &str) -> Value {
    canonical(&good(text))
}

#[test]
fn networks_and_volumes_are_printed_as_they_are_declared() {
    let text = "
name: shop
services:
  web:
    image: a
    volumes: [media:/m]
    networks: {back: {ipv4_address: 172.20.0.9}}
    healthcheck: {interval: 5s}
volumes: {media: {driver_opts: {type: nfs, device: ':/m'}}}
networks: {back: {internal: true, ipam: {config: [{subnet: 172.20.0.0/24}]}}}
";
    let model = model(text);
    let back = json!({
        "name": "shop_back", "internal": true, "ipam": {"config": [{"subnet": "172.20.0.0/24"}]},
    });
    assert_eq!(model["networks"]["back"], back);
    let web = &model["services"]["web"];
    assert_eq!(
        web["networks"]["back"],
        json!({"ipv4_address": "172.20.0.9"})
    );
    assert_eq!(web["healthcheck"], json!({"interval": "5s"}));
    let media = json!({"name": "shop_media", "driver_opts": {"type": "nfs", "device": ":/m"}});
    assert_eq!(model["volumes"]["shop_media"], media);
}

#[test]
fn a_service_is_printed_in_the_words_of_compose() {
    let text = "
name: shop
services:
  web_app:
    image: a
    environment: {COST: '5$$'}
    ports: ['8080:80', '127.0.0.1:53:53/udp', '127.0.0.2:53:53/udp', '90']
    volumes: ['data:/data:ro', '/srv/x:/x']
    depends_on: {db: {condition: service_healthy}}
    healthcheck: {test: curl -f x, interval: 1m30s}
    cap_add: [NET_ADMIN]
    restart: unless-stopped
  db: {image: b, container_name: store, network_mode: host}
volumes: {data: }
";
    let model = model(text);
    let web = &model["services"]["web_app"];
    assert_eq!(web["environment"]["COST"], "5$$", "it can be read again");
    let port = |host_ip: &str| json!({"mode": "ingress", "host_ip": host_ip, "target": 53, "published": "53", "protocol": "udp"});
    let ports = web["ports"].as_array().unwrap();
    assert_eq!(ports[1..], [port("127.0.0.1"), port("127.0.0.2")]);
    assert_eq!(web["expose"], json!(["90"]));
    assert_eq!(web["volumes"][0]["source"], "shop_data");
    let needs = json!({"db": {"condition": "service_healthy", "required": true}});
    assert_eq!(web["depends_on"], needs);
    assert_eq!(
        web["healthcheck"]["test"],
        json!(["CMD-SHELL", "curl -f x"])
    );
    assert_eq!(web["healthcheck"]["interval"], "1m30s");
    assert_eq!(
        (&web["cap_add"], &web["restart"]),
        (&json!(["NET_ADMIN"]), &json!("unless-stopped"))
    );
    assert_eq!(web["networks"], json!({"default": null}));
    let db = &model["services"]["db"];
    assert_eq!(
        (&db["container_name"], &db["network_mode"]),
        (&json!("store"), &json!("host"))
    );
    assert_eq!(db["networks"], Value::Null);
    assert_eq!(model["volumes"]["shop_data"]["name"], "shop_data");
}

/// Keys that need no effect always hold, and a user who compares the output of both tools should find them.
#[test]
fn what_needs_no_effect_is_printed_as_the_file_says_it() {
    let text = "
name: shop
services:
  web:
    image: a
    attach: false
    dns_search: ''
    pull_policy: daily
    networks: {back: {priority: 100}}
    volumes: ['data:/data:Z']
    volumes_from: ['db:ro']
    develop: {watch: [{path: ./src, action: sync, target: /src}]}
    deploy: {endpoint_mode: dnsrr, update_config: {order: stop-first}}
  db: {image: b, network_mode: bridge, volumes: ['/srv/db:/db']}
volumes: {data: {labels: [keep=1]}}
networks:
  back:
    attachable: true
    labels: {tier: 1}
    ipam: {driver: default, config: [{subnet: 172.20.0.0/24, gateway: 172.20.0.1}]}
";
    let model = model(text);
    let web = &model["services"]["web"];
    assert_eq!(web["attach"], false);
    assert_eq!(web["dns_search"], json!([""]));
    assert_eq!(web["pull_policy"], "daily");
    assert_eq!(web["networks"]["back"], json!({"priority": 100}));
    let data = json!([{
        "type": "volume", "source": "shop_data", "target": "/data", "bind": {"selinux": "Z"},
    }]);
    assert_eq!(web["volumes"], data, "and none of the other service");
    assert_eq!(web["volumes_from"], json!(["db:ro"]));
    assert_eq!(web["develop"]["watch"][0]["path"], "/srv/shop/src");
    assert_eq!(web["deploy"]["endpoint_mode"], "dnsrr");
    assert_eq!(web["deploy"]["update_config"]["order"], "stop-first");
    assert_eq!(model["services"]["db"]["network_mode"], "bridge");
    let labels = json!({"keep": "1"});
    assert_eq!(model["volumes"]["shop_data"]["labels"], labels);
    let back = &model["networks"]["back"];
    assert_eq!(
        (&back["attachable"], &back["labels"]),
        (&json!(true), &json!({"tier": "1"}))
    );
    let ipam = serde_json::to_string(&InOrder(&back["ipam"])).unwrap();
    let official =
        r#"{"driver":"default","config":[{"subnet":"172.20.0.0/24","gateway":"172.20.0.1"}]}"#;
    assert_eq!(ipam, official);
}

#[test]
fn a_build_is_printed_in_full() {
    let text = "
services:
  web:
    image: ''
    build:
      context: web
      args: [HOME, NOWHERE]
      tags: ['a:1', 'a:2']
      platforms: [linux/arm64]
      secrets: [token]
      ulimits: {nofile: 9}
secrets: {token: {environment: HOME}}
";
    let model = model(text);
    let build = json!({
        "context": "/srv/shop/web", "dockerfile": "Dockerfile", "tags": ["a:1", "a:2"],
        "args": {"HOME": "/home/ann", "NOWHERE": null}, "platforms": ["linux/arm64"],
        "secrets": [{"source": "token"}], "ulimits": {"nofile": 9},
    });
    assert_eq!(model["services"]["web"]["build"], build);
}

#[test]
fn files_and_absent_services_are_named_as_the_file_does() {
    let text = "
name: shop
services:
  web:
    image: a
    secrets: [key, {source: key, target: other}]
    depends_on: {mail: {condition: service_healthy, required: false}}
  mail: {image: b, profiles: [mail]}
secrets: {key: {environment: HOME}}
";
    let model = model(text);
    let web = &model["services"]["web"];
    let target = |index: usize| web["secrets"][index]["target"].as_str().unwrap();
    assert_eq!((target(0), target(1)), ("/run/secrets/key", "other"));
    assert_eq!(web["depends_on"]["mail"]["required"], false);
}

/// The cluster sees a bind mount, but the file's author declared a volume.
#[test]
fn a_volume_of_a_path_is_printed_as_it_is_declared() {
    let text = "
name: shop
services: {web: {image: a, volumes: ['data:/data']}}
volumes: {data: {driver_opts: {type: none, o: bind, device: /srv/data}}}
";
    let project = good(text);
    assert_eq!(project.services[0].spec.volumes[0].source, "/srv/data");
    let model = canonical(&project);
    let mount = json!([{"type": "volume", "source": "shop_data", "target": "/data"}]);
    assert_eq!(model["services"]["web"]["volumes"], mount);
    let options = json!({"type": "none", "o": "bind", "device": "/srv/data"});
    assert_eq!(model["volumes"]["shop_data"]["driver_opts"], options);
}
