//! Docker's API on nodes without an engine. `tests/labs/docker/` has the tests with containers.

use std::path::PathBuf;
use std::process::{Child, Stdio};

use serde_json::{Value, json};

use crate::daemon::{Daemon, address, base, program, said, until};

struct Socket(PathBuf, Option<Child>);

impl Drop for Socket {
    fn drop(&mut self) {
        if let Some(child) = &mut self.1 {
            let _ended = child.kill().and_then(|()| child.wait());
        }
    }
}

impl Socket {
    fn of(node: &Daemon) -> Self {
        let api = PathBuf::from(node.host().trim_start_matches("unix://"));
        Self(api.with_file_name("docker.sock"), None)
    }

    fn with_role(node: &Daemon, name: &str, role: &str) -> Self {
        let token = node
            .ask(&["token", "create", name, "--role", role])
            .expect(0, &[])
            .text;
        let (path, host) = (
            node.directory.join(name),
            format!("tcp://{}:7443", node.address),
        );
        let mut serve = base(&["--host", &host, "docker", "serve"]);
        serve
            .arg(&path)
            .env("DUNLIN_TOKEN", token.trim())
            .stdout(Stdio::null());
        let socket = Self(path, Some(serve.spawn().expect("it runs")));
        until("the socket", || {
            socket.ask("GET /_ping", &Value::Null).0 == 200
        });
        socket
    }

    fn ask(&self, request: &str, body: &Value) -> (u16, Value) {
        let (method, path) = request.split_once(' ').expect("two words");
        let mut curl = program("curl");
        curl.args(["-s", "--noproxy", "*", "-w", " %{http_code}", "-X", method]);
        curl.arg("--unix-socket")
            .arg(&self.0)
            .arg(format!("http://docker/v1.41{path}"));
        if !body.is_null() {
            curl.args(["-d", &body.to_string()]);
        }
        let text = said(curl).text;
        let (body, status) = text.rsplit_once(' ').expect("a status");
        (
            status.trim().parse().expect("a status"),
            serde_json::from_str(body).unwrap_or_default(),
        )
    }

    #[track_caller]
    fn expect(&self, status: u16, request: &str, body: &Value) -> Value {
        let answer = self.ask(request, body);
        assert_eq!(answer.0, status, "{request} {body}: {}", answer.1);
        answer.1
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.expect(200, &format!("GET {path}"), &Value::Null)
    }

    /// The request that updates a service as it is now, and its specification.
    fn edit(&self, name: &str) -> (String, Value) {
        let shown = self.get(&format!("/services/{name}"));
        let version = &shown["Version"]["Index"];
        (
            format!("POST /services/{name}/update?version={version}"),
            shown["Spec"].clone(),
        )
    }
}

const CREATE: &str = "POST /services/create";

/// With a digest, no registry is asked.
fn image() -> String {
    format!("x@sha256:{}", "0".repeat(64))
}

fn service(stack: &str) -> Value {
    json!({
        "Name": format!("{stack}_web"),
        "Labels": {"com.docker.stack.namespace": stack},
        "TaskTemplate": {"ContainerSpec": {"Image": image(), "Env": ["KEY=marker"]}},
    })
}

fn with(mut spec: Value, path: &str, value: Value) -> Value {
    *path
        .split('.')
        .fold(&mut spec, |part, name| &mut part[name]) = value;
    spec
}

// docs/operate/security.md: Docker's socket gives root
#[test]
fn roles_hold_in_dockers_api() {
    let (home, at) = (tempfile::tempdir().expect("a directory"), address());
    let flags = ["--api-listen", &format!("{at}:7443")];
    let a = Daemon::start_in(home.path().join("d"), Some(home), "a", &at, &flags);
    let b = Daemon::start("b", &["--join", &a.ticket_for("node")]);
    let (admin, worker) = (Socket::of(&a), Socket::of(&b));
    let viewer = Socket::with_role(&a, "eye", "viewer");
    let shop = Socket::with_role(&a, "ci", "operator:shop");
    admin.expect(201, CREATE, &service("bank"));
    let (update, spec) = admin.edit("bank_web");
    admin.expect(
        200,
        &update,
        &with(
            spec,
            "TaskTemplate.ContainerSpec.Env",
            json!(["KEY=marker-2"]),
        ),
    );
    until("the service on b", || worker.get("/services") != json!([]));

    for path in ["/services", "/services/bank_web", "/tasks"] {
        assert!(admin.get(path).to_string().contains("marker"), "{path}");
        assert!(!viewer.get(path).to_string().contains("marker"), "{path}");
        assert!(
            !shop
                .ask(&format!("GET {path}"), &Value::Null)
                .1
                .to_string()
                .contains("Image"),
            "{path}"
        );
    }
    let version = &admin.get("/nodes/a")["Version"]["Index"];
    let drain = format!("POST /nodes/a/update?version={version}");
    let of_bank = |field: &str, value: &str| json!({"Name": "x", "Labels": service("bank")["Labels"], field: value});
    let writes = [
        (CREATE, service("other")),
        ("POST /secrets/create", of_bank("Data", "eA==")),
        ("POST /networks/create", of_bank("Driver", "overlay")),
        (&drain, json!({"Role": "manager", "Availability": "drain"})),
    ];
    for caller in [&viewer, &shop, &worker] {
        for (request, body) in &writes {
            caller.expect(403, request, body);
        }
        let (status, _) = caller.ask("DELETE /services/bank_web", &Value::Null);
        assert!(matches!(status, 403 | 404));
    }
    for caller in [&viewer, &shop] {
        for request in [
            "POST /containers/create",
            "POST /build",
            "POST /volumes/prune",
            "GET /images/x/get",
        ] {
            caller.expect(403, request, &json!({}));
        }
    }
    for source in ["/srv", "/var/run/docker.sock"] {
        let mounts = json!([{"Type": "bind", "Source": source, "Target": "/x"}]);
        shop.expect(
            403,
            CREATE,
            &with(service("shop"), "TaskTemplate.ContainerSpec.Mounts", mounts),
        );
    }
    shop.expect(201, CREATE, &service("shop"));
    a.ask(&["token", "rm", "ci"]).expect(0, &[]);
    assert_ne!(shop.ask("DELETE /services/shop_web", &Value::Null).0, 200);
}

#[test]
fn a_field_that_cannot_be_honoured_is_named_and_nothing_is_written() {
    let a = Daemon::start("a", &[]);
    let socket = Socket::of(&a);
    socket.expect(201, CREATE, &service("shop"));
    let (before, (update, _)) = (socket.get("/services"), socket.edit("shop_web"));
    for (field, value) in [
        ("TaskTemplate.PluginSpec", json!({"Name": "a"})),
        ("TaskTemplate.Runtime", json!("plugin")),
        ("TaskTemplate.ContainerSpec.Env", json!("A=b")),
        ("TaskTemplate.ContainerSpec.Isolation", json!("hyperv")),
        (
            "TaskTemplate.ContainerSpec.Mounts",
            json!([{"Type": "volume", "Source": "../x", "Target": "/x"}]),
        ),
        (
            "TaskTemplate.ContainerSpec.Secrets",
            json!([{"SecretName": "absent"}]),
        ),
        (
            "TaskTemplate.Placement.Constraints",
            json!(["engine.labels.a==b"]),
        ),
        (
            "EndpointSpec.Ports",
            json!([{"TargetPort": 1, "Protocol": "sctp"}]),
        ),
        ("EndpointSpec.Ports", json!([{"TargetPort": 65_536}])),
        ("Mode.Replicated.Replicas", json!(-1)),
    ] {
        for (request, stack) in [(CREATE, "new"), (&update, "shop")] {
            let answer = socket.expect(400, request, &with(service(stack), field, value.clone()));
            assert!(answer.to_string().contains(field), "{field}: {answer}");
        }
    }
    assert_eq!(socket.get("/services"), before);
}

#[test]
fn both_command_lines_change_one_service() {
    let mut a = Daemon::start("a", &[]);
    let socket = Socket::of(&a);
    let file = format!(
        "services: {{web: {{image: '{}', shm_size: 12345678, deploy: {{replicas: 0}}}}}}",
        image()
    );
    a.deploy(&file, &["-d"]).expect(0, &[]);
    let (update, spec) = socket.edit("web");
    let edited = with(
        spec,
        "TaskTemplate.ContainerSpec.Env",
        json!(["KEY=marker"]),
    );
    socket.expect(200, &update, &edited);
    assert_eq!(
        socket.expect(500, &update, &edited)["message"],
        "update out of sequence"
    );
    a.ask(&["service", "inspect", "web", "--json"])
        .expect(0, &["marker", "12345678"]);

    let (update, spec) = socket.edit("web");
    a.restart(|_| {}, &[]);
    socket.expect(200, &format!("{update}&rollback=previous"), &spec);
    a.ask(&["scale", "-d", "web=3"]).expect(0, &[]);
    let (_, spec) = socket.edit("web");
    assert_eq!(spec["Mode"]["Replicated"]["Replicas"], 3);
    assert!(!spec.to_string().contains("marker"), "{spec}");
}

#[test]
fn a_client_sees_and_removes_the_mount_of_a_missing_secret() {
    let a = Daemon::start("a", &[]);
    let socket = Socket::of(&a);
    let file = format!(
        "services: {{web: {{image: '{}', secrets: [gone], deploy: {{replicas: 0}}}}}}\nsecrets: {{gone: {{external: true}}}}",
        image()
    );
    a.deploy(&file, &["-d"]).expect(0, &[]);
    let is_mounted = || {
        let shown = a.ask(&["service", "inspect", "web", "--json"]);
        shown.expect(0, &[]).text.contains("\"gone\"")
    };
    let (update, spec) = socket.edit("web");
    let secrets = &spec["TaskTemplate"]["ContainerSpec"]["Secrets"];
    assert_eq!(secrets[0]["SecretName"], "gone");
    let edited = with(spec, "TaskTemplate.ContainerSpec.Env", json!(["A=1"]));
    socket.expect(200, &update, &edited);
    assert!(is_mounted());
    let (update, spec) = socket.edit("web");
    let edited = with(spec, "TaskTemplate.ContainerSpec.Secrets", json!([]));
    socket.expect(200, &update, &edited);
    assert!(!is_mounted());
}

#[test]
fn keys_that_docker_ignores_are_ignored() {
    let a = Daemon::start("a", &[]);
    let socket = Socket::of(&a);
    socket.expect(201, CREATE, &service("shop"));
    let (update, spec) = socket.edit("shop_web");
    // dockerode repeats the query in the body.
    socket.expect(
        200,
        &update,
        &with(
            with(spec, "version", json!(7)),
            "Labels.team",
            json!("blue"),
        ),
    );
    assert_eq!(socket.edit("shop_web").1["Labels"]["team"], "blue");
}

#[test]
fn labels_ask_for_features_and_a_wrong_one_is_named() {
    let a = Daemon::start("a", &[]);
    let socket = Socket::of(&a);
    let labelled = |labels: &[(&str, &str)]| {
        let mount = json!([{"Type": "volume", "Source": "shop_data", "Target": "/data"}]);
        let mut spec = with(service("shop"), "TaskTemplate.ContainerSpec.Mounts", mount);
        for (name, value) in labels {
            spec["Labels"][name] = json!(value);
        }
        spec
    };
    for wrong in [
        ("dunlin.backup.schedule", "nightly"),
        ("dunlin.standby.copys", "1"),
        ("dunlin.standby.copies", "many"),
    ] {
        let answer = socket.expect(400, CREATE, &labelled(&[wrong]));
        assert!(answer.to_string().contains(wrong.0), "{answer}");
    }
    let asked = [
        ("dunlin.standby.copies", "1"),
        ("dunlin.http.host", "shop.test"),
        ("dunlin.http.port", "8000"),
    ];
    socket.expect(201, CREATE, &labelled(&asked));
    let shown = || a.ask(&["service", "inspect", "shop/web", "--json"]);
    shown().expect(0, &["\"copies\": 1", "\"host\": \"shop.test\""]);
    let mistyped = ("dunlin.stanby.copies", "1");
    let refusal = socket.expect(409, &socket.edit("shop_web").0, &labelled(&[mistyped]));
    let risks = "closed-route:web,fewer-copies:shop_data";
    let label = format!("dunlin.accept={risks}");
    assert!(refusal.to_string().contains(&label), "{refusal}");
    let answer = socket.expect(
        200,
        &socket.edit("shop_web").0,
        &labelled(&[mistyped, ("dunlin.accept", risks)]),
    );
    assert!(answer.to_string().contains("has no effect"), "{answer}");
    assert!(
        answer["Warnings"]
            .to_string()
            .contains("standby copies of shop_data end"),
        "{answer}"
    );
    assert!(!shown().text.contains("\"host\": \"shop.test\""));
}

#[test]
fn a_stack_deploy_finds_a_service_whose_name_is_no_dns_label() {
    let a = Daemon::start("a", &[]);
    let (socket, file) = (Socket::of(&a), a.directory.join("compose.yaml"));
    let text = format!("services: {{my_web: {{image: '{}'}}}}", image());
    std::fs::write(&file, text).expect("it is written");
    a.ask(&["deploy", "-d", "-p", "shop", &file.to_string_lossy()])
        .expect(0, &[]);
    let mut spec = with(service("shop"), "Name", json!("shop_my_web"));
    spec["Labels"]["com.docker.stack.image"] = json!(image());
    socket.expect(201, CREATE, &spec);
    let all = socket.get("/services");
    assert!(
        all[0].to_string().contains("marker") && all[1].is_null(),
        "{all}"
    );
}

#[test]
fn down_keeps_a_network_that_another_stack_uses() {
    let node = Daemon::start("a", &[]);
    let docker = Socket::of(&node);
    let network =
        json!({"Name": "proxy_front", "Driver": "overlay", "Labels": service("proxy")["Labels"]});
    let id = docker.expect(201, "POST /networks/create", &network)["Id"].clone();
    for stack in ["proxy", "shop"] {
        let member = with(
            service(stack),
            "TaskTemplate.Networks",
            json!([{"Target": id}]),
        );
        docker.expect(201, CREATE, &member);
    }
    node.ask(&["down", "proxy"])
        .expect(0, &["network proxy_front is kept, since shop/web uses it"]);
    assert_eq!(docker.get("/networks/proxy_front")["Id"], id);
    node.ask(&["down", "shop"]).expect(0, &[]);
    node.ask(&["down", "proxy"]).expect(0, &[]);
    docker.expect(404, "GET /networks/proxy_front", &Value::Null);
}

#[test]
fn a_specification_names_the_content_that_replicas_get() {
    let node = Daemon::start("a", &[]);
    let docker = Socket::of(&node);
    let config = json!({"Name": "menu", "Data": "eA=="});
    let first = docker.expect(201, "POST /configs/create", &config)["ID"].clone();
    let mounts = json!([{"ConfigID": first, "ConfigName": "menu", "File": {"Name": "/menu"}}]);
    docker.expect(
        201,
        CREATE,
        &with(
            service("shop"),
            "TaskTemplate.ContainerSpec.Configs",
            mounts,
        ),
    );
    let (update, spec) = docker.edit("shop_web");
    docker.expect(200, &update, &with(spec, "Labels.changed", json!("yes")));
    let file = node.directory.join("menu");
    std::fs::write(&file, "other").expect("a file");
    node.ask(&["config", "update", "menu", &file.to_string_lossy()])
        .expect(0, &[]);

    let (shown, present) = (
        docker.get("/services/shop_web"),
        docker.get("/configs/menu"),
    );
    assert_ne!(present["ID"], first);
    for spec in ["Spec", "PreviousSpec"] {
        assert_eq!(
            shown[spec]["TaskTemplate"]["ContainerSpec"]["Configs"][0]["ConfigID"], present["ID"],
            "{spec}"
        );
    }
}
