"""Lists what a program can rely on in a crate, from rustdoc's JSON, and compares two such lists.

A type goes by one of its public paths, so it may move between files. A type without a public path
counts too if a public signature mentions it.
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from os.path import normpath
from pathlib import Path

from signatures import Json, Writer, tagged

# Names that are declared here may be new, because they bring back names of earlier releases.
MAY_GROW = ("src/released/", "src/embed.rs")

# Stable Rust cannot name these traits.
UNSTABLE_TRAITS = ("::Freeze", "::UnsafeUnpin")

TYPES = ("struct", "enum", "trait", "type_alias")
VALUES = ("function", "constant", "static")


@dataclass(frozen=True)
class Fact:
    text: str
    may_be_new: bool


def may_grow(item: Json) -> bool:
    file = normpath(item["span"]["filename"]) if item["span"] else ""
    return any(place in file for place in MAY_GROW)


def is_public(item: Json) -> bool:
    return bool(item["visibility"] == "public")


def is_exhaustive(item: Json) -> bool:
    return "non_exhaustive" not in str(item["attrs"])


class Surface:
    def __init__(self, file: Path, former: "Surface | None" = None) -> None:
        """With `former`, each type keeps the name that it has there."""
        crate = json.loads(file.read_text())
        self.items = {int(id): item for id, item in crate["index"].items() if item["crate_id"] == 0}
        self.origins = {int(id): origin for id, origin in crate["paths"].items()}
        self.facts: dict[str, Fact] = {}
        self.names: dict[int, str] = {}
        self.pending: list[int] = []

        paths = list(self.paths_below("", (crate["root"],)))
        known = set(former.names.values()) if former else set()
        for path, id, _ in sorted(paths, key=lambda it: (it[0] not in known, len(it[0]), it[0])):
            if id in self.items and self.kind(id) in TYPES and id not in self.names:
                self.names[id] = path
                self.pending.append(id)
        for path, id, may_be_new in paths:
            if self.kind(id) in ("module", "macro"):
                text = ""
            elif id in self.items and self.kind(id) in VALUES:
                text = self.value(self.items[id], Writer(self.name_of))
            else:
                text = self.name_of(id)
            self.facts[f"{path} ({self.kind(id)})"] = Fact(text, may_be_new)
        while self.pending:
            self.add_type(self.items[self.pending.pop()])

    def kind(self, id: int) -> str:
        return tagged(self.items[id]["inner"] if id in self.items else self.origins[id]["kind"])[0]

    def is_foreign(self, id: int) -> bool:
        # A type that is declared inside a function has no origin.
        return id in self.origins and self.origins[id]["crate_id"] != 0

    def name_of(self, id: int) -> str:
        if self.is_foreign(id):
            return "::".join(self.origins[id]["path"])
        if id not in self.names:
            self.names[id] = f"_::{self.items[id]['name']}"
            self.pending.append(id)
        return self.names[id]

    def paths_below(self, prefix: str, parents: tuple[int, ...]) -> Iterator[tuple[str, int, bool]]:
        for (name, _), (id, may_be_new) in self.exports(parents[-1:]).items():
            yield prefix + name, id, may_be_new
            if id in self.items and self.kind(id) == "module" and id not in parents:
                yield from self.paths_below(f"{prefix}{name}::", (*parents, id))

    def exports(self, modules: tuple[int, ...]) -> dict[tuple[str, bool], tuple[int, bool]]:
        """The items of the last module, by name and namespace. The others led here through globs."""
        named, globbed = {}, {}
        for id in self.items[modules[-1]]["inner"]["module"]["items"]:
            item = self.items[id]
            kind, it = tagged(item["inner"])
            if not is_public(item):
                continue
            if kind == "use" and it["is_glob"]:
                if it["id"] not in modules:
                    globbed.update(self.exports((*modules, it["id"])))
            else:
                target = it if kind == "use" else item
                is_value = self.kind(target["id"]) in VALUES
                named[target["name"], is_value] = target["id"], may_grow(item)
        return globbed | named

    def value(self, item: Json, writer: Writer) -> str:
        kind, it = tagged(item["inner"])
        match kind:
            case "function":
                return writer.function(it)
            case "struct_field":
                return writer.type(it)
            case "assoc_type":
                given = f" = {writer.type(it['type'])}" if it["type"] else ""
                return f"type{writer.generics(it['generics'])}: {writer.bounds(it['bounds'])}{given}"
        return "mut " * bool(it.get("is_mutable")) + writer.type(it["type"])

    def add(self, key: str, text: str, item: Json) -> None:
        self.facts[key] = Fact(text, may_grow(item))

    def add_type(self, item: Json) -> None:
        name, (kind, it) = self.names[item["id"]], tagged(item["inner"])
        writer = Writer(self.name_of)
        text = kind + writer.generics(it["generics"])
        match kind:
            case "struct":
                text += self.add_fields(name, item)
            case "enum":
                variants = [self.items[id] for id in it["variants"]]
                for variant in variants:
                    path = f"{name}::{variant['name']}"
                    self.add(path, "variant" + self.add_fields(path, variant), variant)
                if is_exhaustive(item):
                    text += f" of exactly {', '.join(sorted(one['name'] for one in variants))}"
            case "trait":
                required = []
                for member in (self.items[id] for id in it["items"]):
                    self.add(f"{name}::{member['name']}", self.value(member, writer), member)
                    sort, inner = tagged(member["inner"])
                    default = {"function": "has_body", "assoc_const": "value", "assoc_type": "type"}
                    if not inner[default[sort]]:
                        required.append(member["name"])
                text = "unsafe " * it["is_unsafe"] + "dyn " * it["is_dyn_compatible"] + text
                text += f": {writer.bounds(it['bounds'])} that requires {', '.join(sorted(required))}"
            case _:
                text += f" = {writer.type(it['type'])}"
        self.add(name, text, item)
        for id in it.get("impls", []) + it.get("implementations", []):
            if id in self.items and self.is_usable(block := self.items[id]["inner"]["impl"]):
                self.add_impl(block)

    def is_usable(self, block: Json) -> bool:
        """Whether an `impl` is about types and traits that programs can reach.

        If one of them is reached only later, it brings up the `impl` again.
        """
        # rustdoc repeats a blanket implementation for each type that meets its bounds.
        if block["blanket_impl"] or block["is_negative"]:
            return False
        marker = Writer(lambda id: "" if id in self.names or self.is_foreign(id) else "#")
        return "#" not in marker.type(block["for"]) + (marker.path(block["trait"]) if block["trait"] else "")

    def add_fields(self, name: str, item: Json) -> str:
        """Adds the fields of a struct or variant, and returns the form of its literal, if any."""
        shape, it = tagged(tagged(item["inner"])[1]["kind"])
        ids = it["fields"] if isinstance(it, dict) else it or []
        fields = [self.items[id] for id in ids if "variant" in item["inner"] or is_public(self.items[id])]
        for field in fields:
            self.add(f"{name}.{field['name']}", self.value(field, Writer(self.name_of)), field)
        if len(fields) < len(ids) or not is_exhaustive(item):
            return " without a literal"
        return f" ({shape}) of exactly {', '.join(sorted(one['name'] for one in fields)) or 'nothing'}"

    def add_impl(self, it: Json) -> None:
        owner = Writer(self.name_of).type(it["for"])
        writer = Writer(self.name_of, owner)
        generics = writer.generics(it["generics"])
        members = [self.items[id] for id in it["items"] if id in self.items]
        if it["trait"] is None:
            for member in filter(is_public, members):
                self.add(f"{owner}::{member['name']}", generics + self.value(member, writer), member)
        elif not (trait := writer.path(it["trait"])).endswith(UNSTABLE_TRAITS):
            types = [one for one in members if "assoc_type" in one["inner"]]
            texts = sorted(f"{one['name']} {self.value(one, writer)}" for one in types)
            # Rust has no private implementations of traits, so new ones are allowed.
            self.facts[f"{owner}: {trait}"] = Fact(generics + "; ".join(texts), may_be_new=True)


def differences(former_file: Path, current_file: Path) -> list[str]:
    """One line for each fact that is gone, changed or new."""
    former = Surface(former_file)
    before, now = former.facts, Surface(current_file, former).facts
    lines = []
    for key in sorted(before | now):
        if key not in now:
            lines.append(f"gone: {key}")
        elif key not in before:
            if not now[key].may_be_new:
                lines.append(f"new: {key}")
        elif before[key].text != now[key].text:
            lines.append(f"changed: {key}\n    was {before[key].text}\n    is  {now[key].text}")
    return lines
