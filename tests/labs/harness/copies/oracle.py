"""The database of a sequence, and an oracle that knows its acknowledged rows and nothing of Dunlin's lineage."""

import math
from dataclasses import dataclass, field
from pathlib import Path

from harness.checks import require

# Writes each row to its log, then to its data, then acknowledges it in a journal outside the volumes. A row is the
# time at which it was begun. The loop starts no process, so it is cheap enough to run during every command.
DATABASE = r"""set -e
export LC_ALL=C
exec 3>>"$DUNLIN_VOLUME_LOG/rows" 4>>"$DUNLIN_VOLUME_DATA/rows" 5>"$1/$EPOCHREALTIME-$DUNLIN_NODE-$$" 6<> <(:)
log=$(<"$DUNLIN_VOLUME_LOG/rows") data=$(<"$DUNLIN_VOLUME_DATA/rows")
printf '%s\n%s\n' "$log" "$data" >&5
printf %s "${log:${#data}}" >&4
while :; do
  row=$EPOCHREALTIME
  printf '%s ' "$row" >&3
  printf '%s ' "$row" >&4
  echo "$row $EPOCHREALTIME" >&5
  read -rt 0.05 -u 6 || :
done
"""


@dataclass(frozen=True)
class Data:
    """The rows of one history, at a moment between `since` and `until`. The list grows while its replica runs."""

    what: str
    rows: list[str]
    since: float = math.inf
    until: float = math.inf


@dataclass
class Replica:
    host: str
    pid: str
    begun: float
    log: list[str]
    data: list[str]
    rows: list[str] = field(default_factory=list)
    judged: bool = False

    def runs(self) -> bool:
        return Path("/proc", self.pid).exists()

    def wrote_after(self, moment: float) -> bool:
        return len(self.rows) > len(self.log) and float(self.rows[-1]) > moment


def describe(rows: list[str]) -> str:
    return f"{len(rows)} rows ({rows[0]} to {rows[-1]})" if rows else "no rows"


class Oracle:
    def __init__(self, journals: Path) -> None:
        journals.mkdir()
        self.journals = journals
        self.replicas: dict[str, Replica] = {}
        self.acknowledged: dict[str, float] = {}
        # The next replica must begin with one of these.
        self.expected = [Data("an empty volume", [])]
        self.current = Replica("", "none", 0, [], [])

    def read(self) -> list[Replica]:
        """Returns all replicas that have ever started, in that order."""
        for journal in sorted(self.journals.iterdir()):
            lines = [line.split() for line in journal.read_text().split("\n")[:-1]]
            if len(lines) < 2:
                continue
            begun, host, pid = journal.name.split("-")
            replica = self.replicas.setdefault(journal.name, Replica(host, pid, float(begun), lines[0], lines[1]))
            replica.rows[:] = replica.log + [row for row, _ in lines[2:]]
            self.acknowledged.update((row, float(at)) for row, at in lines[2:])
        return list(self.replicas.values())

    def certain(self, data: Data) -> list[str]:
        """The rows that every copy of this data has."""
        ends = [at for at, row in enumerate(data.rows, 1) if self.acknowledged.get(row, math.inf) < data.since]
        return data.rows[: max(ends, default=0)]

    def fits(self, rows: list[str], data: Data) -> bool:
        if rows and rows[-1] not in self.acknowledged:
            rows = rows[:-1]
        is_prefix = rows == data.rows[: len(rows)]
        return is_prefix and len(rows) >= len(self.certain(data)) and all(float(row) <= data.until for row in rows)

    def check(self, replica: Replica, allowed: list[Data]) -> None:
        found = f"the replica on {replica.host} began with {describe(replica.log)}"
        torn = f"two moments: {found} in its log, but {describe(replica.data)} in its data"
        require(replica.data in (replica.log, replica.log[:-1]), torn)
        wanted = " or ".join(f"{data.what}, {describe(self.certain(data))}" for data in allowed)
        require(any(self.fits(replica.log, data) for data in allowed), f"wrong data: {found}; expected {wanted}")

    def follow(self, ignored: set[str], failover: float | None) -> None:
        """Checks the new replicas of all but the ignored hosts. A failover may lose the writes after that moment."""
        for replica in self.read():
            if not replica.judged and replica.host not in ignored:
                allowed = list(self.expected)
                if failover is not None and replica.host != self.current.host:
                    require(not self.current.wrote_after(replica.begun), "two writers during an automatic failover")
                    allowed.append(Data("the standby copy", self.current.rows, failover))
                self.check(replica, allowed)
                self.current, self.expected = replica, [Data(f"all that {replica.host} acknowledged", replica.rows)]
            replica.judged = True
