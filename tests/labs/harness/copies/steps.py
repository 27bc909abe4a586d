"""The steps of a sequence. Each begins and ends with a running service, and tells the oracle what to expect."""

import io
import json
import random
import tarfile
import time
from collections.abc import Callable

from harness.checks import require
from harness.copies.cluster import SPARE, VOLUMES, Cluster, boot, listing, note, wait
from harness.copies.oracle import Data
from harness.hosts import Host


class Sequence(Cluster):
    def __init__(self, seed: int) -> None:
        super().__init__("auto" if seed % 2 else "ask")
        self.seed, self.random = seed, random.Random(seed)
        # The cluster's backups of the first volume by id, oldest first, and the ids of the spare cluster's.
        self.backups: dict[str, Data] = {}
        self.foreign: set[str] = set()
        # What each import or restore replaced, and the volumes to name in its rollback.
        self.replaced: list[tuple[list[Data], list[str]]] = []
        # The first rows of removed volumes.
        self.removed: set[str] = set()

    def play(self, steps: list[str]) -> None:
        self.deploy()
        self.settle()
        for number, name in enumerate([*steps, "heal", "stop"], 1):
            note(f"== step {number}: {name}")
            # A step's draws must not depend on how many the steps before it needed.
            self.random.seed(f"{self.seed} {number}")
            self.entry = self.random.choice(self.connected())
            STEPS[name](self)
            self.settle(may_fail_over=name in ("cut", "heal", "backup", "schedule", "drill"))
            self.removed.discard(self.oracle.current.rows[0])
        wait("no standby copy outlives its volume", lambda: not self.standby_origins() & self.removed)

    def maybe(self, chance: float = 0.5) -> bool:
        return self.random.random() < chance

    def halt(self, command: str = "stop") -> None:
        # The command fails, but takes effect, if a host that is away may still have a replica.
        self.attempt(command, "p")
        wait("the service has stopped", lambda: not self.writers())
        self.oracle.follow(self.ignored, None)

    def update(self) -> None:
        self.revision += 1
        self.deploy()

    def rename(self) -> None:
        self.service += "x"
        self.deploy("--remove-orphans")

    def stop(self) -> None:
        self.halt()
        self.insist("start", "p")

    def down(self) -> None:
        self.halt("down")
        if self.maybe():
            self.insist("rollback", f"p/{self.service}")
        else:
            self.deploy()

    def remove(self) -> None:
        """Removes the volumes, then rolls that back or begins anew."""
        now = " --now" if self.maybe(0.3) else ""
        if self.maybe(0.7):
            done = self.attempt(f"down -v{now}", "--yes")
        else:
            self.halt("down")
            done = self.attempt(f"volume rm{now}", " ".join(VOLUMES))
        if not done:
            self.heal()
            wait("the volumes are removed", lambda: self.attempt(f"down -v{now}", "--yes") or self.is_bare(), pause=2)
        self.replaced.clear()
        self.removed.add(self.oracle.current.rows[0])
        wait("all hosts know of the removal", self.is_bare)
        if now or self.maybe(0.3):
            wait("no standby copy outlives its volume", lambda: not self.standby_origins())
            if self.backups and self.maybe():
                self.restore_once()
            else:
                self.oracle.expected = [Data("an empty volume", [])]
                # `deploy` does not create a volume that has a backup.
                for volume in VOLUMES if self.backups else []:
                    self.insist("volume create", volume)
            self.deploy()
            return
        if not self.away and self.maybe():
            self.cut(self.holder(), power=self.maybe())
        self.insist("rollback", "p" if self.service == "db" else f"p/{self.service}")

    def is_bare(self) -> bool:
        return not any(self.active(host) for host in self.connected())

    def move(self) -> None:
        to = self.random.choice(self.others())
        if self.attempt("volume move", f"{self.random.choice(['p', *VOLUMES])} --node {to.name}"):
            self.settle()
            require(self.holder() is to, f"the service did not move to {to.name}")

    def tidy(self) -> None:
        """Removes the unused copies, and may roll that back. Neither concerns the running service."""
        for each in listing(self.entry, "volume ls"):
            for copy in each["copies"]:
                if not copy["counts"] and copy["reachable"]:
                    self.replaced.clear()
                    self.attempt("volume rm --node", f"{copy['node_name']} {each['volume']}")
            if each.get("aside"):
                self.replaced.clear()
                self.attempt("volume rm --older", each["volume"])
        if self.maybe(0.3):
            self.attempt("rollback", VOLUMES[0])

    def await_standby(self) -> None:
        # A node keeps an older copy in place while it has no room, and gets no standby copy then.
        if self.safe < self.oracle.current.begun:
            unused = [copy for each in listing(self.entry, "volume ls") for copy in each["copies"]]
            if {copy["node_name"] for copy in unused} >= {host.name for host in self.others()}:
                self.tidy()
        wait("a standby copy is up to date", lambda: self.standby_moment() > self.oracle.current.begun, pause=2)
        self.safe = self.standby_moment()

    def promote(self, flags: str = "") -> bool:
        done = self.attempt(f"volume promote {flags}".strip(), self.random.choice(["p", *VOLUMES]))
        if done:
            self.oracle.expected = [Data("the standby copy", self.oracle.current.rows, self.safe)]
        return done

    def force(self) -> None:
        if self.maybe() and not self.away:
            self.await_standby()
        # A replica that an update has started since must be judged before the promotion changes what is expected.
        self.settle()
        old = self.holder()
        if self.promote() or self.promote("--force"):
            wait("all hosts know of the promotion", lambda: all(old.name not in self.active(h) for h in self.others()))

    def lose(self) -> None:
        """The host with the data goes away, and stays away if another takes over."""
        self.heal()
        self.settle(may_fail_over=True)
        if protected := self.maybe(0.7):
            self.await_standby()
            wait("no voter is missing", lambda: not any("voter" in lapse for lapse in self.lapses()))
        old = self.holder()
        self.cut(old, power=self.maybe())
        if self.failover == "auto":
            if not protected:
                self.heal()
            self.settle(may_fail_over=True)
        elif self.promote():
            self.ignored.add(old.name)
        else:
            require(not protected or "--at" in self.output, "`promote` refused a current copy and named no choices")
            self.heal()

    def cut_other(self) -> None:
        self.heal()
        self.settle(may_fail_over=True)
        self.cut(self.random.choice(self.others()), power=self.maybe())

    def drain(self) -> None:
        old = self.holder()
        if self.attempt("drain", old.name):
            self.settle()
            require(self.holder() is not old, f"the service stayed on {old.name}")
        self.insist("uncordon", old.name)

    def leave(self) -> None:
        """A new host replaces one that leaves."""
        self.heal()
        old = self.random.choice(self.hosts)
        self.join()
        self.insist("drain", old.name)
        self.settle()
        self.insist("leave", on=old)
        self.hosts.remove(old)
        self.entry = self.hosts[0]
        self.replaced.clear()
        self.agree()

    def import_(self) -> None:
        row = f"{time.time():.6f}"
        self.oracle.acknowledged[row] = float("-inf")
        with tarfile.open("rows.tar", "w") as archive:
            member = tarfile.TarInfo("rows")
            member.size = len(row) + 1
            archive.addfile(member, io.BytesIO(f"{row} ".encode()))
        self.halt()
        for volume in VOLUMES:
            self.insist("volume import", f"{volume} --force -i rows.tar")
        self.replaced.append((self.oracle.expected, VOLUMES))
        self.oracle.expected = [Data("the archive", [row])]
        self.start_or_undo()

    def start_or_undo(self) -> None:
        if self.maybe():
            self.insist("start", "p")
            self.settle()
            if self.maybe():
                return
            self.halt()
        while self.replaced and self.maybe(0.7):
            data, volumes = self.replaced[-1]
            if not self.attempt("rollback", volumes[0]):
                break
            for volume in volumes[1:]:
                self.insist("rollback", volume)
            self.oracle.expected = data
            self.replaced.pop()
        self.insist("start", "p")

    def listed_backups(self) -> list[str]:
        listed = json.loads(self.entry.ask("backup", "ls", VOLUMES[0], "--json"))
        return [each["id"] for each in sorted(listed, key=lambda each: each["at"]) if each["volume"] == VOLUMES[0]]

    def record_backups(self, begun: float) -> None:
        listed = self.listed_backups()
        require(self.foreign <= set(listed), "the cluster removed backups of the spare cluster")
        self.oracle.follow(self.ignored, None)
        rows, now = self.oracle.current.rows, time.time()
        own = [each for each in listed if each not in self.foreign]
        self.backups = {each: self.backups.get(each, Data(f"backup {each}", rows, begun, now)) for each in own}

    def backup(self) -> None:
        begun, before = time.time(), set(self.backups)
        self.insist("backup run", "p")
        self.record_backups(begun)
        require(set(self.backups) > before, "`backup run` added no backup, or removed one")

    def prune(self, doomed: set[str], spare: Host | None = None) -> None:
        # The second deploy ends the schedule, and a spare host gets no standby copies.
        consent = "--accept fewer-copies"
        self.deploy(consent if spare else "", schedule=True, spare=spare)
        wait("`keep` removes the last backup", lambda: not doomed & set(self.listed_backups()), pause=3)
        self.deploy(consent, spare=spare)

    def schedule(self) -> None:
        self.backup()
        begun = time.time()
        self.prune({list(self.backups)[-1]})
        self.record_backups(begun)
        require(any(data.since == begun for data in self.backups.values()), "`keep` removed the newest backup")

    def restore(self) -> None:
        if not self.backups:
            self.backup()
        self.halt()
        for _ in range(self.random.randint(1, 2)):
            self.replaced.append((self.oracle.expected, VOLUMES[:1]))
            self.restore_once()
        self.start_or_undo()

    def restore_once(self) -> None:
        backups, chosen = list(self.backups.values()), self.random.choice(list(self.backups))
        # Without an id, a user means the newest backup, or the newest one of the present data.
        allowed = backups[-1:]
        for present in self.oracle.expected:
            known = set(self.oracle.certain(present))
            allowed += [data for data in backups if set(self.oracle.certain(data)) <= known][-1:]
        if self.maybe() or not self.attempt("backup restore", "p"):
            self.insist("backup restore --at", f"{chosen} {VOLUMES[0]}")
            allowed = [self.backups[chosen]]
        self.oracle.expected = allowed

    def drill(self) -> None:
        """A second cluster recovers from the target, and backs up to it with `keep`. A sequence has one drill."""
        if self.foreign:
            return self.schedule()
        self.backup()
        newest, spare = list(self.backups)[-1], boot(SPARE)
        self.add_target(spare)
        if not self.attempt("backup recover", "t", spare):
            if "--at" in self.output:
                self.insist("backup restore --at", f"{newest} {VOLUMES[0]}", spare)
                self.insist("start", "p", spare)
            else:
                self.insist("backup recover", "t", spare)
        wait("the recovered service runs", lambda: any(each.host == SPARE for each in self.oracle.read()))
        self.insist("backup run", "p", spare)
        self.prune(set(self.listed_backups()) - set(self.backups), spare)
        self.insist("down", "p", spare)
        listed = set(self.listed_backups())
        require(set(self.backups) <= listed, "the spare cluster removed backups of the first")
        self.oracle.check(next(each for each in self.oracle.read() if each.host == SPARE), [self.backups[newest]])
        self.foreign = listed - set(self.backups)


STEPS: dict[str, Callable[[Sequence], None]] = {
    "update": Sequence.update,
    "rename": Sequence.rename,
    "stop": Sequence.stop,
    "down": Sequence.down,
    "remove": Sequence.remove,
    "move": Sequence.move,
    "tidy": Sequence.tidy,
    "force": Sequence.force,
    "lose": Sequence.lose,
    "cut": Sequence.cut_other,
    "heal": Sequence.heal,
    "drain": Sequence.drain,
    "leave": Sequence.leave,
    "import": Sequence.import_,
    "backup": Sequence.backup,
    "schedule": Sequence.schedule,
    "restore": Sequence.restore,
    "drill": Sequence.drill,
}


def plan(seed: int, length: int) -> list[str]:
    """Steps that choose a copy are twice as likely as the others."""
    return random.Random(seed).choices([*STEPS, "remove", "move", "force", "lose", "restore"], k=length)
