"""Prints the list of parts, and the summary of a run."""

from collections import Counter, defaultdict

from history import History, Record
from parts import Part
from results import Result

NAMED = 5


def listing(parts: list[Part], history: History) -> None:
    print(f"{'PART':<40}{'SUBJECTS':<24}{'WHEN':<9}LAST RESULT")
    seconds = Counter[str]()
    for part in parts:
        record = history.get(part.name)
        last = f"{record.result.outcome} on {record.revision} in {record.seconds} s" if record else "not run"
        print(f"{part.name:<39} {','.join(part.subjects):<24}{part.when:<9}{last}")
        seconds.update(dict.fromkeys(part.subjects, record.seconds if record else 0))
    minutes = ", ".join(f"{subject} {count / 60:.0f}" for subject, count in seconds.most_common() if count)
    print(f"{len(parts)} parts" + (f"; minutes of their last runs, one after the other: {minutes}" if minutes else ""))


def some(names: list[str]) -> str:
    return ", ".join(names[:NAMED]) + (f" and {len(names) - NAMED} more" if names[NAMED:] else "")


def summary(parts: list[Part], records: dict[Part, Record], history: History, may_skip: bool) -> bool:
    """Returns whether the run succeeded: it has ended, nothing has failed, and something has passed."""
    print("\n==> summary")
    total, reasons = Result(), defaultdict(list)
    for part, record in records.items():
        total.add(record.result)
        for test in record.result.failed:
            print(f"failed: {test} ({history.log(part.name)})")
    for test, reason in total.skipped.items():
        reasons[reason].append(test)
    for reason, tests in reasons.items():
        print(f"skipped: {some(tests)}: {reason}")
    if missing := [part.name for part in parts if part not in records]:
        print(f"not run: {some(missing)}")
    for commit, count in Counter(each.revision for each in records.values() if each.result.outcome == "passed").items():
        print(f"{count} of {len(parts)} parts passed on {commit}")
    print(f"tests and labs: {total}; their parts took {sum(each.seconds for each in records.values())} s")
    if total.skipped and not may_skip:
        print("error: this run may skip nothing; give this machine what the skipped tests need")
        return False
    return total.passed > 0 and not total.failed and not missing
