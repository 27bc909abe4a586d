use dunlin_state::desired::revision_of;
use dunlin_state::model::{HttpRoute, PathKind, PodPolicy};

use super::*;

fn workload(kind: &str, spec: &str, pod: &str) -> String {
    let version = if kind == "Job" { "batch" } else { "apps" };
    format!(
        "apiVersion: {version}/v1\nkind: {kind}\nmetadata: {{name: w}}\nspec: {{{spec} template: {{spec: {{{pod} \
         containers: [{{name: a, image: a, volumeMounts: [{{name: v, mountPath: /v}}]}}]}}}}}}\n"
    )
}

const SCRATCH: &str = "volumes: [{name: v}],";

fn warnings(text: &str) -> String {
    Vec::from_iter(good(text).warnings.into_iter().map(|one| one.text)).join("\n")
}

#[test]
fn rules_of_a_pod_change_no_revision() {
    let rules = "completionMode: Indexed, podFailurePolicy: {rules: [\
        {action: Count, onExitCodes: {operator: In, values: [2]}}, \
        {action: FailJob, onExitCodes: {operator: In, values: [2, 42]}}]},";
    let mut job = spec(
        &workload("Job", rules, &format!("restartPolicy: Never, {SCRATCH}")),
        "w",
    );
    let policy = &job.policy.pod;
    assert!(policy.indexed && policy.fresh_retries && policy.service_links);
    assert_eq!(policy.fatal_codes, [42].into());
    let revision = revision_of(&job);
    job.policy.pod = PodPolicy::default();
    assert_eq!(revision_of(&job), revision);
    assert!(
        spec(
            &workload("Deployment", "strategy: {type: Recreate},", SCRATCH),
            "w"
        )
        .recreates()
    );
    assert!(!spec(&workload("Deployment", "", SCRATCH), "w").recreates());
    assert!(
        spec(&workload("StatefulSet", "", SCRATCH), "w")
            .policy
            .pod
            .from_top
    );
}

#[test]
fn host_path_is_absolute_and_may_be_created() {
    let with = |place: &str| {
        workload(
            "Deployment",
            "",
            &format!("volumes: [{{name: v, hostPath: {place}}}],"),
        )
    };
    assert!(bad(&with("{path: ./html}")).contains("must be absolute"));
    let created = spec(&with("{path: /srv/db, type: FileOrCreate}"), "w");
    assert_eq!(created.policy.pod.creates["/srv/db"], PathKind::File);
}

#[test]
fn deploy_says_when_a_rolling_update_stops_first() {
    let claim = "volumes: [{name: v, persistentVolumeClaim: {claimName: c}}],";
    let says = |spec, pod| {
        warnings(&workload("Deployment", spec, pod)).contains("stops each old pod before")
    };
    assert!(says("", claim));
    assert!(!says("strategy: {type: Recreate},", claim) && !says("", SCRATCH));
}

#[test]
fn subpath_expands_plain_variables_only() {
    let with = |variable: &str| {
        pod(&format!(
            "volumes: [{{name: v}}], containers: [{{name: a, image: a, env: [{{name: A, {variable}}}], \
             volumeMounts: [{{name: v, mountPath: /v, subPathExpr: logs/$(A)}}]}}]"
        ))
    };
    assert_eq!(
        spec(&with("value: mine"), "p").pod.unwrap().mounts[0].subpath,
        "logs/mine"
    );
    assert!(bad(&with("value: ../..")).contains("'..'"));
    assert!(
        bad(&with("valueFrom: {fieldRef: {fieldPath: spec.nodeName}}")).contains("plain value")
    );
}

#[test]
fn external_name_is_known_to_all_workloads() {
    let with = |host: &str| {
        format!(
            "{SHOP}---\n{{apiVersion: v1, kind: Service, metadata: {{name: mail}}, spec: {{type: ExternalName, externalName: '{host}'}}}}"
        )
    };
    let names = spec(&with("SMTP.example.com."), "web")
        .traffic
        .external_names;
    assert_eq!(names["mail"], "smtp.example.com");
    assert!(bad(&with("192.0.2.1")).contains("a host name"));
}

fn behind_traefik(annotations: &[&str]) -> String {
    let pairs = annotations
        .iter()
        .map(|pair| format!("traefik.ingress.kubernetes.io/router.{pair}"));
    let text = SHOP.replace(
        "{name: shop}",
        &format!(
            "{{name: shop, annotations: {{{}}}}}",
            Vec::from_iter(pairs).join(", ")
        ),
    );
    let middleware = |name, spec| {
        format!(
            "---\n{{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {{name: {name}}}, spec: {spec}}}\n"
        )
    };
    text + &middleware(
        "https",
        "{redirectScheme: {scheme: https, permanent: true}}",
    ) + &middleware("lan", "{ipAllowList: {sourceRange: [10.0.0.0/8]}}")
}

#[test]
fn annotations_of_traefik_choose_the_protocols() {
    let route = |annotations: &[&str]| {
        spec(&behind_traefik(annotations), "web")
            .traffic
            .http
            .remove(0)
    };
    let protocols = |route: HttpRoute| (route.plain, route.certificate != "off", route.https_only);
    for (annotations, wanted) in [
        (&["entrypoints: web"][..], (true, false, false)),
        (&["entrypoints: 'web, websecure'"], (true, true, false)),
        (&["entrypoints: websecure"], (false, true, true)),
        (
            &["entrypoints: websecure", "tls: 'true'"],
            (false, true, true),
        ),
        (
            &["middlewares: default-https@kubernetescrd"],
            (false, true, true),
        ),
    ] {
        assert_eq!(protocols(route(annotations)), wanted, "{annotations:?}");
    }
    let steps = route(&["middlewares: default-lan@kubernetescrd"]).steps;
    assert!(matches!(steps[..], [HttpStep::AllowClients { .. }]));
    for protection in [
        "entrypoints: vpn",
        "tls.options: mtls",
        "middlewares: default-login@kubernetescrd",
    ] {
        bad(&behind_traefik(&[protection]));
    }
    let login = behind_traefik(&[]).replace("ipAllowList", "basicAuth");
    assert!(bad(&login).contains("basicAuth"));
}

#[test]
fn long_starting_deadline_gets_a_warning() {
    let warned = |seconds: u32| {
        warnings(&format!(
            "{{apiVersion: batch/v1, kind: CronJob, metadata: {{name: w}}, spec: {{schedule: '@daily', startingDeadlineSeconds: {seconds}, \
             jobTemplate: {{spec: {{template: {{spec: {{containers: [{{name: a, image: a}}]}}}}}}}}}}}}"
        ))
    };
    assert!(warned(3_600).contains("60 s late") && warned(60).is_empty());
}

#[test]
fn old_pod_that_does_not_wait_for_min_ready_seconds_gets_a_warning() {
    let warns = |kind, spec| warnings(&workload(kind, spec, SCRATCH)).contains("its successor");
    assert!(warns("Deployment", "minReadySeconds: 5,"));
    assert!(!warns("Deployment", "minReadySeconds: 0,"));
    assert!(!warns("StatefulSet", "minReadySeconds: 5,"));
}

#[test]
fn an_ingress_speaks_the_protocol_of_its_port() {
    use dunlin_state::model::{HttpProtocol, HttpStep};

    let two = Some(HttpProtocol::Http2);
    let traefik = "traefik.ingress.kubernetes.io/service.serversscheme: h2c";
    let nginx = "nginx.ingress.kubernetes.io/backend-protocol: GRPCS";
    for (port, of_service, of_ingress, protocol, is_secure) in [
        ("appProtocol: kubernetes.io/h2c", "", "", two, false),
        ("appProtocol: https", "", "", None, true),
        ("appProtocol: http", "", "", None, false),
        ("", traefik, "", two, false),
        ("appProtocol: https", "", nginx, two, true),
    ] {
        let text = format!(
            "{}---\n{{apiVersion: v1, kind: Service, metadata: {{name: s, annotations: {{{of_service}}}}}, \
             spec: {{selector: {{app: p}}, ports: [{{name: a, port: 7}}, {{name: b, port: 8, {port}}}]}}}}\n\
             ---\n{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: i, annotations: {{{of_ingress}}}}}, \
             spec: {{defaultBackend: {{service: {{name: s, port: {{number: 8}}}}}}}}}}\n",
            pod("containers: [{name: a, image: a}]")
        );
        let route = spec(&text, "p").traffic.http.remove(0);
        assert_eq!(route.protocol, protocol, "{text}");
        assert_eq!(route.steps == [HttpStep::Secure], is_secure, "{text}");
    }
}
