#!/usr/bin/env python3
"""Prints the licence notices of the crates in dunlin, for a target such as x86_64-unknown-linux-gnu."""

import argparse
import json
import re
import subprocess
import sys
import textwrap
from dataclasses import dataclass
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
NOTICE_FILE = re.compile(r"((un)?licen[cs]e|copying|copyright|notice)(?!.*\.(rs|ya?ml)$)", re.IGNORECASE)
COPYRIGHT_LINE = re.compile(r"^// *(Copyright .*)$", re.MULTILINE)
# For crates that are published without a licence file.
STANDARD_TEXTS = {"Apache-2.0": TOP / "LICENSE", "MIT": Path(__file__).with_name("MIT.txt")}


@dataclass
class Crate:
    name: str
    licence: str
    source: str
    authors: list[str]
    folder: Path


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked", "--quiet"], cwd=TOP, encoding="utf-8")


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip("\n")


def linked_crates(target: str) -> list[Crate]:
    # The metadata alone would also list the crates of tests, and of features that are off.
    package = ["--package=dunlin"] + ([] if "linux" in target else ["--no-default-features"])
    tree = cargo("tree", *package, "--edges=normal,no-proc-macro", "--prefix=none", f"--target={target}")
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo("metadata", "--format-version=1", f"--filter-platform={target}"))["packages"]
    return [
        Crate(
            name, each["license"] or "", each["repository"] or "", each["authors"], Path(each["manifest_path"]).parent
        )
        for each in packages
        if each["source"] and (name := f"{each['name']} v{each['version']}") in linked
    ]


def standard_notice(crate: Crate) -> list[str]:
    """The copyright lines of a crate's sources, and the standard text of a licence that it offers."""
    offered = re.split(" OR |/", crate.licence)
    text = next((path for licence, path in STANDARD_TEXTS.items() if licence in offered), None)
    if text is None or " AND " in crate.licence:
        sys.exit(f"error: {crate.name} has no licence file; add the text of '{crate.licence}' to {__file__}")
    holders = {line for path in crate.folder.rglob("*.rs") for line in COPYRIGHT_LINE.findall(read(path))}
    authors = ", ".join(crate.authors) or f"the authors of {crate.name}"
    return ["\n".join(sorted(holders)) or f"Copyright {authors}", read(text)]


def notices(crate: Crate) -> list[str]:
    """A crate's own notices, and those of the code that it bundles."""
    files = sorted(path for path in crate.folder.rglob("*") if NOTICE_FILE.match(path.name) and path.is_file())
    has_own = any(path.parent == crate.folder for path in files)
    return [read(path) for path in files] + ([] if has_own else standard_notice(crate))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target")
    crates = linked_crates(parser.parse_args().target)
    print("Dunlin contains Rust's standard library (MIT OR Apache-2.0) and these crates. Their notices follow.\n")
    # Hundreds of crates have the same text, apart from white space.
    texts: dict[str, tuple[str, set[str]]] = {}
    for crate in crates:
        print(f"{crate.name} ({crate.licence}) {crate.source}".rstrip())
        for text in notices(crate):
            texts.setdefault("".join(text.split()), (text, set()))[1].add(crate.name)
    for text, names in texts.values():
        heading = textwrap.fill(", ".join(sorted(names)), 100, break_on_hyphens=False)
        print(f"\n{'=' * 100}\n{heading}\n{'-' * 100}\n{text}")


if __name__ == "__main__":
    main()
