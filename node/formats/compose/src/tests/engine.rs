//! Keys that only a container engine understands.

use dunlin_state::desired::check_spec;
use dunlin_state::model::{
    ContainerOptions, NetworkMode, RuntimeKind, ServiceKey, ServiceSpec, Ulimit,
};
use serde_json::json;

use super::{bad, file, good, parse_with, service};

fn options(lines: &str) -> ContainerOptions {
    let spec = service(lines).spec;
    *spec.container.expect("options")
}

#[test]
fn they_reach_the_specification_as_they_are_written() {
    let read = options(
        "cap_add: [NET_ADMIN]\ncap_drop: [ALL]\nprivileged: true\ninit: true\ntmpfs: /run:size=1m\n\
         read_only: true\nshm_size: 64m\npids_limit: 5\nsysctls: [net.core.somaxconn=9]\n\
         ulimits: {nproc: 3, nofile: {soft: 1, hard: 2}}\ndevices: ['/dev/a', '/dev/b:/dev/c:r']\n\
         gpus: all\nextra_hosts: ['host.docker.internal:host-gateway', 'v6=::1']\nmemswap_limit: -1",
    );
    let expected = json!({
        "cap_add": ["NET_ADMIN"], "cap_drop": ["ALL"], "privileged": true, "init": true,
        "tmpfs": ["/run:size=1m"], "read_only": true, "shm_size": 64 << 20, "pids_limit": 5,
        "sysctls": {"net.core.somaxconn": "9"},
        "ulimits": {"nproc": 3, "nofile": {"soft": 1, "hard": 2}},
        "devices": [
            {"source": "/dev/a", "target": "/dev/a", "permissions": "rwm"},
            {"source": "/dev/b", "target": "/dev/c", "permissions": "r"},
        ],
        "gpus": [{"count": -1}], "memswap_limit": -1,
        "extra_hosts": ["host.docker.internal=host-gateway", "v6=::1"],
    });
    assert_eq!(serde_json::to_value(&read).unwrap(), expected);
    assert_eq!(read.ulimits["nproc"], Ulimit::Both(3));
}

#[test]
fn a_service_with_options_runs_in_containers_of_nodes_that_know_them() {
    let spec = service("read_only: true").spec;
    assert_eq!(check_spec(&spec), Ok(()));
    assert_eq!(spec.runtime, RuntimeKind::Docker);
    assert!(
        spec.placement
            .constraints
            .contains(&ContainerOptions::constraint(1))
    );
    let plain =
        service("tty: false\nread_only: false\nprivileged: false\nlogging:\n  driver: ''").spec;
    assert!(
        plain.container.is_none_or(|o| o.logging.is_some()),
        "nothing is said"
    );
}

#[test]
fn a_share_of_the_disks_is_read_and_shown() {
    let lines = "blkio_config: {weight: 300, device_read_bps: [{path: /dev/a, rate: 12mb}]}";
    let read = options(lines);
    let expected = json!({"weight": 300, "device_read_bps": {"/dev/a": 12 << 20}});
    assert_eq!(serde_json::to_value(&read.blkio_config).unwrap(), expected);
    let shown = crate::canonical(&good(&file(lines)));
    let rates = json!([{"Path": "/dev/a", "Rate": "12582912"}]);
    let services = shown["services"].as_object().unwrap();
    let of_first = &services.values().next().unwrap()["blkio_config"];
    assert_eq!(of_first["device_read_bps"], rates);
    let shown = bad(&file("blkio_config: {device_read_bps: [{path: /dev/a}]}"));
    assert!(shown.contains("needs 'path' and 'rate'"), "{shown}");
}

#[test]
fn lifecycle_hooks_are_read() {
    let read = options(
        "post_start: [{command: chown app /data, user: root}]\n\
         pre_stop: [{command: [./flush], environment: {FAST: '1'}, privileged: true}]",
    );
    let expected = json!({
        "post_start": [{"command": ["chown", "app", "/data"], "user": "root"}],
        "pre_stop": [{"command": ["./flush"], "environment": {"FAST": "1"}, "privileged": true}],
    });
    assert_eq!(serde_json::to_value(&read).unwrap(), expected);
    let shown = bad(&file("post_start: [{user: root}]"));
    assert!(shown.contains("this has no command"), "{shown}");
}

#[test]
fn without_a_test_a_health_check_changes_that_of_the_image() {
    let read = service("healthcheck: {interval: 5s, start_period: 1m}");
    assert_eq!(read.spec.health, None);
    let options = read.spec.container.unwrap();
    let expected = json!({"interval_ms": 5_000, "start_period_ms": 60_000});
    assert_eq!(
        serde_json::to_value(options.image_health).unwrap(),
        expected
    );
}

#[test]
fn an_empty_entry_point_clears_that_of_the_image() {
    assert!(options("entrypoint: []").no_entrypoint);
    assert!(options("entrypoint: ''").no_entrypoint);
    assert!(options("command: []").no_command);
    assert_eq!(service("entrypoint:\ncommand:").spec.container, None);
}

#[test]
fn others_are_joined_on_their_node() {
    let text = "services:\n  fetch: {image: a, network_mode: 'service:vpn_1'}\n  \
                ui: {image: a, network_mode: 'container:tunnel'}\n  \
                vpn_1: {image: a, container_name: tunnel}\n  host: {image: a, network_mode: host}\n";
    let project = good(text);
    let vpn: ServiceKey = "shop/vpn-1".parse().unwrap();
    for at in [0, 1] {
        let spec: &ServiceSpec = &project.services[at].spec;
        let options = spec.container.as_ref().unwrap();
        let mode = NetworkMode::Service("vpn-1".to_owned());
        assert_eq!(options.network_mode, Some(mode));
        assert_eq!(spec.placement.affinity, std::slice::from_ref(&vpn));
        assert_eq!(spec.depends_on[0].service, vpn);
        assert!(project.services[at].written.restarts_with.contains(&vpn));
    }
    let host = project.services[3].spec.container.as_ref().unwrap();
    assert_eq!(host.network_mode, Some(NetworkMode::Host));
    let shown = bad("services: {a: {image: a, network_mode: 'service:b'}}");
    assert!(shown.contains("no service 'b'"), "{shown}");
    let shown = bad("services: {a: {image: a, network_mode: 'container:b'}}");
    assert!(
        shown.contains("no service of the file has the container name 'b'"),
        "{shown}"
    );
}

#[test]
fn services_of_one_network_stack_share_the_constraints_that_the_file_gives() {
    let text = "services:\n  fetch: {image: a, network_mode: 'service:vpn', \
                deploy: {placement: {constraints: [node.labels.disk == big]}}}\n  \
                ui: {image: a, network_mode: 'service:vpn'}\n  vpn: {image: a}\n  web: {image: a}\n";
    let project = good(text);
    let constraints = |at: usize| &project.services[at].spec.placement.constraints;
    let disk = "node.labels.disk == big".parse().unwrap();
    assert!(constraints(1).contains(&disk));
    assert_eq!(*constraints(2), [disk]);
    assert_eq!(*constraints(3), []);
}

#[test]
fn a_profile_of_system_calls_is_read_from_its_file() {
    let files = [("/srv/shop/calls.json", "{\n \"defaultAction\": \"X\" }\n")];
    let text = file(
        "security_opt: ['no-new-privileges:true', 'seccomp:calls.json', 'seccomp=unconfined']",
    );
    let project = parse_with(&text, &[], &files).unwrap();
    let options = project.services[0].spec.container.as_ref().unwrap();
    let expected = [
        "no-new-privileges:true",
        "seccomp={\"defaultAction\":\"X\"}",
        "seccomp=unconfined",
    ];
    assert_eq!(options.security_opt, expected);
    assert!(bad(&file("security_opt: ['seccomp:gone.json']")).contains("cannot read the profile"));
}

// docs/operate/security.md: dropped protection
#[test]
fn a_process_is_not_run_without_the_protection_of_a_container() {
    let process = |lines: &str| {
        file(&format!(
            "command: a\nx-dunlin: {{runtime: process}}\n{lines}"
        ))
    };
    for line in [
        "read_only: true",
        "cap_drop: [ALL]",
        "security_opt: [a]",
        "network_mode: none",
    ] {
        let shown = bad(&process(line));
        assert!(
            shown.contains("a process of the host cannot be given"),
            "{shown}"
        );
    }
    let project = good(&process("tty: true\nstdin_open: false"));
    let warnings: Vec<&str> = project.warnings.iter().map(|w| w.path.as_str()).collect();
    assert_eq!(warnings, ["services.web.image", "services.web.tty"]);
    assert_eq!(project.services[0].spec.container, None);
}

#[test]
fn what_makes_no_sense_is_a_fault_with_its_place() {
    for (line, expected) in [
        ("extra_hosts: [a]", "'a' has no address"),
        (
            "extra_hosts: ['a=b']",
            "neither an address nor 'host-gateway'",
        ),
        ("network_mode: brigde", "unknown network mode"),
        ("pull_policy: allways", "unknown pull policy"),
        ("ulimits: {nofile: {soft: 1}}", "needs 'soft' and 'hard'"),
        ("gpus: [{count: many}]", "not a number of devices"),
        ("shm_size: big", "not a size"),
    ] {
        let shown = bad(&file(line));
        assert!(
            shown.contains(expected) && shown.contains("compose.yaml:4:"),
            "{shown}"
        );
    }
}
