"""Reads the table of steps in .ci/steps.md, and identifies the sources that a step covers."""

import hashlib
import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

TABLE = Path(".ci/steps.md")
TIERS = ("change", "night", "release")

# Both are lists of git's pathspecs.
COVERED_BY_ALL = (
    ".cargo",
    "Cargo.toml",
    "Cargo.lock",
    "build.rs",
    "proto",
    "src",
    "tests/support",
    "scripts/build-portable.sh",
    "scripts/build-rocksdb.sh",
    "scripts/cargo.sh",
    "scripts/install-toolchain.sh",
)
NOT_PRODUCT = (":(exclude,glob)src/**/tests.rs", ":(exclude,glob)src/**/tests/**", ":(exclude,glob)docker/**/*.md")


@dataclass(frozen=True)
class Step:
    name: str
    tier: str
    limit_minutes: float
    is_beside: bool
    is_alone: bool
    needs_server: bool
    command: str
    covers: tuple[str, ...]

    def pathspecs(self) -> tuple[str, ...]:
        if self.covers == (".",):
            return self.covers
        return self.covers + COVERED_BY_ALL + NOT_PRODUCT

    def fingerprint(self) -> str:
        """A hash of the command and of the covered files as they are now, committed or not."""
        digest = hashlib.sha256(self.command.encode())
        for path in tracked_files(*self.pathspecs()):
            digest.update(os.fsencode(path) + b"\0")
            if path.is_file():
                digest.update(hashlib.sha256(path.read_bytes()).digest())
        return digest.hexdigest()[:12]


def read_steps() -> list[Step]:
    _, _, table = TABLE.read_text().partition("\n## Steps\n")
    rows = [line for line in table.splitlines() if line.strip()]
    # The first two rows are the heading and its rule.
    steps = [parse_row(row) for row in rows[2:]]

    names = {step.name for step in steps}
    if not steps or len(names) < len(steps):
        raise SystemExit(f"{TABLE} needs a table below '## Steps', with one row for each name")
    return steps


def parse_row(row: str) -> Step:
    cells = [cell.strip() for cell in row.strip().strip("|").split("|")]
    if len(cells) != 7:
        raise SystemExit(f"{TABLE}: a row needs 7 cells, but this one has {len(cells)}: {row}")

    name, tier, minutes, runs, server, command, covers = cells
    require_among(name, tier, TIERS)
    require_among(name, runs, ("", "beside", "alone"))
    require_among(name, server, ("", "yes"))

    command = command.strip("`")
    if not command:
        raise SystemExit(f"{TABLE}: the step {name} needs a command")
    if not re.fullmatch(r"\d+(\.\d+)?", minutes) or float(minutes) == 0:
        raise SystemExit(f"{TABLE}: the step {name} has {minutes!r} minutes, but needs a number above 0")

    # After a rename, a step would otherwise never be repeated.
    for path in covers.split():
        if not tracked_files(path):
            raise SystemExit(f"{TABLE}: the step {name} covers {path}, but git has no such path")

    return Step(
        name=name,
        tier=tier,
        limit_minutes=float(minutes),
        is_beside=runs == "beside",
        is_alone=runs == "alone",
        needs_server=server == "yes",
        command=command,
        covers=tuple(covers.split()),
    )


def require_among(step: str, value: str, choices: tuple[str, ...]) -> None:
    if value not in choices:
        raise SystemExit(f"{TABLE}: the step {step} has {value!r}, but the choices are {choices}")


def tracked_files(*pathspecs: str) -> list[Path]:
    listing = git("ls-files", "-z", "--", *pathspecs)
    return [Path(name) for name in listing.split("\0") if name]


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
