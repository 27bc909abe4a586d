"""Linux renames nothing across the border of a Btrfs subvolume or of a folder with a project quota."""

import json
from pathlib import Path

import pytest

from harness.hosts import public
from harness.options import OPTIONS

pytestmark = [pytest.mark.long, pytest.mark.packages("mkfs.btrfs:btrfs-progs", "mkfs.xfs:xfsprogs", "chattr:e2fsprogs")]

MAKE_FOLDER = {"btrfs": "btrfs subvolume create data", "xfs": "mkdir data; chattr +P -p 7 data"}


@pytest.mark.parametrize("system", MAKE_FOLDER)
def test_folder_border(system: str) -> None:
    """a restore, its rollback and the restore of one file work in such a folder"""
    host = public("a")
    host.start()
    (disk := OPTIONS.work / "disk").mkdir()
    host.sh(f"cd {OPTIONS.work}; truncate -s 1G image; mkfs.{system} -q image; mount -o loop image disk")
    (shop := disk / "shop").mkdir()
    host.sh(f"cd {shop}; {MAKE_FOLDER[system]}")
    keys = {"runtime": "process", "protect": ["/data"]}
    app = {"command": "sleep 999", "volumes": ["./data:/data"], "x-dunlin": keys}
    (shop / "compose.yaml").write_text(json.dumps({"services": {"app": app}}))
    orders = shop / "data/orders"
    orders.write_text("saved")
    host.ask("backup", "target", "add", "store", f"{OPTIONS.work}/store")
    host.ask("deploy", "-f", str(shop / "compose.yaml"))
    host.ask("backup", "run", "shop")
    host.ask("stop", "shop")
    orders.write_text("later")

    host.ask("backup", "restore", "shop")
    assert orders.read_text() == "saved"
    host.ask("rollback", "shop/data")
    assert orders.read_text() == "later"
    host.ask("backup", "restore", "shop/data", "--path", "orders")
    assert orders.read_text() == "saved"
    host.ask("start", "shop")
    assert names(shop) == ["compose.yaml", "data"]
    assert names(shop / "data") == [".dunlin-replaced", "orders"]


def names(folder: Path) -> list[str]:
    return sorted(entry.name for entry in folder.iterdir())
