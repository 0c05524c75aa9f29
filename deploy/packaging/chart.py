"""The Helm chart: deploy/chart as the archive that `helm install` takes. It needs neither the programs nor Helm."""

from __future__ import annotations

import re
from pathlib import Path

from .archive import File, compressed, tree, write_tar
from .release import Release

MANIFEST = "odradek/Chart.yaml"


def build(release: Release, out: Path) -> Path:
    source = release.root / "deploy/chart"
    files = [file for file in tree(source, "odradek") if file.path != MANIFEST]
    manifest = (source / "Chart.yaml").read_text(encoding="utf-8")
    manifest = re.sub(r"^(version|appVersion):.*$", rf'\1: "{release.version}"', manifest, flags=re.MULTILINE)
    files += [
        File(MANIFEST, manifest.encode()),
        File("odradek/LICENSE", release.licence()),
        File("odradek/README.md", release.root / "docs/guide/kubernetes.md"),
    ]
    path = out / f"odradek-{release.version}.tgz"
    with compressed(path, "gz", release.fast) as stream:
        write_tar(stream, files, release.epoch)
    return path
