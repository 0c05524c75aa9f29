"""The tar archive: one directory with `bin` and `share`, as below /usr/local."""

from __future__ import annotations

from pathlib import Path

from .archive import File, compressed, tree, write_tar
from .portable import GLIBC
from .release import PROGRAMS, Release, note


def build(release: Release, out: Path) -> Path:
    suffix = ""
    if release.glibc() > GLIBC:
        suffix = "-glibc{}.{}".format(*release.glibc())
        note("the given programs need glibc {}.{} or newer".format(*release.glibc()))
    path = out / f"odradek-{release.version}-linux-x86_64{suffix}.tar.gz"
    files = contents(release)
    with compressed(path, "gz", release.fast) as stream:
        write_tar(stream, files, release.epoch, prefix=f"odradek-{release.version}/")
    return path


def contents(release: Release) -> list[File]:
    root = release.root
    units = sorted((root / "deploy/packaging/debian").glob("*.service"))
    return [
        *(File(f"bin/{name}", release.program(name), 0o755) for name in PROGRAMS),
        File("LICENSE", release.licence()),
        File("THIRD-PARTY-NOTICES", release.notices()),
        *(File(f"share/man/man{name[-1]}/{name}", page) for name, page in release.manual().items()),
        *(File(f"share/{path}", script) for path, script in release.completions().items()),
        *(File(f"share/odradek/systemd/{unit.name}", unit) for unit in units),
        *tree(root / "deploy/config", "share/odradek/config"),
        *tree(root / "deploy/monitoring", "share/odradek/monitoring"),
        *(File(f"share/doc/odradek/{name}", root / name) for name in ("README.md", "CHANGELOG.md")),
        *tree(root / "docs", "share/doc/odradek/docs"),
    ]
