"""Builds the tests from a copy of the sources that contains many mutants, each behind a switch.

A function with a mutant begins with a branch that runs a faulty copy of its statements if the switch is on.
A mutant that the compiler rejects is removed, and the build is repeated.
"""

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from listing import Mutant

LIBRARY = Path("src/lib.rs")
SWITCH_MODULE = '\n#[path = "../tests/mutants/switch.rs"]\nmod mutant_switch;\n'


@dataclass(frozen=True)
class Build:
    source: Path
    # The number of the switch of each mutant that has compiled.
    switches: dict[Mutant, int]
    # The executable of each test program, by the name of its target.
    programs: dict[str, Path]


@dataclass(frozen=True)
class Branch:
    mutant: Mutant
    # Offsets in bytes in the copy, as the compiler reports them.
    start: int
    end: int


def build_with(mutants: list[Mutant], source: Path, target: Path) -> Build:
    switches = {mutant: number for number, mutant in enumerate(mutants)}

    # The unit tests alone reject nearly all bad mutants, for half of the work.
    for selection in ("--lib", "--tests"):
        while True:
            print(f"Compiling {len(switches)} mutants ({selection})", flush=True)
            branches = write_copy(switches, source)
            messages = compile_tests(source, target, selection)
            errors = [message["message"] for message in messages if is_error(message)]
            if not errors:
                break

            rejected = {mutant for error in errors for mutant in causes_of(error, branches)}
            if not rejected:
                raise SystemExit("".join(error["rendered"] for error in errors))
            switches = {mutant: number for mutant, number in switches.items() if mutant not in rejected}

    programs = {}
    for message in messages:
        if message["reason"] == "compiler-artifact" and message["executable"] and message["profile"]["test"]:
            name = "lib" if message["target"]["kind"] == ["lib"] else message["target"]["name"]
            programs[name] = Path(message["executable"])
    return Build(source, switches, programs)


def write_copy(switches: dict[Mutant, int], source: Path) -> list[Branch]:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.split("\0")
    files = {Path(name) for name in names if Path(name).is_file()}

    for copy in source.rglob("*"):
        if copy.is_file() and copy.relative_to(source) not in files:
            copy.unlink()

    branches = []
    for file in files:
        content = file.read_bytes()
        own = {mutant: number for mutant, number in switches.items() if mutant.file == file}
        if own:
            content, planted = plant(content.decode(), own)
            branches += planted
        if file == LIBRARY:
            content += SWITCH_MODULE.encode()

        # An unchanged file keeps its time, so that Cargo compiles less.
        copy = source / file
        if not copy.exists() or copy.read_bytes() != content:
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_bytes(content)
        copy.chmod(file.stat().st_mode)
    return branches


def plant(text: str, switches: dict[Mutant, int]) -> tuple[bytes, list[Branch]]:
    content = b""
    branches = []
    copied = 0
    for mutant in sorted(switches, key=lambda mutant: mutant.body_start):
        content += text[copied : mutant.body_start].encode()
        copied = mutant.body_start

        start = len(content)
        state = "{ static STATE: std::sync::OnceLock<bool> = std::sync::OnceLock::new(); &STATE }"
        condition = f"crate::mutant_switch::is_on({switches[mutant]}, {state})"
        content += f"if {condition} {{ return {{\n{mutant.faulty_body}\n}}; }}\n".encode()
        branches.append(Branch(mutant, start, len(content)))
    return content + text[copied:].encode(), branches


def compile_tests(source: Path, target: Path, selection: str) -> list[dict[str, Any]]:
    command = ["make", "--silent", "-C", str(source), "test", f"OPTIONS={selection} --no-run --message-format json"]
    variables = {
        "CARGO_TARGET_DIR": str(target),
        "RUSTC_WORKSPACE_WRAPPER": str(source / "tests/mutants/rustc.sh"),
        "MAKEFLAGS": "",
    }
    result = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)

    messages = [json.loads(line) for line in result.stdout.splitlines() if line.startswith("{")]
    if result.returncode != 0 and not any(is_error(message) for message in messages):
        raise SystemExit(result.stderr)
    return messages


def is_error(message: dict[str, Any]) -> bool:
    return bool(message["reason"] == "compiler-message" and message["message"]["level"] == "error")


def causes_of(error: dict[str, Any], branches: list[Branch]) -> list[Mutant]:
    """The mutants that an error points into, or else the last one before it in its file."""
    inside = []
    before = []
    for span in error["spans"]:
        while span["expansion"]:
            span = span["expansion"]["span"]

        file = Path(os.path.normpath(span["file_name"]))
        earlier = [branch for branch in branches if branch.mutant.file == file and branch.start <= span["byte_start"]]
        if earlier and span["byte_start"] < earlier[-1].end:
            inside.append(earlier[-1].mutant)
        elif earlier and span["is_primary"]:
            before.append(earlier[-1].mutant)
    return inside or before
