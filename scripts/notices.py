#!/usr/bin/env python3
"""Prints the licences of all code that is linked into the server, or its SBOM (CycloneDX).

Both cover the C and C++ libraries that crates bundle, which Cargo's metadata does not list.
With --etcdctl they also cover the etcdctl of the packages.
"""

import argparse
import json
import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).resolve().parent.parent
LICENCE_FILE = re.compile(r"licen[cs]e|copying|copyright|notice", re.IGNORECASE)

# Maps a crate to its bundled library, the licence that stele uses it under, and the licence files.
# aws-lc-sys needs no row, because its own licence file covers AWS-LC.
BUNDLED = {
    "librocksdb-sys": ("rocksdb", "Apache-2.0 AND BSD-3-Clause", "rocksdb/LICENSE.*"),
    "lz4-sys": ("lz4", "BSD-2-Clause", "liblz4/lib/LICENSE"),
    "tikv-jemalloc-sys": ("jemalloc", "BSD-2-Clause", "jemalloc/COPYING"),
    "zstd-sys": ("zstd", "BSD-3-Clause", "zstd/LICENSE"),
}

# Go modules do not declare their licences, so a phrase of the text identifies each.
LICENCE_PHRASES = {
    "Apache-2.0": "Apache License",
    "BSD-3-Clause": "endorse or promote products",
    "MIT": "Permission is hereby granted, free of charge",
}


@dataclass
class Component:
    ecosystem: str
    name: str
    version: str
    licence: str
    authors: list[str]
    licence_files: list[Path]


def run(command: str) -> str:
    return subprocess.check_output(command.split(), cwd=ROOT, encoding="utf-8")


def licence_files(folder: Path) -> list[Path]:
    return [f for f in sorted(folder.iterdir()) if f.is_file() and LICENCE_FILE.match(f.name)]


def bundled_library(crate: Component, folder: Path) -> Component:
    name, licence, pattern = BUNDLED[crate.name]
    # The crate's version ends with the bundled library's version, as in 2.1.2+zstd.1.5.7.
    version = re.search(r"\+.*?(\d+\.\d+\.\d+)", crate.version)
    files = sorted(folder.glob(pattern))
    if not version or not files:
        raise SystemExit(f"{folder}: no version of {name}, or no {pattern}; update BUNDLED")
    return Component("generic", name, version[1], licence, [], files)


def linked_components(target: str) -> list[Component]:
    """Returns stele, then its dependencies. Build-time dependencies are left out."""
    tree = run(f"cargo tree --locked --edges normal,no-proc-macro --prefix none --target {target}")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = run(f"cargo metadata --locked --format-version 1 --filter-platform {target}")
    components = []
    for package in json.loads(metadata)["packages"]:
        name, version = package["name"], package["version"]
        if (name, f"v{version}") not in linked:
            continue
        folder = Path(package["manifest_path"]).parent
        files = licence_files(folder)
        # Older crates write MIT/Apache-2.0.
        licence = re.sub(r"\s*/\s*", " OR ", package["license"])
        crate = Component("cargo", name, version, licence, package["authors"], files)
        components.append(crate)
        if name in BUNDLED:
            components.append(bundled_library(crate, folder))
    return sorted(components, key=lambda each: (each.name != "stele", each.name))


def gcc_runtime(toolchain: Path, target: str) -> Component:
    """Returns libstdc++ and libgcc, which a portable binary contains."""
    compiler = toolchain / "bin" / (target.replace("unknown", "conda") + "-gcc")
    version = subprocess.check_output([compiler, "-dumpfullversion"], text=True).strip()
    files = [toolchain / "share/licenses/libstdc++/RUNTIME.LIBRARY.EXCEPTION"]
    licence = "GPL-3.0-or-later WITH GCC-exception-3.1"
    return Component("generic", "gcc-runtime", version, licence, [], files)


def kubernetes_names() -> list[Component]:
    """Returns the sources of the table of field names, whose head names them."""
    table = ROOT / "src/proto/field_tree/kubernetes.txt"
    source = re.search(r"Derived from (\S+) and (\S+) (\S+)\.", table.read_text(encoding="utf-8"))
    if not source:
        raise SystemExit(f"{table} does not name its source")
    *modules, version = source.groups()
    authors = ["field names only; copyright The Kubernetes Authors"]
    files = [ROOT / "LICENSE"]
    return [Component("generic", name, version, "Apache-2.0", authors, files) for name in modules]


def go_module(name: str, version: str, folder: str) -> Component:
    files = licence_files(Path(folder))
    text = " ".join(word for file in files for word in file.read_text(encoding="utf-8").split())
    licences = [licence for licence, phrase in LICENCE_PHRASES.items() if phrase in text]
    if not licences:
        raise SystemExit(f"{folder}: no known licence; read it, and update LICENCE_PHRASES")
    return Component("golang", name, version, " AND ".join(licences), [], files)


def etcdctl_components() -> list[Component]:
    """Returns the modules that build-reference.sh links into etcdctl, and Go's own library."""
    program = Path(run("scripts/install-go.sh").strip()) / "go"

    def go(*words: str) -> str:
        command = [str(program), "-C", str(ROOT / "tests/reference"), *words]
        return subprocess.check_output(command, env=os.environ | {"CGO_ENABLED": "0"}, text=True)

    form = "{{with .Module}}{{.Path}} {{.Version}} {{.Dir}}{{end}}"
    listed = go("list", "-mod=readonly", "-deps", "-f", form, "go.etcd.io/etcd/etcdctl/v3")
    modules = [go_module(*line.split(" ", 2)) for line in sorted(set(listed.splitlines()))]
    # A distribution's Go may lack its licence file. golang.org/x/sys has the same one.
    twin = next(each for each in modules if each.name == "golang.org/x/sys")
    version = go("env", "GOVERSION").split()[0].removeprefix("go")
    return [*modules, Component("golang", "stdlib", version, twin.licence, [], twin.licence_files)]


def notices(program: str, libraries: list[Component]) -> str:
    lines = [f"{program} contains these libraries. Their licence texts follow the list.", ""]
    users_by_text: dict[str, list[str]] = {}
    for each in libraries:
        authors = f" ({', '.join(each.authors)})" if each.authors else ""
        lines.append(f"{each.name} {each.version}: {each.licence}{authors}")
        for file in each.licence_files:
            text = file.read_text(encoding="utf-8", errors="replace").strip()
            users_by_text.setdefault(text, []).append(f"{each.name} {each.version}")
    for text, users in users_by_text.items():
        lines += ["", "=" * 80, *users, "=" * 80, "", text]
    return "\n".join(lines)


def sbom(stele: Component, libraries: list[Component]) -> str:
    def describe(each: Component, kind: str, ecosystem: str) -> dict[str, object]:
        return {
            "type": kind,
            "name": each.name,
            "version": each.version,
            "purl": f"pkg:{ecosystem}/{each.name}@{quote(each.version)}",
            "licenses": [{"expression": each.licence}],
        }

    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        # Use the package type "generic", because on crates.io stele is another project.
        "metadata": {"component": describe(stele, "application", "generic")},
        "components": [describe(each, "library", each.ecosystem) for each in libraries],
    }
    return json.dumps(document, indent=2)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sbom", action="store_true", help="print the SBOM, not the licences")
    parser.add_argument("--etcdctl", action="store_true", help="add etcdctl; installs Go if needed")
    parser.add_argument("--target", help="Rust's name of the platform; by default this machine's")
    parser.add_argument("--toolchain", type=Path, help="the one that has built a portable binary")
    options = parser.parse_args()
    target = options.target or run("rustc --print host-tuple").strip()
    stele, *libraries = linked_components(target) + kubernetes_names()
    if options.toolchain:
        libraries.append(gcc_runtime(options.toolchain, target))
    etcdctl = etcdctl_components() if options.etcdctl else []
    if options.sbom:
        print(sbom(stele, libraries + etcdctl))
        return
    print(notices("stele", libraries))
    if etcdctl:
        print("\n\n" + notices("etcdctl, by the etcd Authors,", etcdctl))


if __name__ == "__main__":
    main()
