"""Builds images from Debian's packages without an engine or a registry, caches them, and loads them into engines.

A recipe's packages are unpacked over its parent's files. Their maintainer scripts do not run, since those take minutes.
`recipes/FOLDER/setup` does the little that they would, in a chroot in which its folder is `/recipe`.
"""

import fcntl
import hashlib
import io
import json
import os
import platform
import shutil
import subprocess
import tarfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from fnmatch import fnmatch
from functools import cached_property
from pathlib import Path
from typing import Any

from harness import options

RECIPES = Path(__file__).with_name("recipes")
CACHE = options.CACHE / "images"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Large dependencies that only maintainer scripts, init systems and PostgreSQL's optional compiler use.
UNUSED_PACKAGES = ["perl*", "libperl*", "*-perl", "systemd*", "libsystemd-shared", "dpkg", "iproute2", "passwd"]
UNUSED_PACKAGES += [
    "locales*",
    "libc-l10n",
    "libllvm*",
    "libz3*",
    "libdb5*",
    "libmagic*",
    "libcryptsetup*",
    "galera*",
    "git-man",
]
UNUSED_FILES = ["./usr/share/doc", "./usr/share/info", "./usr/share/locale", "./usr/share/man", "*/gconv", "*/bitcode"]


@dataclass(frozen=True)
class Image:
    tag: str
    folder: str = ""
    parent: "Image | None" = None
    packages: str = ""
    # Packages that come without their dependencies.
    bare_packages: str = ""
    # A package of conda-forge, which `setup` finds in /recipe/conda.
    conda: str = ""
    # As in the OCI's image configuration. Nothing is inherited.
    config: dict[str, Any] = field(default_factory=dict)

    @property
    def lineage(self) -> list["Image"]:
        return [*(self.parent.lineage if self.parent else []), self]

    @cached_property
    def cached(self) -> Path:
        """The folder with `layer.tar`, its digest, and the names of its packages."""
        system = platform.freedesktop_os_release().get("VERSION_CODENAME"), platform.machine()
        recipe = system, self.parent and self.parent.cached.name, self.packages, self.bare_packages, self.conda
        files = [Path(__file__), *(sorted((RECIPES / self.folder).iterdir()) if self.folder else [])]
        digest = hashlib.sha256(repr((recipe, [(file.name, file.read_bytes()) for file in files])).encode())
        return CACHE / f"{self.tag.split('/')[-1].replace(':', '-')}-{digest.hexdigest()[:16]}"


def call(*words: str | Path, cwd: Path | None = None) -> str:
    done = subprocess.run(words, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"`{' '.join(map(str, words))}` failed:\n{done.stdout}{done.stderr}")
    return done.stdout


class Apt:
    """This machine's sources, as a system without any package sees them. It takes none of the machine's locks."""

    def __init__(self, folder: Path) -> None:
        (folder / "lists/partial").mkdir(parents=True)
        (folder / "status").touch()
        settings = [f"Dir::State={folder}", f"Dir::State::status={folder}/status", f"Dir::Cache={folder}"]
        settings += ["Dir::Cache::pkgcache=packages.bin", "Acquire::Languages=none", "Acquire::Retries=3"]
        self.command = ["apt-get", "--quiet", "--no-install-recommends", *(f"-o{each}" for each in settings)]
        # Unreachable sources of other vendors do not matter, and a missing package fails below.
        subprocess.run([*self.command, "update"], stdout=subprocess.DEVNULL)

    def closure(self, packages: list[str]) -> set[str]:
        lines = call(*self.command, "--simulate", "install", *packages).splitlines()
        names = {line.split()[1] for line in lines if line.startswith("Inst ")}
        return {name for name in names if not any(fnmatch(name, pattern) for pattern in UNUSED_PACKAGES)}

    def unpack(self, packages: set[str], downloads: Path, root: Path) -> None:
        downloads.mkdir()
        call(*self.command, "download", *packages, cwd=downloads)
        script = 'dpkg-deb --fsys-tarfile "$0" | tar --extract --keep-directory-symlink "$@"'
        flags = ["--directory", str(root), *(f"--exclude={pattern}" for pattern in UNUSED_FILES)]
        with ThreadPoolExecutor(os.cpu_count()) as pool:
            list(pool.map(lambda deb: call("bash", "-o", "pipefail", "-c", script, deb, *flags), downloads.iterdir()))


def change_times(root: Path) -> dict[str, int]:
    paths = (Path(folder, name) for folder, folders, files in os.walk(root) for name in folders + files)
    return {str(path.relative_to(root)): path.lstat().st_ctime_ns for path in paths}


def build_layer(image: Image, apt: Apt, work: Path) -> None:
    root, result = work / "root", work / "result"
    root.mkdir(parents=True)
    result.mkdir()
    packages = apt.closure(image.packages.split()) | set(image.bare_packages.split())
    for ancestor in image.lineage[:-1]:
        call("tar", "--extract", "--numeric-owner", "--file", ancestor.cached / "layer.tar", "--directory", root)
        packages -= set((ancestor.cached / "packages").read_text().split())
    inherited = change_times(root)
    if not image.parent:
        for name in "bin", "sbin", "lib", "lib64":
            (root / "usr" / name).mkdir(parents=True)
            (root / name).symlink_to(f"usr/{name}")
    if packages:
        apt.unpack(packages, work / "downloads", root)
    if image.folder:
        recipe = shutil.copytree(RECIPES / image.folder, root / "recipe")
        if image.conda:
            flags = ["--yes", "--no-deps", "--override-channels", "--channel", "conda-forge"]
            call("micromamba", "create", *flags, "--prefix", recipe / "conda", image.conda)
        call("chroot", root, "/usr/bin/env", "-i", f"PATH={PATH}", "bash", "-eu", "/recipe/setup")
        shutil.rmtree(recipe)
    changed = sorted(name for name, time in change_times(root).items() if inherited.get(name) != time)
    (work / "changed").write_text("\0".join(changed))
    flags = ["--numeric-owner", "--no-recursion", "--null", "--files-from", str(work / "changed")]
    call("tar", "--create", "--file", result / "layer.tar", "--directory", root, *flags)
    with (result / "layer.tar").open("rb") as layer:
        (result / "digest").write_text(f"sha256:{hashlib.file_digest(layer, 'sha256').hexdigest()}")
    (result / "packages").write_text("\n".join(sorted(packages)))
    result.rename(image.cached)


def layers(images: list[Image]) -> list[Image]:
    """The images and their ancestors, each once, parents first."""
    return list({each.cached: each for image in images for each in image.lineage}.values())


def build(images: list[Image]) -> None:
    """Builds what the cache lacks. That needs root and the network."""
    if all(image.cached.exists() for image in layers(images)):
        return
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (missing := [image for image in layers(images) if not image.cached.exists()]):
            return
        # An interrupted build may have left the folder behind.
        shutil.rmtree(work := CACHE / "work", ignore_errors=True)
        apt = Apt(work / "apt")
        for image in missing:
            build_layer(image, apt, work / image.cached.name)
        shutil.rmtree(work)


def load(images: list[Image], engine: str) -> None:
    """Streams one archive to `docker load`, so that a shared layer is sent once."""
    architecture = call("dpkg", "--print-architecture").strip()
    documents: dict[str, Any] = {"manifest.json": []}
    for image in images:
        digests = [(each.cached / "digest").read_text() for each in image.lineage]
        documents[name := f"{image.cached.name}.json"] = {
            "os": "linux",
            "architecture": architecture,
            "config": {"Env": [f"PATH={PATH}"], **image.config},
            "rootfs": {"type": "layers", "diff_ids": digests},
        }
        files = [f"{each.cached.name}.tar" for each in image.lineage]
        documents["manifest.json"].append({"Config": name, "RepoTags": [image.tag], "Layers": files})
    with (
        subprocess.Popen(["docker", "--host", engine, "load", "--quiet"], stdin=subprocess.PIPE) as docker,
        tarfile.open(fileobj=docker.stdin, mode="w|", bufsize=1 << 16) as archive,
    ):
        for name, document in documents.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content := json.dumps(document).encode())
            archive.addfile(entry, io.BytesIO(content))
        for layer in layers(images):
            archive.add(layer.cached / "layer.tar", f"{layer.cached.name}.tar")
    if docker.returncode:
        raise RuntimeError(f"`docker load` failed for the engine at {engine}")
