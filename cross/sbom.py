#!/usr/bin/env python3
"""Writes the CycloneDX SBOM of a binary, and the licence texts of the crates in it.

The crates come from `cargo tree`, which resolves features for the one package and target.
`cargo metadata` alone would add those that only the workspace's tests switch on.
"""

import argparse
import hashlib
import json
import os
import re
import subprocess
import tomllib
import uuid
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
LICENCE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)

Crate = tuple[str, str]  # name and version
Json = dict[str, Any]


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], cwd=ROOT, encoding="utf-8")


def dependency_graph(triple: str) -> dict[Crate, set[Crate]]:
    """The direct dependencies of each crate that is linked. The first key is Sluice."""
    options = ["--edges=normal,no-proc-macro", "--prefix=depth", "--format= {p}", "--color=never"]
    graph: dict[Crate, set[Crate]] = {}
    ancestors: list[Crate] = []
    for line in cargo("tree", "--package=sluice", f"--target={triple}", *options).splitlines():
        depth, name, version = line.split()[:3]
        crate = (name, version.removeprefix("v"))
        graph.setdefault(crate, set())
        del ancestors[int(depth) :]
        if ancestors:
            graph[ancestors[-1]].add(crate)
        ancestors.append(crate)
    return graph


def reference(crate: Crate) -> str:
    return "@".join(crate)


def component(package: Json, checksum: str | None) -> Json:
    name, version = package["name"], package["version"]
    result = {
        "type": "library",
        "bom-ref": reference((name, version)),
        "name": name,
        "version": version,
        # Old manifests write MIT/Apache-2.0, which is not SPDX.
        "licenses": [{"expression": re.sub(r"\s*/\s*", " OR ", package["license"])}],
    }
    # Our own crates get no purl: it would name someone else's crate in the registry.
    if checksum:
        result["purl"] = f"pkg:cargo/{name}@{version.replace('+', '%2B')}"
        result["hashes"] = [{"alg": "SHA-256", "content": checksum}]
    return result


def bill(
    graph: dict[Crate, set[Crate]], packages: dict[Crate, Json], triple: str, binary: Path
) -> Json:
    locked = tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]
    checksums = {(one["name"], one["version"]): one.get("checksum") for one in locked}
    sluice, *libraries = graph
    digest = hashlib.sha256(binary.read_bytes()).hexdigest()
    built = datetime.fromtimestamp(int(os.environ["SOURCE_DATE_EPOCH"]), UTC)
    compiler = subprocess.check_output(["rustc", "--version"], cwd=ROOT, text=True).split()[1]
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "serialNumber": uuid.uuid5(uuid.NAMESPACE_OID, digest).urn,
        "version": 1,
        "metadata": {
            "timestamp": built.isoformat(),
            "tools": {
                "components": [{"type": "application", "name": "rustc", "version": compiler}]
            },
            "component": component(packages[sluice], None)
            | {"type": "application", "hashes": [{"alg": "SHA-256", "content": digest}]},
            "properties": [{"name": "cdx:rustc:sbom:target:triple", "value": triple}],
        },
        "components": [component(packages[one], checksums[one]) for one in sorted(libraries)],
        "dependencies": [
            {"ref": reference(crate), "dependsOn": sorted(map(reference, needed))}
            for crate, needed in sorted(graph.items())
        ],
    }


def licence_texts(packages: list[Json]) -> str:
    """Each crate's licence expression, then each distinct text with the crates that ship it."""
    index = []
    texts: dict[str, list[str]] = {}
    for package in packages:
        title = f"{package['name']} {package['version']}"
        index.append(f"{title}: {package['license']}\n")
        # At any depth, because crates such as ring and zstd-sys bundle other projects.
        for path in sorted(Path(package["manifest_path"]).parent.rglob("*")):
            if LICENCE_FILE.match(path.name) and path.is_file() and path.suffix != ".rs":
                text = path.read_text(encoding="utf-8", errors="replace").strip()
                texts.setdefault(text, []).append(f"{title} ({path.name})")
    sections = ["\n".join(["=" * 79, *titles, "", text, ""]) for text, titles in texts.items()]
    return "\n".join(["The sluice binary contains these crates.\n", "".join(index), *sections])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("triple")
    for name in ("binary", "sbom", "licences"):
        parser.add_argument(name, type=Path)
    arguments = parser.parse_args()

    graph = dependency_graph(arguments.triple)
    metadata = cargo("metadata", "--format-version=1", f"--filter-platform={arguments.triple}")
    packages = {(one["name"], one["version"]): one for one in json.loads(metadata)["packages"]}
    document = bill(graph, packages, arguments.triple, arguments.binary)
    arguments.sbom.write_text(json.dumps(document, indent=2) + "\n")
    third_party = [packages[crate] for crate in sorted(graph) if packages[crate]["source"]]
    arguments.licences.write_text(licence_texts(third_party), encoding="utf-8")


if __name__ == "__main__":
    main()
