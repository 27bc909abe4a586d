"""Images that are made of this machine's programs, and clusters whose engines have them."""

import hashlib
import io
import json
import re
import shutil
import tarfile
from collections.abc import Iterable
from pathlib import Path

from harness.checks import require, run, until
from harness.hosts import Host, cluster, public
from harness.options import OPTIONS

IMAGE = "local/tools"
APPLETS = ["sh", "cat", "touch", "sleep", "nc", "ping", "netstat", "nslookup", "head", "md5sum", "ip", "httpd", "wget"]
APPLETS += ["cp", "tee"]

# What the official image does at its first start.
POSTGRES = """#!/bin/sh -e
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  echo "$POSTGRES_PASSWORD" >"$PGDATA.password"
  initdb --auth=scram-sha-256 --pwfile="$PGDATA.password" --no-sync
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -h '*' -k ''
"""

PACKAGES_IMAGE = "local/batch"
USERS = b"root:*:0:0::/root:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\n"
UNUSED = re.compile(r"^/usr/share/(doc|man|locale)/|/jars/(rocksdb|kubernetes|hive|spark-connect)")
ENVIRONMENT = [
    "SPARK_HOME=/opt/spark",
    # All hosts share this machine's cores, so the programs must neither spin nor compile much.
    "OMPI_MCA_mpi_yield_when_idle=1",
    "JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
]


def form(hosts: list[Host], engines: list[Host], *programs: str) -> None:
    """Starts a cluster whose engines have an image of busybox and these programs of this machine."""
    paths = [shutil.which(name) or name for name in programs]
    libraries = {word for path in paths for word in run("ldd", path).split() if word.startswith("/")}
    with tarfile.open(image := OPTIONS.work / "image.tar", "w", dereference=True) as archive:
        archive.add(shutil.which("busybox") or "busybox", "bin/busybox")
        for name in APPLETS:
            link = tarfile.TarInfo(f"bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            archive.addfile(link)
        for path in *paths, *libraries:
            archive.add(path)
    for host in engines:
        host.start_engine()
    engines[0].docker("import", str(image), IMAGE)
    engines[0].docker("save", "--output", str(image), IMAGE)
    for host in engines[1:]:
        host.docker("load", "--input", str(image))
    hosts[0].start()
    until("the first node answers", hosts[0].nodes)
    ticket = hosts[0].ask("ticket", "--role", "admin", "--uses", "9").split()[-1]
    for host in hosts[1:]:
        host.start("--join", ticket)
    until("all nodes are alive", lambda: all(len(host.alive()) == len(hosts) for host in hosts))


def load_postgres(hosts: list[Host]) -> None:
    """Adds this machine's PostgreSQL to the image that `form` has made."""
    home = max(Path("/usr/lib/postgresql").iterdir())
    programs = [str(home / "bin" / name) for name in ("postgres", "initdb", "psql")]
    libraries = {word for path in programs for word in run("ldd", path).split() if word.startswith("/")}
    modules = [str(home / "lib" / name) for name in ("plpgsql.so", "dict_snowball.so")]
    image = str(OPTIONS.work / "postgres.tar")
    hosts[0].docker("export", "--output", image, hosts[0].docker("create", IMAGE, "sh").strip())
    with tarfile.open(image, "a", dereference=True) as archive:
        for path in *programs, *libraries, *modules, f"/usr/share/postgresql/{home.name}", "/usr/share/zoneinfo/UTC":
            archive.add(path)
        for name, text in ("entry", POSTGRES), ("etc/passwd", "postgres:x:999:999::/:/bin/sh\n"):
            file = tarfile.TarInfo(name)
            file.size, file.mode = len(text), 0o755
            archive.addfile(file, io.BytesIO(text.encode()))
    hosts[0].docker("import", "-c", 'CMD ["/entry"]', "-c", f"ENV PATH=/bin:{home}/bin", image, "postgres:17")
    hosts[0].docker("save", "--output", image, "postgres:17")
    for host in hosts[1:]:
        host.docker("load", "--input", image)


def installed_files(*packages: str) -> set[Path]:
    """The files of these Debian packages of this machine and of their dependencies."""
    listed = run("dpkg-query", "--show", "--showformat", "${Package} ${Pre-Depends},${Depends}\n").splitlines()
    needs = {name: re.findall(r"[a-z][\w.+-]+", rest) for name, rest in (line.split(" ", 1) for line in listed)}
    found = list(packages)
    for name in found:
        found += (needs.keys() & needs.get(name, [])) - set(found)
    paths = [Path(line) for line in run("dpkg-query", "--listfiles", *found).splitlines() if line.startswith("/")]
    return {path.parent.resolve() / path.name for path in paths if path.name and path.exists()}


def add(archive: tarfile.TarFile, name: str, content: bytes) -> None:
    entry = tarfile.TarInfo(name)
    entry.size = len(content)
    archive.addfile(entry, io.BytesIO(content))


def form_with_packages(names: str, *packages: str, spark_home: Path | None = None) -> list[Host]:
    """Starts a cluster whose engines have an image of these packages."""
    files = installed_files("bash", "coreutils", "dash", "grep", "python3", *packages)
    # No package lists the links of `update-alternatives`.
    links = [path for pattern in ("etc/alternatives/*", "usr/bin/*", "usr/lib/*/*") for path in Path("/").glob(pattern)]
    files |= {link for link in links if link.is_symlink() and link.resolve() in files}
    members = {path: path for path in (*files, Path("/tmp"))}
    if spark_home:
        parts = [path for part in ("bin", "jars", "python/lib") for path in (spark_home / part).iterdir()]
        members |= {"/opt/spark" / path.relative_to(spark_home): path for path in parts}
    with tarfile.open(layer := OPTIONS.work / "layer.tar", "w") as archive:
        for name, path in sorted(members.items()):
            if not UNUSED.search(str(name)):
                archive.add(path, name, recursive=False)
        add(archive, "etc/passwd", USERS)
    # An archive as `docker save` writes it spares the engines two copies of a large image.
    with layer.open("rb") as file:
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"]}
    architecture = run("dpkg", "--print-architecture").strip()
    config = {"os": "linux", "architecture": architecture, "rootfs": rootfs, "config": {"Env": ENVIRONMENT}}
    manifest = [{"Config": "config.json", "RepoTags": [f"{PACKAGES_IMAGE}:latest"], "Layers": [layer.name]}]
    with tarfile.open(image := OPTIONS.work / "image.tar", "w") as archive:
        archive.add(layer, layer.name)
        add(archive, "config.json", json.dumps(config).encode())
        add(archive, "manifest.json", json.dumps(manifest).encode())
    layer.unlink()
    hosts = [public(name) for name in names]
    for host in hosts:
        host.start_engine()
    loads = [host.spawn("load", "docker", "--host", host.engine, "load", "--input", str(image)) for host in hosts]
    require(all(load.wait() == 0 for load in loads), "an engine has not loaded the image")
    image.unlink()
    cluster(*hosts)
    return hosts


def with_libraries(*programs: str) -> set[Path]:
    paths = [shutil.which(name) or name for name in programs]
    libraries = [word for path in paths for word in run("ldd", path).split() if word.startswith("/")]
    return {Path(path) for path in paths + libraries}


def engines(*hosts: Host, image: str = "busybox", files: Iterable[Path] = ()) -> None:
    """Starts engines that have an image of this name. It stands in for the public one, with this machine's programs."""
    with tarfile.open(file := OPTIONS.work / "image.tar", "w", dereference=True) as archive:
        archive.add(shutil.which("busybox") or "busybox", "bin/busybox")
        for name in set(run("busybox", "--list").split()) - {"busybox"}:
            link = tarfile.TarInfo(f"bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            archive.addfile(link)
        add(archive, "etc/passwd", b"root:*:0:0::/root:/bin/sh\nnobody:*:65534:65534::/:/bin/false\n")
        add(archive, "etc/group", b"root:*:0:\nnogroup:*:65534:\n")
        for path in sorted({Path("/tmp"), *files}):
            archive.add(path, recursive=False)
    for host in hosts:
        host.start_engine()
    hosts[0].docker("import", str(file), image)
    hosts[0].docker("save", "--output", str(file), image)
    for host in hosts[1:]:
        host.docker("load", "--input", str(file))


def pair(*programs: str) -> tuple[Host, Host]:
    one, two = public("one"), public("two")
    form([one, two], [one, two], *programs)
    return one, two
