#!/usr/bin/env python3
"""Joins the image archives of several architectures into one archive with an image index."""

import argparse
import json
import tarfile
from pathlib import Path

from oci import MEDIA_TYPE, add_blob, archive


def read_archive(path: Path) -> dict[str, bytes]:
    with tarfile.open(path) as tar:
        members = ((member.name, tar.extractfile(member)) for member in tar)
        return {name: content.read() for name, content in members if content}


def join(paths: list[Path]) -> bytes:
    files: dict[str, bytes] = {}
    manifests = []
    for path in paths:
        files |= read_archive(path)
        manifests += json.loads(files["index.json"])["manifests"]
    # Docker's list can name only one architecture.
    del files["manifest.json"]
    annotations = [manifest.pop("annotations") for manifest in manifests]
    architectures = {manifest["platform"]["architecture"] for manifest in manifests}
    if len(architectures) < len(manifests) or annotations.count(annotations[0]) < len(manifests):
        raise SystemExit("the archives must have the same version and different architectures")
    index = {"schemaVersion": 2, "mediaType": MEDIA_TYPE + "index.v1+json", "manifests": manifests}
    descriptor = add_blob(files, "index.v1+json", json.dumps(index).encode())
    descriptor["annotations"] = annotations[0]
    files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [descriptor]}).encode()
    return archive(files, 0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("output", type=Path)
    parser.add_argument("archives", type=Path, nargs="+", help="the *.oci.tar of cross/build")
    arguments = parser.parse_args()
    arguments.output.write_bytes(join(arguments.archives))


if __name__ == "__main__":
    main()
