use dunlin_compose::{Packed, PackedFiles, RegularFile, folded};
use dunlin_state::desired::check_confined;
use dunlin_state::model::{
    CompanionRole, EntryValue, HttpStep, ItemKind, Keys, Overlap, Pod, ServiceSpec, UpdateOrder,
};

use super::*;

mod meaning;
mod policies;
mod settings;

const SHOP: &str = include_str!("../../../../examples/kubernetes/shop.yaml");

fn read_files(all: &[(&str, &str)], skip: &[String]) -> Result<Project, String> {
    let mut files = PackedFiles::new("/store");
    for (name, text) in all {
        let file = RegularFile {
            bytes: text.as_bytes().to_vec(),
            mode: 0o644,
            uid: 0,
            gid: 0,
        };
        files.insert(&Path::new("k8s").join(name), Packed::File(file));
    }
    load(&files, &["k8s".into()], &Asked::default(), skip)
        .map_err(|faults| faults.iter().map(|fault| format!("{fault}\n")).collect())
}

fn good(text: &str) -> Project {
    read_files(&[("a.yaml", text)], &[]).unwrap_or_else(|faults| panic!("{faults}"))
}

fn bad(text: &str) -> String {
    read_files(&[("a.yaml", text)], &[]).unwrap_err()
}

fn spec(text: &str, name: &str) -> ServiceSpec {
    folded(&good(text).services)
        .into_iter()
        .find(|service| service.key.name() == name)
        .unwrap()
        .spec
}

fn pod(spec: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: p, labels: {{app: p}}}}\nspec: {{{spec}}}\n"
    )
}

#[test]
fn example_has_the_defaults_of_kubernetes() {
    let project = good(SHOP);
    assert_eq!((&*project.name, &*project.namespace), ("store", "default"));
    let (web, db) = (spec(SHOP, "web"), spec(SHOP, "db"));
    assert_eq!(
        (web.stop_grace_ms(), web.update.order, db.update.order),
        (30_000, UpdateOrder::StartFirst, UpdateOrder::StopFirst)
    );
    assert_eq!(
        Vec::from_iter(web.companions().iter().map(|one| one.role)),
        [CompanionRole::Init, CompanionRole::Sidecar]
    );
    let (probe, port) = (
        web.readiness.as_ref().unwrap(),
        &web.traffic.endpoints["web"].ports[0],
    );
    assert_eq!(
        (
            probe.interval_ms,
            probe.timeout_ms,
            probe.retries,
            port.port,
            port.target
        ),
        (10_000, 1_000, 3, 80, 8080)
    );
    assert!(web.placement.constraints.contains(&Pod::constraint()));
    assert_eq!(db.hostname.as_deref(), Some("db-{{.Task.Rank}}"));
    assert!(db.pod.unwrap().ordered && db.traffic.endpoints["db"].headless);
    let job = spec(SHOP, "visit").job.unwrap();
    assert_eq!(
        (job.retries, job.schedule.unwrap().overlap),
        (6, Overlap::Allow)
    );
}

#[test]
fn values_of_secrets_are_only_in_their_items() {
    let list = r#"{"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "more"}, "stringData": {"a": "change-me"}},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}]}"#;
    let project = read_files(
        &[("a.yaml", SHOP), ("sub/b.json", list), ("README.md", "[")],
        &[],
    )
    .unwrap();
    let secret = project
        .items
        .iter()
        .find(|item| item.key.name() == "db")
        .unwrap();
    assert_eq!(
        Keys::unpack(&secret.value).unwrap().0["password"],
        b"change-me"
    );
    let kept = Vec::from_iter(
        project
            .sources
            .files
            .values()
            .map(|bytes| str::from_utf8(bytes).unwrap()),
    )
    .concat();
    assert!(!format!("{kept}{:?}", project.services).contains("change-me"));
    let again = good(&kept);
    assert_eq!(again.services, project.services);
    assert_eq!(
        again.items,
        Vec::from_iter(
            project
                .items
                .into_iter()
                .filter(|item| item.kind == ItemKind::Config)
        )
    );
    let shown = bad(&SHOP.replace("stringData", "data"));
    assert!(
        shown.contains("base 64") && !shown.contains("change-me"),
        "{shown}"
    );
}

#[test]
fn faults_name_file_line_and_field() {
    for (container, wanted) in [
        ("imagePulPolicy: Never", "did you mean 'imagePullPolicy'?"),
        (
            "resources: {limits: {memory: 512MB}}",
            "memory must be a quantity",
        ),
        ("resources: {limits: {memory: 512m}}", "write 'Mi'"),
        ("args: run", "args must be a list"),
        (
            "volumeMounts: [{name: v, mountPath: /v}]",
            "the pod has no volume 'v'",
        ),
        (
            "readinessProbe: {tcpSocket: {port: http}}",
            "the name of one of the container's ports",
        ),
        (
            "securityContext: {seccompProfile: {type: Localhost}}",
            "RuntimeDefault or Unconfined",
        ),
    ] {
        let shown = bad(&pod(&format!(
            "containers: [{{name: a, image: a, {container}}}]"
        )));
        assert!(
            shown.contains(wanted) && shown.contains("k8s/a.yaml:4:"),
            "{shown}"
        );
    }
    assert!(bad(&SHOP.replace("---\n", "")).contains("'kind' is given twice"));
}

#[test]
fn protection_is_kept_or_refused() {
    let annotated = |pair: &str| {
        SHOP.replace(
            "{name: shop}",
            &format!("{{name: shop, annotations: {{{pair}}}}}"),
        )
    };
    for pair in [
        "nginx.ingress.kubernetes.io/auth-type: basic",
        "traefik.ingress.kubernetes.io/router.middlewares: a",
        "kubernetes.io/ingress.class: nginx-internal",
    ] {
        bad(&annotated(pair));
    }
    let routes = spec(
        &annotated("nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8"),
        "web",
    )
    .traffic
    .http;
    assert!(matches!(
        routes[0].steps[..],
        [HttpStep::AllowClients { .. }]
    ));
}

#[test]
fn rights_and_resources_count_every_container() {
    let with = |init: &str| {
        spec(
            &pod(&format!(
                "volumes: [{{name: h, hostPath: {{path: /}}}}], initContainers: [{{name: i, image: i, {init}}}], \
        containers: [{{name: a, image: a, resources: {{limits: {{cpu: 1, memory: 1Gi}}}}}}, {{name: b, image: b, resources: {{requests: {{cpu: 500m}}}}}}]"
            )),
            "p",
        )
    };
    let sized = with("resources: {requests: {cpu: 1, memory: 2Gi}}");
    assert_eq!(
        (
            sized.reservation.cpu_millis,
            sized.reservation.memory,
            sized.limit.memory
        ),
        (1_500, 2 << 30, 0)
    );
    check_confined(&sized).unwrap();
    check_confined(&with("securityContext: {privileged: true}")).unwrap_err();
    check_confined(&with("volumeMounts: [{name: h, mountPath: /host}]")).unwrap_err();
}

#[test]
fn no_running_container_can_redirect_a_subpath() {
    let (whole, part) = (
        "{name: a, image: a, volumeMounts: [{name: v, mountPath: /v}]}",
        "{name: b, image: b, volumeMounts: [{name: v, mountPath: /v, subPath: x}]}",
    );
    good(&pod(&format!(
        "volumes: [{{name: v}}], initContainers: [{whole}], containers: [{part}]"
    )));
    assert!(
        bad(&pod(&format!(
            "volumes: [{{name: v}}], containers: [{whole}, {part}]"
        )))
        .contains("a volume of its own")
    );
}

#[test]
fn texts_stay_as_written_and_modes_are_octal() {
    let spec = spec(
        &pod(
            "volumes: [{name: v, configMap: {name: c, defaultMode: 0755}}], containers: [{name: a, image: a, volumeMounts: [{name: v, mountPath: /v}], \
        env: [{name: A, value: '${X}'}, {name: B, value: $(C)}, {name: C, value: late}]}]",
        ),
        "p",
    );
    assert_eq!(
        spec.environment,
        [("A".to_owned(), "${X}".to_owned())].into()
    );
    let pod = spec.pod.unwrap();
    assert_eq!(pod.variables[1].value, EntryValue::Text("late".to_owned()));
    assert_eq!(pod.entries().last().unwrap().mode, Some(0o755));
}

#[test]
fn order_of_objects_changes_no_specification() {
    let reversed = Vec::from_iter(SHOP.rsplit("---\n")).join("---\n");
    assert_eq!(spec(&reversed, "web"), spec(SHOP, "web"));
}

#[test]
fn any_value_of_another_type_is_read_or_refused_with_its_place() {
    let lines = Vec::from_iter(SHOP.lines());
    for (index, (key, _)) in lines
        .iter()
        .enumerate()
        .filter_map(|(index, line)| Some((index, line.split_once(": ")?)))
    {
        for value in ["", "[{}]", "ü..-1"] {
            let text = format!(
                "{}\n{key}: {value}\n{}",
                lines[..index].join("\n"),
                lines[index + 1..].join("\n")
            );
            let shown = read_files(&[("a.yaml", &text)], &[]).err();
            assert!(
                shown.as_ref().is_none_or(|shown| shown.contains("a.yaml:")),
                "{shown:?}"
            );
        }
    }
}

#[test]
fn documentation_is_current() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../docs/reference/kubernetes.md"
    );
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, documentation()).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == documentation(),
        "run this test with UPDATE=1"
    );
}
