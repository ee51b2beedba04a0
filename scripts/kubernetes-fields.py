#!/usr/bin/env python3
"""Writes the table of Kubernetes' field names that the console and `stele inspect` use.

The names come from the generated.proto files of Kubernetes' Go modules. To follow a new release or
to add a kind, edit VERSION or KINDS and run this script. It installs Go if that is missing.
src/proto/field_tree/names.rs describes the table's format.
"""

import json
import re
import subprocess
from collections import Counter
from dataclasses import dataclass
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TABLE = ROOT / "src/proto/field_tree/kubernetes.txt"
VERSION = "v0.37.2"
HEADER = f"""\
# Written by scripts/kubernetes-fields.py. Do not edit.
# Derived from k8s.io/api and k8s.io/apimachinery {VERSION}.
# Copyright The Kubernetes Authors. Licensed under the Apache License, Version 2.0.
"""

# The kinds, by the apiVersion in which kube-apiserver stores them.
KINDS = {
    "v1": "ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume "
    "PersistentVolumeClaim Pod ResourceQuota Secret Service ServiceAccount",
    "admissionregistration.k8s.io/v1": "MutatingWebhookConfiguration ValidatingWebhookConfiguration",
    "apps/v1": "ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet",
    "autoscaling/v2": "HorizontalPodAutoscaler",
    "batch/v1": "CronJob Job",
    "certificates.k8s.io/v1": "CertificateSigningRequest",
    "coordination.k8s.io/v1": "Lease",
    "discovery.k8s.io/v1": "EndpointSlice",
    "networking.k8s.io/v1": "Ingress IngressClass NetworkPolicy",
    "policy/v1": "PodDisruptionBudget",
    "rbac.authorization.k8s.io/v1": "ClusterRole ClusterRoleBinding Role RoleBinding",
    "scheduling.k8s.io/v1": "PriorityClass",
    "storage.k8s.io/v1": "CSIDriver CSINode StorageClass VolumeAttachment",
}

# The types that are shown on one line, and their shapes in the table.
SCALARS = {
    "string": "text",
    "bytes": "text",
    "bool": "bool",
    "int32": "int",
    "int64": "int",
    "Time": "time",
    "MicroTime": "time",
    "Quantity": "quantity",
    "IntOrString": "intOrText",
}

FIELD = re.compile(r"(?:(?:optional|repeated) (\S+)|map<string, (\S+)>) (\w+) = (\d+);")


@dataclass
class Field:
    number: int
    name: str
    # A scalar's shape, or the full name of a message, which begins with a dot.
    shape: str
    is_map: bool


@cache
def module_folder(module: str) -> Path:
    go = subprocess.check_output([ROOT / "scripts/install-go.sh"], text=True).strip()
    command = [f"{go}/go", "mod", "download", "-json", f"k8s.io/{module}@{VERSION}"]
    return Path(json.loads(subprocess.check_output(command, cwd=ROOT))["Dir"])


def block(code: str, opening: str) -> str | None:
    """Returns the lines between the braces that follow `opening`."""
    _, found, rest = code.partition(f"\n{opening} {{")
    return rest.partition("\n}")[0] if found else None


def read_fields(message: str) -> list[Field]:
    module, *path, name = message.removeprefix(".k8s.io.").split(".")
    folder = module_folder(module).joinpath(*path)
    # Only the Go code tells which strings are encoded even if they are unset. In other fields the
    # empty string has a meaning, as in `storageClassName: ""`.
    code = (folder / "generated.pb.go").read_text(encoding="utf-8")
    size = block(code, f"func (m *{name}) Size() (n int)") or ""
    always_encoded = re.findall(r"\n\tl = len\(m\.(\w+)\)", size.lower())
    body = block((folder / "generated.proto").read_text(encoding="utf-8"), f"message {name}")
    if body is None:
        raise SystemExit(f"{folder}/generated.proto has no message {name}")
    fields = []
    for line in map(str.strip, body.splitlines()):
        if not line or line.startswith("//"):
            continue
        if not (match := FIELD.fullmatch(line)):
            raise SystemExit(f"{message}: cannot read the field `{line}`")
        declared, field = match[1] or match[2], match[3]
        full_name = declared if "." in declared else message.removesuffix(name) + declared
        shape = SCALARS.get(short_name(declared), full_name)
        if field.lower() in always_encoded:
            shape = "text?"
        # FieldsV1 spells its field `Raw`.
        fields.append(Field(int(match[4]), field[0].lower() + field[1:], shape, bool(match[2])))
    return sorted(fields, key=lambda each: each.number)


def short_name(message: str) -> str:
    return message.rpartition(".")[2]


def kind_names() -> dict[str, str]:
    """Maps the message of each kind to its name in the table."""
    names = {}
    for api_version, kinds in KINDS.items():
        group, _, version = api_version.rpartition("/")
        package = group.partition(".")[0] or "core"
        for kind in kinds.split():
            names[f".k8s.io.api.{package}.{version}.{kind}"] = f"{api_version}/{kind}"
    return names


def main() -> None:
    names = kind_names()
    messages: dict[str, list[Field]] = {}
    waiting = list(names)
    while waiting:
        if (message := waiting.pop()) not in messages:
            messages[message] = read_fields(message)
            waiting += [each.shape for each in messages[message] if each.shape.startswith(".")]
    uses = Counter(map(short_name, messages))
    for message in messages:
        is_unique = uses[short_name(message)] == 1
        names.setdefault(message, short_name(message) if is_unique else message.lstrip("."))

    def cell(field: Field) -> str:
        mark = "*" if field.is_map else ""
        return f"{field.number}:{field.name}:{mark}{names.get(field.shape, field.shape)}"

    rows = [" ".join([names[message], *map(cell, fields)]) for message, fields in messages.items()]
    TABLE.write_text(HEADER + "\n".join(sorted(rows)) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
