"""Each honoured field of a manifest shows its effect."""

import base64
import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from harness.checks import require, run, until
from harness.fields import LAB_IMAGE, Check, Lab, expect
from harness.hosts import Host, output, public
from harness.options import OPTIONS

STATUS = "awk '/^%s:/ {$1 = \"\"; print}' /proc/1/status"
WRITES = "touch %s/file 2>/dev/null && echo writes || echo fixed"
QUOTA = "cat /sys/fs/cgroup/cpu.max /sys/fs/cgroup/cpu/cpu.cfs_quota_us 2>/dev/null | cut -d' ' -f1"

# The fields, the pod, a script, and what it prints. In the pod `plain` it must print something else.
INSIDE = [
    ("runAsUser, runAsGroup", "user", "id -u; id -g", "7 9"),
    ("a container's runAsUser, runAsGroup", "user/own", "id -u; id -g", "17 19"),
    ("supplementalGroups", "user", STATUS % "Groups", "8 9 77"),
    ("fsGroup", "user", "touch /v/file; stat -c %g /v /v/file", "8 8"),
    ("sysctls", "user", "cat /proc/sys/net/core/somaxconn", "321"),
    ("seccompProfile", "user", STATUS % "Seccomp", "0"),
    ("a container's seccompProfile", "user/own", f"id -u; {STATUS % 'Seccomp'}", "17 2"),
    ("hostname", "meek", "hostname", "chosen"),
    ("hostAliases", "meek", "awk '/^192.0.2.7/ {print $2, $3}' /etc/hosts", "one.test two.test"),
    ("stdin", "meek", "tr '\\0' ' ' </proc/1/cmdline | cut -c-15", "sh -c read line"),
    ("limits.cpu", "meek", QUOTA, "25000"),
    ("allowPrivilegeEscalation", "meek", STATUS % "NoNewPrivs", "1"),
    ("readOnlyRootFilesystem", "meek", WRITES % "", "fixed"),
    ("enableServiceLinks", "meek", "echo ${LINK_SERVICE_PORT:-none}", "none"),
    ("hostPID", "nosy", "ps -o comm | grep -m1 dockerd", "dockerd"),
    ("envFrom", "told", "echo $C_a $C_b $S_word $S_pin", "one two sesame 4711"),
    ("valueFrom", "told", "echo $A $B ${C-unset} $D", "one sesame unset one-sesame"),
    ("fieldRef", "told", "echo $POD $NODE $SPACE $NOTE", "told a default noted"),
    ("status.podIP", "told", 'ip addr | grep -c "inet $IP/"', "1"),
    ("resourceFieldRef", "told", "echo $CPU $MEMORY", "10 24"),
    ("configMap, defaultMode", "files", "cat /whole/a; stat -Lc ' %a' /whole/a", "one 640"),
    ("binaryData", "files", "xxd -p /whole/raw", "0001726177"),
    ("subPath", "files", "cat /single", "two"),
    ("secret, items, mode", "files", "ls /part; cat /part/in/it; stat -Lc ' %a' /part/in/it", "in sesame 400"),
    ("optional", "files", "ls /none && echo empty", "empty"),
    ("downwardAPI", "files", "cat /own/labels", 'app="files"'),
    ("projected", "files", "cat /all/b /all/pin /all/name; stat -Lc ' %a' /all/b", "two4711files 604"),
    ("medium", "files", "stat -fc %T /fast", "tmpfs"),
    ("hostPath, readOnly", "files", f"cat /fixed/named/is; {WRITES % '/fixed'}", "named fixed"),
    ("hostPath.type", "files", WRITES % "/made", "writes"),
    ("subPathExpr", "files", "cat /chosen/is", "classed"),
    ("volumeName, a claim's readOnly", "files", f"cat /named/is; {WRITES % '/named'}", "named fixed"),
    ("storageClassName, local", "files", f"cat /classed/is; {WRITES % '/classed'}", "classed writes"),
    ("claimRef", "files", "cat /reserved/is", "reserved"),
]


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat")
def test_field_containers() -> None:
    """the fields for privileges, variables and volumes show in containers, or in what the engine was given"""
    (shared := OPTIONS.work / "host").mkdir()
    run("mount", "-t", "tmpfs", "--make-shared", "host", str(shared))
    for name in "named", "classed", "reserved", "late":
        (shared / name).mkdir()
        (shared / name / "is").write_text(f"{name}\n")
    lab = Lab()
    host = lab.host
    lab.deploy("containers")
    expect(*((name, partial(lab.ready, name), 1) for name in ("plain", "user", "meek", "nosy", "told", "files")))
    run("mount", "--bind", str(shared / "named"), str(shared / "late"))

    def given(container: str) -> dict[str, Any]:
        found = host.docker("ps", "-aq", "--filter", rf"name=default\.{container}\.").split()
        return dict(json.loads(host.docker("inspect", *found))[0]["HostConfig"])

    def profiles(container: str) -> list[str]:
        return sorted(given(container)["SecurityOpt"] or [])

    def exports() -> set[str]:
        volumes = json.loads(host.docker("volume", "inspect", *host.docker("volume", "ls", "-q").split()))
        options = [one["Options"] or {} for one in volumes]
        return {f"{one['o']} {one['device']}" for one in options if one.get("type") == "nfs"}

    def is_control(script: str, wanted: str) -> bool:
        return lab.inside("plain", script) != wanted

    def says(pod: str, words: str) -> bool:
        return words in output(host, "explain", pod) and not lab.starts(pod)

    def is_privileged() -> object:
        """The engine cannot start such a container where it lacks a capability itself."""
        return says("mighty", "unable to apply caps") or given("mighty")["Privileged"]

    labels = ["label=level:s0", "label=role:pod_r", "label=type:pod_t", "label=user:pod_u"]
    expect(
        *((field, partial(lab.inside, pod, script), wanted) for field, pod, script, wanted in INSIDE),
        *((f"without {field}", partial(is_control, script, wanted), True) for field, _, script, wanted in INSIDE),
        ("mountPropagation", partial(lab.inside, "files", "cat /follows/late/is /fixed/late/is"), "named late"),
        ("procMount", partial(lab.inside, "meek", "grep -c ' /proc/sys proc ro' /proc/mounts"), "1"),
        ("hostUsers", partial(lab.inside, "meek", "cat /proc/1/uid_map"), "0 0 4294967295"),
        ("runAsNonRoot", partial(says, "root", "root"), True),
        ("privileged", is_privileged, True),
        ("runtimeClassName", partial(says, "sandboxed", "absent"), True),
        ("a pod's profiles", partial(profiles, "user"), ["apparmor=unconfined", *labels, "seccomp=unconfined"]),
        ("a container's profiles", partial(profiles, "user--c-own"), [one.replace("pod_t", "own_t") for one in labels]),
        ("nfs, mountOptions", exports, {"addr=127.0.0.1 :/inline", "addr=127.0.0.1,nfsvers=4 :/far"}),
        seconds=10,
    )
    refused = [("a: one", "a: new", "is immutable"), ("4711", "0815", "is immutable")]
    for old, new, why in [*refused, ("/host, type", "/absent, type", "missing files")]:
        path = Path(lab.write("containers"))
        path.write_text(path.read_text().replace(old, new))
        host.refuses(why, "deploy", "--yes", "--replace-secrets", "-p", "lab", "-f", str(path))


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat", "etcd:etcd-server")
def test_field_probes() -> None:
    """probes run when, how and as often as their fields say, and pods get their hooks and grace periods"""
    lab = Lab("a", "etcd")
    lab.deploy("probes")

    def pauses() -> list[int]:
        """The seconds from the start to the first probe, and between the next ones."""
        times = [int(word) for word in lab.inside("delayed", "cat /times").split()]
        return [later - earlier for earlier, later in zip(times, times[1:], strict=False)]

    def request() -> bool:
        text = lab.inside("http", "cat /requests").lower()
        return "get /well " in text and "x-probe: asked" in text

    expect(
        ("initialDelaySeconds", lambda: pauses()[0] >= 7, True),
        ("periodSeconds", lambda: 2 <= sorted(pauses()[1:])[2] <= 4 and min(pauses()[1:]) >= 2, True),
        ("timeoutSeconds", partial(lab.ready, "patient"), 1),
        ("successThreshold", partial(lab.ready, "lenient"), 1),
        ("successThreshold: the probes run", lambda: len(lab.inside("strict", "tr '\\n' x </n")) > 12, True),
        ("livenessProbe, failureThreshold", lambda: len(lab.starts("frail")) > 1, True),
        ("startupProbe", lambda: len(lab.starts("stuck")) > 1, True),
        ("httpGet: path, httpHeaders", request, True),
        ("httpGet: port", partial(lab.ready, "http"), 1),
        ("httpGet: scheme", partial(lab.ready, "https"), 1),
        ("grpc", partial(lab.ready, "grpc"), 1),
        ("terminationGracePeriodSeconds", lambda: 8 < lab.ends("stubborn")[0] - lab.starts("stubborn")[0] < 28, True),
        ("preStop", lambda: "farewell" in lab.host.ask("logs", "--previous", "polite"), True),
    )
    unready = "hasty", "strict", "starting", "clear", "unknown"
    expect(
        *((f"'{name}' is not ready", partial(lab.ready, name), 0) for name in unready),
        *((f"'{name}' has started once", partial(lab.counts, name), [1]) for name in ("tough", *unready)),
        seconds=0,
    )


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat")
def test_field_jobs() -> None:
    """Jobs, CronJobs and autoscalers start as many pods as their fields say, and at those times"""
    lab = Lab()
    first = time.gmtime((time.time() + 10) // 4 * 4)
    twice = f"'{first.tm_sec},{first.tm_sec + 1} {first.tm_min} {first.tm_hour} * * *'"
    lab.deploy("jobs", TWICE=twice, HOURS=f"{(first.tm_hour + 9) % 24},{(first.tm_hour + 10) % 24}")

    def begin(name: str, count: int) -> list[int]:
        return lab.counts(name)[:count]

    expect(
        ("completions, parallelism", lambda: (len(lab.ends("pairs")), max(lab.counts("pairs"), default=0)), (4, 2)),
        ("activeDeadlineSeconds", partial(lab.counts, "late"), [1, 0]),
        ("backoffLimit", partial(lab.counts, "retried"), [1, 0, 1, 0]),
        ("concurrencyPolicy: Allow", lambda: 2 in lab.counts("allow"), True),
        ("concurrencyPolicy: Forbid", partial(begin, "forbid", 3), [1, 0, 1]),
        ("concurrencyPolicy: Replace", lambda: len(lab.ends("replace")) > 1, True),
        ("timeZone", lambda: bool(lab.starts("tokyo")), True),
        ("no startingDeadlineSeconds", partial(lab.counts, "catches"), [1, 0, 1]),
        ("startingDeadlineSeconds: the first run", partial(begin, "skips", 2), [1, 0]),
        ("targetCPUUtilizationPercentage", partial(lab.ready, "busy"), 2),
        ("averageValue, maxReplicas", partial(lab.ready, "large"), 2),
        ("scaleDown, minReplicas, averageUtilization", partial(lab.counts, "idle"), [1, 2, 3, 2]),
        seconds=120,
    )
    expect(
        ("podFailurePolicy", partial(lab.counts, "fatal"), [1, 0]),
        ("Forbid lets a run end", lambda: lab.ends("forbid")[0] - lab.starts("forbid")[0] > 23, True),
        ("suspend", partial(lab.counts, "suspended"), []),
        ("no timeZone", partial(lab.counts, "utc"), []),
        ("startingDeadlineSeconds", lambda: lab.host.ask("job", "ls", "skips").count("cancelled"), 1),
        ("the missed run does not start", partial(lab.counts, "skips"), [1, 0]),
        ("a high target", partial(lab.counts, "calm"), [1]),
        ("scaleUp", partial(lab.counts, "wary"), [1]),
        ("no scaleDown", partial(lab.counts, "slow"), [1, 2]),
        seconds=0,
    )


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat")
def test_field_placement() -> None:
    """affinities, spreading and requests choose among three nodes"""
    lab = Lab("abc")
    for node, zone, disk in ("a", "east", 1), ("b", "east", 5), ("c", "west", 9):
        lab.host.ask("label", node, f"zone={zone}", f"disk={disk}")
    lab.deploy("placement")

    def nodes(name: str) -> str:
        return "".join(sorted(one["node_name"] for one in lab.replicas(name)))

    def placed(**wanted: str) -> list[Check]:
        return [(name, partial(nodes, name.replace("_", "-")), places) for name, places in wanted.items()]

    first = placed(named="bb", west="cc", between="bb", rest="aa", likes_b="b", likes_c="c", beside="bb")
    first += placed(alone="abc", zones="abcc", each="abc", local="c")
    expect(*first)
    lab.host.ask("scale", "--detach", "apart=2", "near=1", "far=1", "hard=4", "soft=4")
    expect(*placed(apart="aa", near="b", far="a", soft="aabb"), seconds=30)
    expect(*first, *placed(hard="ab", cpu="", memory="", disk="", gpu=""), seconds=10)
    require("GPU" in output(lab.host, "explain", "gpu"), "the pod does not wait for GPUs")


def serve_registry(host: Host) -> None:
    (logins := OPTIONS.work / "logins").write_text(run("htpasswd", "-nbB", "lab", "sesame"))
    storage = {"filesystem": {"rootdirectory": str(OPTIONS.work / "registry")}}
    auth = {"htpasswd": {"realm": "lab", "path": str(logins)}}
    settings = {"version": 0.1, "storage": storage, "http": {"addr": "127.0.0.1:5000"}, "auth": auth}
    (file := OPTIONS.work / "registry.yaml").write_text(json.dumps(settings))
    host.spawn("registry", "docker-registry", "serve", str(file))
    login = ["--config", str(OPTIONS.work / "pusher"), "login", "-u", "lab", "-p", "sesame", "127.0.0.1:5000"]
    until("the registry takes the login", lambda: host.docker(*login))


def push(host: Host, version: int) -> None:
    """Only the registry has these images afterwards, and only the manifests have its login."""
    container = host.docker("create", LAB_IMAGE).strip()
    for name in "always", "once", "never":
        host.docker("commit", "--change", f"ENV IMAGE={name}{version}", container, tag := f"127.0.0.1:5000/{name}")
        host.docker("--config", str(OPTIONS.work / "pusher"), "push", tag)
        host.docker("rmi", tag)


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat", "htpasswd:apache2-utils")
def test_field_updates() -> None:
    """an update replaces as many pods at once, as slowly and with such images as the fields say"""
    lab = Lab("ab")
    serve_registry(host := lab.host)
    host.ask("backup", "target", "add", "disk", str(OPTIONS.work / "backups"))
    push(host, 1)
    lab.deploy("updates", VERSION="one")
    sizes = {"surge": 2, "gap": 3, "web": 2, "db": 2, "agent": 2, "both": 2, "kept": 1, "always": 1, "once": 1}
    expect(*((name, partial(lab.ready, name), size) for name, size in sizes.items()))
    lab.inside("kept", "echo kept >/v/file")
    host.ask("scale", "kept=0")
    host.ask("scale", "kept=1")
    push(host, 2)
    lab.deploy("updates", VERSION="two")

    def span(name: str) -> tuple[int, int]:
        """The fewest and the most containers during the update."""
        counts = lab.counts(name)[sizes[name] - 1 :]
        return min(counts), max(counts)

    def waits(name: str) -> bool:
        return lab.starts(name)[3] - lab.starts(name)[2] >= 10

    def is_updated(name: str) -> bool:
        return len(lab.starts(name)) >= 2 * sizes[name] and lab.counts(name)[-1] == sizes[name]

    expect(*((name, partial(is_updated, name), True) for name in sizes if name not in ("kept", "once")), seconds=90)
    expect(
        ("maxSurge", partial(span, "surge"), (2, 3)),
        ("maxUnavailable", partial(span, "gap"), (1, 3)),
        *((f"minReadySeconds of '{name}'", partial(waits, name), True) for name in ("web", "db", "agent")),
        ("a DaemonSet's updateStrategy", partial(waits, "both"), False),
        ("OrderedReady", partial(lab.counts, "ordered"), [1]),
        ("podManagementPolicy", partial(lab.counts, "parallel"), [1, 2]),
        ("persistentVolumeClaimRetentionPolicy", partial(lab.inside, "kept", "cat /v/file"), "kept"),
        ("imagePullPolicy: Always", partial(lab.inside, "always", "echo $IMAGE"), "always2"),
        ("imagePullPolicy: IfNotPresent", partial(lab.inside, "once", "echo $IMAGE"), "once1"),
        ("imagePullPolicy: Never", partial(lab.counts, "never"), []),
        ("the project's Settings", lambda: "before an update" in host.ask("backup", "ls"), True),
        seconds=10,
    )


def curl(client: Host, *words: str) -> str:
    """What curl prints, which is nothing if it cannot connect."""
    command = [*client.inside, "curl", "--silent", "--max-time", "10", "--noproxy", "*", *words]
    return subprocess.run(command, capture_output=True, text=True).stdout


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat")
def test_field_ingresses() -> None:
    """the fields and annotations of Ingresses and Middlewares route, redirect, limit and refuse requests"""
    lab, client, other = Lab(), public("client"), public("other")
    chain, key = (base64.b64encode((OPTIONS.work / name).read_bytes()).decode() for name in ("tls.crt", "tls.key"))
    lab.deploy("ingresses", CLIENT=client.uplink.address, KEY=key, CERTIFICATE=chain)

    def status(url: str, *flags: str, of: Host = client) -> str:
        name, _, path = url.removeprefix("https://").partition("/")
        url = f"{'https' if url.startswith('https') else 'http'}://{name}.localhost/{path}"
        proxy = ["--connect-to", f"::{lab.host.uplink.address}:", "-o", "/dev/null", "-w", "%{http_code}"]
        code = curl(of, *proxy, *flags, url)
        return "redirect" if code.startswith("30") else code

    def at_once(url: str, count: int) -> set[str]:
        with ThreadPoolExecutor(count) as pool:
            return set(pool.map(status, [url] * count))

    answers = {"plain": "200", "absent": "404", "secure": "200", "stated": "200", "both": "200", "tls": "redirect"}
    answers |= {"paths/exact": "200", "paths/exact/x": "404", "paths/prefix/x": "200", "paths/prefixed": "404"}
    encrypted = "forced", "entry", "router", "resolver", "redirect"
    listed = "listed", "allow", "white"
    trusted = "--cacert", str(OPTIONS.work / "tls.crt")
    expect(("the pods", partial(lab.ready, "web"), 2))
    expect(
        *((url, partial(status, url), wanted) for url, wanted in answers.items()),
        *((f"secretName of {name}", partial(status, f"https://{name}", *trusted), "200") for name in ("tls", "both")),
        *((name, partial(status, name), "redirect") for name in encrypted),
        *((f"https://{name}", partial(status, f"https://{name}", "--insecure"), "200") for name in encrypted),
        *((name, partial(status, name), "200") for name in listed),
        *((f"{name}, for another client", partial(status, name, of=other), "403") for name in listed),
        ("limit-rps", partial(at_once, "rate", 20), {"200", "429"}),
        ("limit-connections", partial(at_once, "single/slow", 3), {"200", "429"}),
        ("no limit", partial(at_once, "plain/slow", 20), {"200"}),
        seconds=30,
    )


@pytest.mark.long
@pytest.mark.docker
@pytest.mark.packages("socat:socat")
def test_field_services() -> None:
    """the fields of Services, of ports and of NetworkPolicies decide which calls are answered, and by which pod"""
    lab, near, far = Lab(), public("near"), public("far")
    node, one, two = (host.uplink.address for host in (lab.host, near, far))
    (OPTIONS.work / "index.html").write_text("outside")
    near.spawn("queries", "socat", "-u", "UDP-RECV:53", "-")
    for host, port in (near, 7000), (near, 7001), (far, 7000):
        host.spawn(host.name, "busybox", "httpd", "-f", "-p", str(port), "-h", str(OPTIONS.work))
    lab.deploy("services", NEAR=one, FAR=two)

    def call(pod: str, place: str) -> str:
        """The workload that answers. Port numbers after `udp:` are those of UDP."""
        sends = f"echo x | /usr/bin/socat -t2 - {place}" if "udp:" in place else f"timeout 3 wget -qO- {place}"
        return lab.inside(pod, sends).partition("-")[0]

    def pods(service: str) -> int:
        calls = f"for n in 1 2 3 4 5 6 7 8; do echo $(wget -qO- {service}/slow) & done; wait"
        answers = lab.inside("stranger", calls).split()
        return len(set(answers)) if len(answers) == 8 else 0

    def outside(client: Host, place: str) -> str:
        return curl(client, place).partition("-")[0]

    def asks_near(pod: str) -> bool:
        """The cluster's server comes first, and finds no answer."""
        lab.inside(pod, f"timeout 6 nslookup -type=a {pod}.test.")
        return pod.encode() in (OPTIONS.work / "queries.log").read_bytes()

    def datagram() -> str:
        return run(*near.inside, "socat", "-t2", "-", f"UDP:{node}:8053", stdin="x\n").strip()

    def is_headless() -> bool:
        return lab.inside("db-0", "hostname -i") in lab.inside("stranger", "nslookup -type=a members").split()

    calls = [
        ("port, targetPort", "stranger", "web:8", "web"),
        ("a Service's protocol", "stranger", "udp:web:9", "web"),
        ("externalName", "stranger", "alias", "web"),
        ("serviceName, workloads of Settings", "stranger", "db-0.members", "db"),
        ("hostname, subdomain", "stranger", "one.group.default.svc.cluster.local", "one"),
        ("dnsPolicy", "hosted", "web:8", "web"),
        ("from, port", "friend", "guarded:80", "guarded"),
        ("endPort", "friend", "guarded:81", "guarded"),
        ("a policy's protocol", "friend", "udp:guarded:53", "guarded"),
        ("egress", "guarded", f"{one}:7000", "outside"),
        ("no egress: another port", "stranger", f"{one}:7001", "outside"),
        ("no egress: another host", "stranger", f"{two}:7000", "outside"),
    ]
    expect(
        *((field, partial(call, pod, place), wanted) for field, pod, place, wanted in calls),
        ("sessionAffinity", partial(pods, "sticky"), 1),
        ("no sessionAffinity", partial(pods, "web:8"), 2),
        ("clusterIP", is_headless, True),
        ("nodePort", partial(outside, near, f"{node}:30080"), "web"),
        ("LoadBalancer", partial(outside, near, f"{node}:8080"), "web"),
        ("hostPort", partial(outside, lab.host, "127.0.0.1:8081"), "one"),
        ("a container port's protocol", datagram, "one"),
        ("nameservers", partial(asks_near, "friend"), True),
    )
    dropped = [("friend", "guarded:82"), ("stranger", "guarded:80"), ("friend", "db-0.members")]
    dropped += [("guarded", f"{one}:7001"), ("guarded", f"{two}:7000")]
    expect(
        *((f"{pod} calls {place}", partial(call, pod, place), "") for pod, place in dropped),
        ("hostIP", partial(outside, near, f"{node}:8081"), ""),
        ("no nameservers", partial(asks_near, "stranger"), False),
        ("sessionAffinity lasts", partial(pods, "sticky"), 1),
        seconds=0,
    )
