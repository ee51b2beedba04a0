"""Writes the types and signatures of rustdoc's JSON as Rust text, so that they can be compared.

Names of parameters are left out. An unknown kind of type is an error, because a newer rustdoc must
not make two different types look equal.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

Json = Any


def tagged(value: Json) -> tuple[str, Json]:
    """The variant and the content of a serialized Rust enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class Writer:
    name_of: Callable[[int], str]
    self_type: str = "Self"

    def type(self, value: Json) -> str:
        kind, it = tagged(value)
        match kind:
            case "resolved_path":
                return self.path(it)
            case "generic" | "primitive" | "lifetime" | "outlives" | "param":
                return self.self_type if it == "Self" else str(it)
            case "type" | "equality":
                return self.type(it)
            case "const" | "constant":
                return str(it["expr"])
            case "tuple":
                return f"({', '.join(map(self.type, it))})"
            case "slice":
                return f"[{self.type(it)}]"
            case "array":
                return f"[{self.type(it['type'])}; {it['len']}]"
            case "borrowed_ref":
                lifetime = f"{it['lifetime']} " if it["lifetime"] else ""
                return f"&{lifetime}{'mut ' * it['is_mutable']}{self.type(it['type'])}"
            case "raw_pointer":
                return f"*{'mut' if it['is_mutable'] else 'const'} {self.type(it['type'])}"
            case "impl_trait" | "constraint":
                return f"impl {self.bounds(it)}"
            case "dyn_trait":
                traits = sorted(self.path(one["trait"]) for one in it["traits"])
                return "dyn " + " + ".join(filter(None, [*traits, it["lifetime"]]))
            case "trait_bound":
                return ("?" if it["modifier"] == "maybe" else "") + self.path(it["trait"])
            case "use":
                return f"use<{', '.join(map(self.type, it))}>"
            case "function_pointer":
                return self.function(it)
            case "qualified_path":
                return f"<{self.type(it['self_type'])}>::{it['name']}{self.arguments(it['args'])}"
        raise ValueError(f"rustdoc wrote the unknown type {value}; add it to {__file__}")

    def path(self, path: Json) -> str:
        return self.name_of(path["id"]) + self.arguments(path["args"])

    def arguments(self, arguments: Json) -> str:
        if arguments is None:
            return ""
        kind, it = tagged(arguments)
        if kind == "parenthesized":
            return self.call(map(self.type, it["inputs"]), it["output"])
        bound = [f"{one['name']} = {self.type(one['binding'])}" for one in it["constraints"]]
        return angled([*map(self.type, it["args"]), *bound])

    def bounds(self, bounds: Json) -> str:
        return " + ".join(sorted(map(self.type, bounds)))

    def generics(self, generics: Json) -> str:
        parameters, rules = [], []
        for parameter in generics["params"]:
            name, (kind, it) = parameter["name"], tagged(parameter["kind"])
            if kind == "lifetime":
                parameters.append(name)
                rules += [f"{name}: {other}" for other in it["outlives"]]
            elif kind == "const":
                parameters.append(f"const {name}: {self.type(it['type'])} = {it['default']}")
            elif not it["is_synthetic"]:
                parameters.append(f"{name} = {self.type(it['default'])}" if it["default"] else name)
                rules += [f"{name}: {self.type(bound)}" for bound in it["bounds"]]
        for kind, it in map(tagged, generics["where_predicates"]):
            if kind == "lifetime_predicate":
                rules += [f"{it['lifetime']}: {other}" for other in it["outlives"]]
            else:
                rules += [f"{self.type(it['type'])}: {self.type(bound)}" for bound in it["bounds"]]
        return angled([*parameters, *(f"where {rule}" for rule in sorted(rules))])

    def call(self, inputs: Iterable[str], output: Json) -> str:
        return f"({', '.join(inputs)})" + (f" -> {self.type(output)}" if output else "")

    def function(self, it: Json) -> str:
        words = [word for word in ("const", "async", "unsafe") if it["header"][f"is_{word}"]]
        generics = self.generics(it["generics"]) if "generics" in it else ""
        inputs = ["self: " * (name == "self") + self.type(of) for name, of in it["sig"]["inputs"]]
        return " ".join([*words, "fn"]) + generics + self.call(inputs, it["sig"]["output"])
