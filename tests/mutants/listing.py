"""Asks cargo-mutants for the faults that it would plant."""

import hashlib
import json
import os
import subprocess
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any

VERSION = "27.1.0"


@dataclass(frozen=True)
class Mutant:
    # The place and the change, as in "src/a.rs:7:9: replace < with > in f".
    name: str
    # Like the name, but without the place, so that it outlasts edits of other functions.
    key: str
    file: Path
    # The offset in characters of the function's first statement.
    body_start: int
    # The function's statements, with the fault.
    faulty_body: str


def list_mutants(paths: list[Path], since_commit: str | None, folder: Path) -> list[Mutant]:
    if not paths:
        return []

    # Lines that differ are selected afterwards, so that the keys do not depend on the diff.
    command = [str(install(folder.parent / "tools")), "mutants", "--list", "--json"]
    for path in paths:
        command += ["--file", f"{path}/**" if path.is_dir() else str(path)]
    entries = run_listing(command)
    mutants = convert(entries)
    if since_commit is None:
        return mutants

    diff = folder / "changes.diff"
    with diff.open("w") as output:
        arguments = ["git", "diff", "--no-ext-diff", "--no-color", "--src-prefix=a/", "--dst-prefix=b/"]
        if subprocess.run([*arguments, since_commit, "--", "src"], stdout=output).returncode != 0:
            raise SystemExit(f"--diff needs a commit, but git cannot compare with {since_commit!r}")
    changed = {entry["name"] for entry in run_listing([*command, "--in-diff", str(diff)])}

    # The diff lacks the files that git does not know yet.
    untracked = ["git", "ls-files", "-z", "--others", "--exclude-standard", "src"]
    new_files = subprocess.run(untracked, check=True, stdout=subprocess.PIPE, text=True).stdout.split("\0")
    return [mutant for mutant in mutants if mutant.name in changed or str(mutant.file) in new_files]


def shuffled(mutants: list[Mutant], seed: str) -> list[Mutant]:
    """Each mutant's rank depends only on its key, so an edit elsewhere hardly changes a sample."""
    return sorted(mutants, key=lambda mutant: hashlib.sha256(f"{seed} {mutant.key}".encode()).digest())


def install(tools: Path) -> Path:
    program = tools / "bin" / "cargo-mutants"
    # Cargo does nothing if this version is there. Optimising would take minutes, and save seconds.
    command = ["cargo", "install", "--quiet", "--debug", "--locked", "cargo-mutants", "--version", VERSION]
    subprocess.run([*command, "--root", tools, "--target-dir", tools / "build-mutants"], check=True)
    return program


def run_listing(command: list[str]) -> list[dict[str, Any]]:
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    return json.loads(output) if output.strip() else []


def convert(entries: list[dict[str, Any]]) -> list[Mutant]:
    # The mutant that replaces a whole function tells where its statements are.
    bodies = {function_of(entry): entry["span"] for entry in entries if entry["genre"] == "FnValue"}
    texts = {entry["file"]: Path(entry["file"]).read_text() for entry in entries if entry["genre"] == "FnValue"}

    mutants = []
    occurrences: Counter[str] = Counter()
    for entry in entries:
        body = bodies.get(function_of(entry))
        if body is None:
            continue

        text = texts[entry["file"]]
        body_start, body_end = offsets(text, body)
        start, end = offsets(text, entry["span"])
        change = f"{entry['file']}: {entry['name'].partition(': ')[2]}"
        occurrences[change] += 1

        mutants.append(
            Mutant(
                name=entry["name"],
                key=f"{change} #{occurrences[change]}",
                # A module with a `path` attribute is listed with "..".
                file=Path(os.path.normpath(entry["file"])),
                body_start=body_start,
                faulty_body=text[body_start:start] + entry["replacement"] + text[end:body_end],
            )
        )
    return mutants


def function_of(entry: dict[str, Any]) -> str:
    return json.dumps([entry["file"], entry["function"]])


def offsets(text: str, span: dict[str, dict[str, int]]) -> tuple[int, int]:
    return offset(text, span["start"]), offset(text, span["end"])


def offset(text: str, position: dict[str, int]) -> int:
    """Lines and columns count from 1."""
    earlier_lines = text.split("\n")[: position["line"] - 1]
    return sum(len(line) + 1 for line in earlier_lines) + position["column"] - 1
