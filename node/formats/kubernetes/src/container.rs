//! One container: its program, resources, probes and privileges.

use dunlin_state::model::{
    ContainerOptions, DeviceRequest, HealthCheck, HealthTest, HttpScheme, HttpTest, LifecycleHook,
    Protocol, PullPolicy, Resources, ServiceSpec,
};

use crate::field::Field;
use crate::objects::Object;
use crate::workload::Workload;
use crate::{variables, volumes};

const PROFILES: [&str; 2] = ["RuntimeDefault", "Unconfined"];

pub(crate) fn read<'a>(
    field: &Field<'a>,
    workload: &Workload<'a>,
    objects: &[Object<'a>],
) -> (ServiceSpec, ContainerOptions) {
    let pod = workload.template.get("spec");
    let mut spec = ServiceSpec {
        image: field.get("image").required().str().to_owned(),
        entrypoint: field.get("command").texts(),
        command: field.get("args").texts(),
        working_dir: field.get("workingDir").text(),
        stop_signal: field.at("lifecycle.stopSignal").text(),
        // Kubernetes runs no check of an image.
        health: Some(HealthCheck::default()),
        ..ServiceSpec::default()
    };
    spec.pod_mut(field.get("name").required().str()).kubernetes = true;
    let hook = |when: &str| {
        Vec::from_iter(
            field
                .get("lifecycle")
                .get(when)
                .get("exec")
                .given()
                .map(|exec| LifecycleHook {
                    command: exec.get("command").required().texts(),
                    ..LifecycleHook::default()
                }),
        )
    };
    let of_host = |key| pod.get(key).is_true().then(|| "host".to_owned());
    let mut options = ContainerOptions {
        pull_policy: match field
            .get("imagePullPolicy")
            .choice(["IfNotPresent", "Always", "Never"])
        {
            "Always" => Some(PullPolicy::Always),
            "Never" => Some(PullPolicy::Never),
            _ => None,
        },
        stdin_open: field.get("stdin").is_true(),
        tty: field.get("tty").is_true(),
        post_start: hook("postStart"),
        pre_stop: hook("preStop"),
        pid: of_host("hostPID"),
        ipc: of_host("hostIPC"),
        runtime: pod.get("runtimeClassName").text(),
        ..ContainerOptions::default()
    };
    // Without a probe, a container is ready as soon as it runs.
    spec.readiness = Some(probe(field, "readinessProbe", &mut spec).unwrap_or_default());
    spec.liveness = probe(field, "livenessProbe", &mut spec);
    spec.pod_mut("").startup = probe(field, "startupProbe", &mut spec);
    read_resources(&field.get("resources"), &mut spec, &mut options);
    read_security(
        &field.get("securityContext"),
        &pod.get("securityContext"),
        &mut spec,
        &mut options,
    );
    variables::read(field, workload, objects, &mut spec);
    volumes::read(field, workload, objects, &mut spec, &mut options);
    (spec, options)
}

/// A request, which defaults to its limit.
pub(crate) fn request<'a>(resources: &Field<'a>, name: &str) -> Field<'a> {
    resources
        .get("requests")
        .get(name)
        .or(resources.get("limits").get(name))
}

fn read_resources(field: &Field<'_>, spec: &mut ServiceSpec, options: &mut ContainerOptions) {
    spec.reservation = Resources {
        cpu_millis: request(field, "cpu").thousandths().unwrap_or(0),
        memory: request(field, "memory").bytes().unwrap_or(0),
        disk: request(field, "ephemeral-storage").bytes().unwrap_or(0),
    };
    spec.limit.cpu_millis = field.at("limits.cpu").thousandths().unwrap_or(0);
    spec.limit.memory = field.at("limits.memory").bytes().unwrap_or(0);
    if (1..1 << 20).contains(&spec.limit.memory) {
        field.at("limits.memory").refuse(
            "this limit is below 1 MiB",
            "'m' means a thousandth of a byte; write 'Mi'",
        );
    }
    if let Some(count) = request(field, "nvidia.com/gpu")
        .number()
        .filter(|count| *count > 0)
    {
        options.reserved_devices.push(DeviceRequest {
            capabilities: vec!["gpu".to_owned()],
            count: Some(count.into()),
            driver: Some("nvidia".to_owned()),
            ..DeviceRequest::default()
        });
    }
}

fn read_security(
    own: &Field<'_>,
    of_pod: &Field<'_>,
    spec: &mut ServiceSpec,
    options: &mut ContainerOptions,
) {
    let id = |key: &str| own.get(key).number().or(of_pod.get(key).number());
    let user = id("runAsUser").map(|user| user.to_string());
    spec.user = id("runAsGroup")
        .map(|group| format!("{}:{group}", user.as_deref().unwrap_or_default()))
        .or(user);
    let pod = spec.pod_mut("");
    pod.non_root = own
        .get("runAsNonRoot")
        .flag()
        .or(of_pod.get("runAsNonRoot").flag())
        == Some(true);
    pod.fs_group = of_pod.get("fsGroup").number();
    options.group_add = of_pod
        .get("supplementalGroups")
        .list()
        .iter()
        .filter_map(Field::number)
        .chain(pod.fs_group)
        .map(|group| group.to_string())
        .collect();
    options.privileged = own.get("privileged").is_true();
    options.read_only = own.get("readOnlyRootFilesystem").is_true();
    options.cap_add = own.at("capabilities.add").texts();
    options.cap_drop = own.at("capabilities.drop").texts();
    own.get("procMount").choice(["Default"]);
    if own.get("allowPrivilegeEscalation").flag() == Some(false) {
        options.security_opt.push("no-new-privileges".to_owned());
    }
    for (path, module) in [
        ("seccompProfile.type", "seccomp"),
        ("appArmorProfile.type", "apparmor"),
    ] {
        let [own, of_pod] = [
            own.at(path).given().map(|kind| kind.choice(PROFILES)),
            of_pod.at(path).given().map(|kind| kind.choice(PROFILES)),
        ];
        options
            .security_opt
            .extend((own.or(of_pod) == Some("Unconfined")).then(|| format!("{module}=unconfined")));
    }
    for part in ["user", "role", "type", "level"] {
        let value = own
            .get("seLinuxOptions")
            .get(part)
            .text()
            .or(of_pod.get("seLinuxOptions").get(part).text());
        options
            .security_opt
            .extend(value.map(|value| format!("label={part}:{value}")));
    }
}

fn probe(container: &Field<'_>, key: &str, spec: &mut ServiceSpec) -> Option<HealthCheck> {
    let field = container.get(key).given()?;
    let mut port = |test: &Field<'_>| {
        let wanted = test.get("port").required();
        let named = container
            .get("ports")
            .list()
            .into_iter()
            .find(|port| port.get("name").str() == wanted.str());
        let number = named
            .map_or(wanted, |port| port.get("containerPort"))
            .parsed(
                "a number, or the name of one of the container's ports",
                |text| text.parse().ok(),
            )?;
        Some(spec.declare(number, Protocol::Tcp).target)
    };
    let test = if let Some(exec) = field.get("exec").given() {
        HealthTest::Exec(exec.get("command").required().texts())
    } else if let Some(http) = field.get("httpGet").given() {
        HealthTest::Http(HttpTest {
            port: port(&http),
            ..http_test(&http)
        })
    } else if let Some(tcp) = field.get("tcpSocket").given() {
        HealthTest::Tcp(port(&tcp))
    } else if let Some(grpc) = field.get("grpc").given() {
        HealthTest::Http(HttpTest {
            port: port(&grpc),
            path: format!("/{}", grpc.get("service").str()),
            scheme: Some(HttpScheme::Grpc),
            ..HttpTest::default()
        })
    } else {
        field.refuse(
            format!("{key} has no test"),
            "add exec, httpGet, tcpSocket or grpc",
        );
        return None;
    };
    let number = |key, usual| {
        field
            .get(key)
            .number()
            .filter(|number| *number > 0)
            .unwrap_or(usual)
    };
    Some(HealthCheck {
        test,
        interval_ms: u64::from(number("periodSeconds", 10)) * 1_000,
        timeout_ms: u64::from(number("timeoutSeconds", 1)) * 1_000,
        retries: number("failureThreshold", 3),
        successes: number("successThreshold", 1),
        start_period_ms: field.get("initialDelaySeconds").millis().unwrap_or(0),
        start_interval_ms: 0,
    })
}

fn http_test(field: &Field<'_>) -> HttpTest {
    let mut test = HttpTest {
        path: format!(
            "/{}",
            field
                .get("path")
                .str()
                .trim_start_matches('/')
                .replace(' ', "%20")
        ),
        scheme: (field.get("scheme").choice(["HTTP", "HTTPS"]) == "HTTPS")
            .then_some(HttpScheme::Https),
        ..HttpTest::default()
    };
    for header in field.get("httpHeaders").list() {
        match (
            header.get("name").str(),
            header.get("value").str().to_owned(),
        ) {
            (name, value) if name.eq_ignore_ascii_case("host") => test.host = Some(value),
            (name, value) => drop(test.headers.insert(name.to_owned(), value)),
        }
    }
    test
}
