"""Checks the comparison itself: it must report each edit of sample.rs that can break a program."""

import subprocess
import sys
from pathlib import Path

from surface import differences

HERE = Path(__file__).parent

# The text, its replacement, and the first line of the report. `None` is for a harmless edit.
EDITS = [
    ("pub fn open", "fn open", "gone: store::open (function)"),
    ("number: u32", "number: u64", "changed: Opaque::part"),
    ("pub key:", "pub lease: i64, pub key:", "changed: store::Literal"),
    ("Fast,", "Fast, Other,", "changed: store::Mode"),
    ("fn write(&self);", "fn write(&self); fn trim(&self);", "changed: store::Disk"),
    ("pub key:", "lease: i64, pub key:", "changed: store::Literal"),
    ("Vec<u8>", "Vec<i8>", "changed: store::Literal.key"),
    ("Slow(u16)", "Slow(u16, u8)", "changed: store::Mode::Slow"),
    ("pub enum", "#[non_exhaustive] pub enum", "changed: store::Mode"),
    ("fn sync(&self) {}", "fn sync(&self);", "changed: store::Disk"),
    ("trait Disk", "trait Disk: Send", "changed: store::Disk"),
    ("T: Clone", "T: Copy", "changed: store::open (function)"),
    ("LIMIT: usize", "LIMIT: u64", "changed: store::LIMIT (constant)"),
    ("pub const fn", "pub fn", "changed: _::Nameless::size"),
    ("#[derive(Clone)]", "", "gone: store::Literal: core::clone::Clone"),
    ("secret: u8", "secret: std::rc::Rc<u8>", "gone: Opaque: core::marker::Send"),
    ("store::*;", "store::Mode;", "gone: earlier::Disk (trait)"),
    ("store::*;", "store::*; pub enum Mode { Fast, Slow(u16) }", "changed: earlier::Mode (enum)"),
    ("pub mod store {", "pub mod store { pub fn close() {}", "new: store::close (function)"),
    ("secret: u8", "secret: u8, pub more: u8", "new: Opaque.more"),
    ("secret: u8", "secret: u64, pub(crate) more: u8", None),
    ("impl Opaque {", "trait Own {} impl Own for Opaque {} impl Opaque { fn own() {}", None),
    ("private", "moved", None),
    ("number", "index", None),
]


def describe(source: str, file: Path) -> Path:
    file.with_suffix(".rs").write_text(source)
    arguments = ["--crate-name", "sample", "--edition=2024", str(file.with_suffix(".rs"))]
    subprocess.run([HERE / "describe.sh", file, *arguments], check=True)
    return file


def check(scratch: Path) -> None:
    source = (HERE / "sample.rs").read_text()
    before = describe(source, scratch / "before.json")
    for text, replacement, expected in EDITS:
        assert text in source, text
        after = describe(source.replace(text, replacement), scratch / "after.json")
        found = [report.splitlines()[0] for report in differences(before, after)]
        if (expected not in found) if expected else found:
            sys.exit(f"With {replacement!r} for {text!r} in sample.rs: expected {expected}, got {found}")
    print(f"The comparison judges all {len(EDITS)} planted edits correctly.")
