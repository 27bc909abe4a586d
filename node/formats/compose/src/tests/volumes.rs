//! `volumes`: named volumes, anonymous volumes and bind mounts.

use dunlin_state::model::{VolumeMount, VolumeScope};

use super::{bad, good};

fn mount(source: &str, target: &str, read_only: bool) -> VolumeMount {
    VolumeMount {
        source: source.to_owned(),
        target: target.to_owned(),
        read_only,
        ..VolumeMount::default()
    }
}

#[test]
fn volumes() {
    let text = "
name: shop
volumes:
  data:
  named: {name: warehouse}
  outside: {external: true}
services:
  web:
    image: a
    volumes:
      - data:/a
      - named:/b:ro
      - /etc/x:/c
      - ./conf/../y:/d:ro,z
      - ~/z:/e
      - {type: volume, source: outside, target: /f, read_only: true}
      - {type: bind, source: /g, target: /g}
";
    let project = good(text);
    let expected = [
        mount("shop_data", "/a", false),
        mount("warehouse", "/b", true),
        mount("/etc/x", "/c", false),
        mount("/srv/shop/y", "/d", true),
        mount("/home/ann/z", "/e", false),
        mount("outside", "/f", true),
        mount("/g", "/g", false),
    ];
    assert_eq!(project.services[0].spec.volumes, expected);
    assert_eq!(project.warnings, []);
}

/// Mounts that users copy from the documentation of host monitoring tools.
#[test]
fn options_of_docker_do_no_harm() {
    let project = good(
        "services: {a: {image: a, volumes: ['/:/host:ro,rslave', '/b:/b:cached', '/c:/c:x']}}",
    );
    let volumes = &project.services[0].spec.volumes;
    let expected = [
        mount("/", "/host", true),
        mount("/b", "/b", false),
        mount("/c", "/c", false),
    ];
    assert_eq!(volumes[..], expected);
    let texts: Vec<&str> = project.warnings.iter().map(|w| w.text.as_str()).collect();
    assert_eq!(texts.len(), 1, "{texts:?}");
    assert!(texts[0].contains("'x' is unknown"), "{texts:?}");
}

#[test]
fn a_later_mount_takes_the_place_of_an_earlier_one() {
    let project = good("services: {a: {image: a, volumes: ['/a:/x', '/b:/y', '/c:/x']}}");
    let expected = [mount("/b", "/y", false), mount("/c", "/x", false)];
    assert_eq!(project.services[0].spec.volumes[..], expected);
}

#[test]
fn a_name_for_each_task_means_a_volume_for_each_replica() {
    let text = "
volumes:
  data: {name: '{{.Service.Name}}-{{.Task.Slot}}-pg'}
  all: {name: 'logs-{{.Node.Hostname}}'}
services:
  a: {image: a, volumes: ['data:/a', 'all:/b']}
";
    let volumes = good(text).services[0].spec.volumes.clone();
    let of = |at: usize| (volumes[at].source.as_str(), volumes[at].scope);
    assert_eq!(of(0), ("pg", VolumeScope::Replica));
    assert_eq!(of(1), ("logs", VolumeScope::Node));
}

#[test]
fn a_volume_needs_no_name() {
    let text = "
services:
  a:
    image: a
    volumes: [/data, {type: volume, target: /more, read_only: true}]
";
    let volumes = good(text).services[0].spec.volumes.clone();
    let more = VolumeMount {
        read_only: true,
        ..VolumeMount::anonymous("/more")
    };
    assert_eq!(volumes, [VolumeMount::anonymous("/data"), more]);
}

#[test]
fn a_relative_device_is_a_folder_of_the_project() {
    let text = "
volumes:
  data: {name: kept, driver: local, driver_opts: {type: none, o: bind, device: ./data}}
services:
  a: {image: a, volumes: ['data:/a', './data:/b']}
";
    let project = good(text);
    let [named, plain] = &project.services[0].spec.volumes[..] else {
        panic!("{project:?}")
    };
    assert_eq!(*named, mount(&plain.source, "/a", false));
    assert_eq!(
        project.bound_volumes[&plain.source].options["device"],
        plain.source
    );
}

#[test]
fn a_volume_can_be_a_path_and_a_path_be_everywhere() {
    let text = "
volumes:
  pg: {driver_opts: {type: none, o: bind, device: /srv/pg/}}
  nas: {driver_opts: {type: nfs, o: 'addr=10.0.0.9', device: ':/media'}}
services:
  a:
    image: a
    volumes:
      - pg:/a
      - nas:/b
      - {type: bind, source: /mnt/nas, target: /c, x-dunlin: {shared: true}}
";
    let project = good(text);
    let anywhere = |source: &str, target: &str| VolumeMount {
        allow_empty: true,
        ..mount(source, target, false)
    };
    let spec = &project.services[0].spec;
    assert_eq!(spec.volumes[0], mount("/srv/pg", "/a", false));
    assert_eq!(spec.volumes[1], anywhere("shop_nas", "/b"));
    assert_eq!(spec.volumes[2], anywhere("/mnt/nas", "/c"));
    assert_eq!(project.warnings, []);
    // The engine creates the network share volume with the options as written.
    let drivers = &spec.container.as_ref().unwrap().volume_drivers;
    let options = &drivers["shop_nas"].options;
    assert_eq!(drivers.len(), 1);
    assert_eq!(
        (options["type"].as_str(), options["device"].as_str()),
        ("nfs", ":/media")
    );
}

#[test]
fn options_of_mounts_are_read_from_both_forms() {
    let text = "
services:
  a:
    image: a
    volumes:
      - /srv:/short:ro,rslave
      - {type: volume, source: data, target: /part, volume: {subpath: a/b, nocopy: true}}
      - {type: bind, source: /srv, target: /there, bind: {create_host_path: false}}
      - {type: bind, source: /srv, target: /plain, bind: {create_host_path: true}}
volumes: {data: }
";
    let project = good(text);
    let options = project.services[0].spec.container.as_ref().unwrap();
    let expected = serde_json::json!({
        "/short": {"propagation": "rslave"},
        "/part": {"nocopy": true, "subpath": "a/b"},
        "/there": {"must_exist": true},
    });
    assert_eq!(serde_json::to_value(&options.mounts).unwrap(), expected);
    let out = text.replace("a/b", "../b");
    assert!(bad(&out).contains("'../b' leads out of the volume"));
    let unknown = text.replace("nocopy", "no_copy");
    assert!(bad(&unknown).contains("no_copy"));
}

/// A name may come from a variable that is not set.
#[test]
fn an_empty_name_is_none() {
    let text = "
name: shop
services:
  web: {image: a, volumes: ['data:/d'], networks: [back], secrets: [key]}
volumes: {data: {name: '${NOWHERE}'}}
networks: {back: {name: ''}}
secrets: {key: {name: '', environment: HOME}}
";
    let project = good(text);
    let spec = &project.services[0].spec;
    assert_eq!(spec.volumes[0].source, "shop_data");
    let networks: Vec<&str> = spec.networks.iter().map(|network| network.name()).collect();
    assert_eq!((networks, &*spec.secrets[0].source), (vec!["back"], "key"));
}

#[test]
fn a_volume_says_when_it_is_backed_up() {
    let text = "
name: shop
volumes:
  data:
    x-dunlin:
      backup:
        schedule: {cron: '0 3 * * *', timezone: Europe/Berlin}
        to: offsite
        keep: {last: 3, daily: 7, weekly: 4, monthly: 6}
        before: pg_dump -f /data/dump
        after: [rm, /data/dump]
  cache:
services:
  db: {image: a, volumes: ['data:/data', 'cache:/cache']}
  web: {image: a, volumes: ['cache:/cache']}
";
    let project = good(text);
    let policies = |at: usize| &project.services[at].spec.policy.backups;
    assert!(policies(1).is_empty());
    let policy = &policies(0)["shop_data"];
    assert_eq!(policies(0).len(), 1);
    assert_eq!(policy.schedule.timezone, "Europe/Berlin");
    assert_eq!(policy.to.as_deref(), Some("offsite"));
    assert_eq!((policy.keep.weekly, policy.keep.yearly), (Some(4), None));
    assert_eq!(policy.before, ["pg_dump", "-f", "/data/dump"]);
    assert_eq!(policy.after.len(), 2);
    for (backup, fault) in [
        ("{to: offsite}", "no schedule"),
        (
            "{schedule: '0 3 * * *', service: b}",
            "writes to this volume",
        ),
        (
            "{schedule: '0 3 * * *', verify: {schedule: often}}",
            "not a cron pattern",
        ),
        ("{schedule: nightly}", "not a cron pattern"),
        ("{schedule: '0 3 * * *', keep: {last: -1}}", "whole number"),
    ] {
        let text = format!(
            "volumes: {{d: {{x-dunlin: {{backup: {backup}}}}}}}\nservices: {{a: {{image: a, volumes: ['d:/d']}}}}"
        );
        let faults = format!("{:?}", bad(&text));
        assert!(faults.contains(fault), "{backup}: {faults}");
    }
}

#[test]
fn standby_copies_have_a_rate_limit() {
    let file = |keys: &str| {
        format!(
            "volumes: {{data: {{x-dunlin: {{standby: {{{keys}}}}}}}}}\nservices: {{db: {{image: a, volumes: ['data:/a']}}}}"
        )
    };
    let standby = |keys| {
        let project = good(&file(keys));
        *project.services[0]
            .spec
            .policy
            .standby
            .values()
            .next()
            .unwrap()
    };
    assert_eq!(standby("limit: 5mb").rate(), 5 << 20);
    let usual = standby("copies: 1");
    assert_eq!(usual.rate(), 32 << 20);
    let stored = serde_json::to_string(&usual).unwrap();
    assert!(!stored.contains("limit"), "{stored}");
    assert!(bad(&file("limit: 0")).contains("too little"));
}

#[test]
fn only_an_interval_that_is_not_written_stretches() {
    let file = |keys: &str, pause: &str| {
        format!(
            "x-dunlin: {{standby: {{{keys}}}}}\nvolumes: {{data: {{}}}}\nservices: {{db: {{image: a, volumes: ['data:/a'], x-dunlin: {{max_pause: {pause}}}}}}}"
        )
    };
    let policy = |keys| good(&file(keys, "1m")).services[0].spec.policy.clone();
    let standby = |keys| policy(keys).standby.into_values().next().unwrap();
    let intervals =
        ["copies: 1", "every: 30s", "every: 10s"].map(|keys| standby(keys).interval(5_000));
    assert_eq!(intervals, [100_000, 30_000, 10_000]);
    let stored = serde_json::to_string(&standby("every: 10s")).unwrap();
    assert_eq!(stored, r#"{"copies":1,"every_ms":10000,"failover":"ask"}"#);
    assert!(standby("track_blocks: true").track_blocks);
    assert_eq!(policy("copies: 1").max_pause_ms, Some(60_000));
    assert!(bad(&file("copies: 1", "1h")).contains("use 1s to 10m"));
}

#[test]
fn the_volume_of_a_driver_has_no_copies_and_no_process() {
    let file = |keys: &str, runs: &str| {
        format!(
            "volumes: {{nas: {{driver: rclone, x-dunlin: {{{keys}}}}}}}\nservices: {{a: {{{runs}, volumes: ['nas:/a']}}}}"
        )
    };
    assert_eq!(good(&file("scope: node", "image: a")).warnings, []);
    for keys in ["backup: {schedule: '0 3 * * *'}", "standby: {copies: 1}"] {
        let said = bad(&file(keys, "image: a"));
        assert!(said.contains("no backup or standby copy"), "{said}");
    }
    let said = bad(&file(
        "scope: node",
        "command: [a], x-dunlin: {runtime: process}",
    ));
    assert!(said.contains("would write to its node's disk"), "{said}");
}
