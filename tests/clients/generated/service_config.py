"""Checks that proto/service-config.json repeats only methods that the server's table lists as reads."""

import json
import re
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]


def audit_classes() -> dict[tuple[str, str], str]:
    """The audit class of each method, by its service and its name."""
    table = (REPOSITORY / "src/proto/methods.rs").read_text()
    classes = {}
    for service, rows in re.findall(r'"([\w.]+)" \w+ \{(.*?)\}', table, re.DOTALL):
        for method, audit_class in re.findall(r'"(\w+)" => \w+: \w+, audit (\w+)', rows):
            classes[service, method] = audit_class
    return classes


def main() -> None:
    config = (REPOSITORY / "proto/service-config.json").read_text()
    classes = audit_classes()
    repeated = []
    for entry in json.loads(config)["methodConfig"]:
        # An entry inherits nothing from the default one.
        assert entry["waitForReady"], entry
        if entry.keys() != {"name", "waitForReady"}:
            repeated += [(name.get("service"), name.get("method")) for name in entry["name"]]

    assert ("etcdserverpb.KV", "Range") in repeated
    # A name without a method stands for many methods, and fails too.
    for name in repeated:
        assert classes.get(name) == "Read", f"{name} may be repeated, but is not a read"


if __name__ == "__main__":
    main()
