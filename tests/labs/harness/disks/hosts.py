"""A host with an ext4 disk of its own, which can lose power, fail, hang, fill, and go back to a snapshot."""

import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
import uuid
from pathlib import Path

from harness.checks import run, until
from harness.hosts import POWER_OFF, Host
from harness.network import Uplink
from harness.options import OPTIONS

# From linux/fs.h, linux/ext4.h and linux/major.h.
FIFREEZE, FITHAW, EXT4_IOC_SHUTDOWN, NOLOGFLUSH, LOOP_MAJOR = 0xC0045877, 0xC0045878, 0x8004587D, 2, 7
CGROUPS = Path("/sys/fs/cgroup")

# Process 1 of a host. Its mounts end with it, and the loop device with them.
INIT = """mount -o loop,errors=remount-ro,noinit_itable "$1" "$2"
mount -t tmpfs run /run
mount -t tmpfs shm /dev/shm
echo "$3" >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
# Without an engine: a clone's replicas would share their cgroups with those of the original.
[ "$4" = True ] || umount --lazy /sys/fs/cgroup
mount --make-rshared /
touch "/run/booted-$3"
sleep infinity & wait
"""
RESTART_ALWAYS = 'while :; do setsid "$@"; sleep 1; done'


class DiskHost(Host):
    """Each boot has new processes, mounts and tmpfs. The daemon's and the engine's data are on the disk."""

    def __init__(self, name: str, *, has_engine: bool = False, size: str = "1G") -> None:
        super().__init__(name)
        self.uplink = Uplink(self, "198.51.100")
        self.node, self.has_engine, self.boot_id = name, has_engine, ""
        self.api = f"unix://{OPTIONS.work}/{name}.sock"
        self.image = OPTIONS.work / f"{name}.img"
        # `isolation.thaw_disks` reads this link.
        self.frozen = OPTIONS.work / f"{name}.frozen"
        # The same on all hosts, as a clone needs it.
        self.mount = OPTIONS.work / "disk"
        self.mount.mkdir(exist_ok=True)
        self.init: subprocess.Popen[bytes] | None = None
        run("mkfs.ext4", "-q", "-m", "0", str(self.image), size)

    def file(self, path: Path | str) -> Path:
        """Where the lab finds a path of this host."""
        assert self.init, f"{self.name} is off"
        return Path(f"/proc/{self.init.pid}/root{path}")

    def power_on(self, boot_id: str = "") -> None:
        self.boot_id = boot_id or str(uuid.uuid4())
        apart = ["unshare", "--mount", "--ipc", "--pid", "--kill-child", "--mount-proc"]
        arguments = [str(self.image), str(self.mount), self.boot_id, str(self.has_engine)]
        self.init = self.spawn(self.name, *apart, "bash", "-ec", INIT, "init", *arguments)
        until(f"{self.name} has mounted its disk", self.file(f"/run/booted-{self.boot_id}").exists)
        own = f"/proc/{self.init.pid}/ns"
        self.inside = [*self.inside, f"--mount={own}/mnt", f"--ipc={own}/ipc", f"--pid={own}/pid_for_children"]
        with contextlib.suppress(FileNotFoundError):
            assert not self.file(self.mount / "unsynced").read_text(), "an unsynced write has survived the power cut"

    def start_engine(self) -> None:
        self.engine = f"unix://{OPTIONS.work}/{self.name}-engine.sock"
        self.spawn(f"{self.name}-engine", "dockerd", "--data-root", f"{self.mount}/docker", "--host", self.engine)
        until(f"the engine of {self.name} answers", lambda: self.docker("info"))

    def stop_engine(self) -> None:
        self.sh("kill $(cat /run/docker.pid)")
        until(f"the engine of {self.name} has ended", lambda: not self.file("/run/docker.pid").exists())

    def start(self, *flags: str, name: str = "") -> None:
        """The daemon is restarted whenever it ends, as by its unit of systemd."""
        self.nft("add table inet off; delete table inet off")
        own = ["--name", name or self.node, "--data-dir", f"{self.mount}/dunlin", "--api", self.api]
        own += ["--runtime", "docker" if self.has_engine else "process", "--no-mdns", "--no-port-mapping"]
        daemon = ["env", f"DOCKER_HOST={self.engine}", self.binary, "up", *own, *flags]
        self.daemon = self.spawn(self.name, "sh", "-c", RESTART_ALWAYS, "sh", *daemon)

    def control(self, request: int, argument: int = 0) -> None:
        folder = os.open(self.file(self.mount), os.O_RDONLY)
        try:
            # On any other file system, these requests would stop the machine that runs the lab.
            assert os.major(os.fstat(folder).st_dev) == LOOP_MAJOR and os.path.ismount(self.file(self.mount))
            fcntl.ioctl(folder, request, struct.pack("I", argument))
        finally:
            os.close(folder)

    def device(self) -> str:
        return run("losetup", "--noheadings", "--output", "NAME", "--associated", str(self.image)).strip()

    def turn_read_only(self) -> None:
        """A real error of ext4, after which `statvfs` may still call the disk writable."""
        Path("/sys/fs/ext4", Path(self.device()).name, "trigger_fs_error").write_text("lab")
        self.sh(f"! touch {self.mount}/probe")

    def hang(self) -> None:
        """Each write blocks, and no signal ends its process."""
        self.frozen.symlink_to(self.device())
        self.control(FIFREEZE)

    def thaw(self) -> None:
        if self.frozen.is_symlink():
            self.control(FITHAW)
            self.frozen.unlink()

    def fill(self) -> None:
        """Like a runaway log, the filler also takes each block that becomes free."""
        disk, filler = self.file(self.mount), f"{self.mount}/filler"
        self.sh(f"fallocate --length {shutil.disk_usage(disk).free - (16 << 20)} {filler}")
        self.spawn("filler", "sh", "-c", f"while :; do dd if=/dev/zero bs=4k >>{filler}; sleep 0.2; done 2>/dev/null")
        until(f"the disk of {self.name} is full", lambda: shutil.disk_usage(disk).free == 0)

    def snapshot(self) -> Path:
        self.hang()
        run("cp", str(self.image), str(snapshot := self.image.with_suffix(".snapshot")))
        self.thaw()
        return snapshot

    def revert(self, snapshot: Path) -> None:
        assert not self.init, f"{self.name} is on"
        snapshot.replace(self.image)

    def power_off(self) -> None:
        cut_power(self)

    def drop_unsynced_writes(self) -> None:
        self.thaw()
        # A disk that has failed takes neither the file nor the request.
        with contextlib.suppress(OSError):
            self.file(self.mount / "unsynced").write_text("The next boot must not find this.")
        with contextlib.suppress(OSError):
            self.control(EXT4_IOC_SHUTDOWN, NOLOGFLUSH)

    def end_processes(self) -> None:
        assert self.init
        containers = [each.name for each in self.file("/run/docker/runtime-runc/moby").glob("*")]
        groups = [group for each in containers for group in CGROUPS.glob(f"*/docker/{each}")]
        self.init.kill()
        self.init.wait()
        self.init, self.inside = None, self.inside[:2]

        def is_released() -> bool:
            # With cgroups of version 1, a paused container outlives SIGKILL.
            for state in filter(Path.exists, (group / "freezer.state" for group in groups)):
                state.write_text("THAWED")
            return not self.device()

        until(f"the disk of {self.name} is released", is_released)
        for group in groups:
            with contextlib.suppress(OSError):
                group.rmdir()


def cut_power(*hosts: DiskHost) -> None:
    """The network goes first, so that no client or peer hears of the disk's end."""
    for host in hosts:
        host.nft(POWER_OFF)
    for host in hosts:
        host.drop_unsynced_writes()
    for host in hosts:
        host.end_processes()


def boot(*hosts: DiskHost) -> None:
    for host in hosts:
        check = subprocess.run(["e2fsck", "-p", host.image], capture_output=True, text=True)
        assert check.returncode in (0, 1), f"the disk of {host.name} is beyond repair: {check.stdout}"
        host.power_on()
        if host.has_engine:
            host.start_engine()
    for host in hosts:
        host.start()
