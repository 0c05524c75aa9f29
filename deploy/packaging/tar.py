"""The tar archive: one directory with `bin` and `share`, as below /usr/local."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from .archive import File, compressed, tree, write_tar
from .portable import GLIBC
from .release import PROGRAMS, Release, note

LOCAL_PATHS = [
    (b"/usr/bin/odradek", b"/usr/local/bin/odradek"),
    (b"/usr/share/doc/odradek/examples", b"/usr/local/share/odradek/config"),
    (b"/usr/share/doc/odradek", b"/usr/local/share/doc/odradek"),
]


def build(release: Release, out: Path) -> Path:
    suffix = ""
    if release.glibc() > GLIBC:
        suffix = "-glibc{}.{}".format(*release.glibc())
        note("the given programs need glibc {}.{} or newer".format(*release.glibc()))
    path = out / f"odradek-{release.version}-linux-{release.arch.machine}{suffix}.tar.gz"
    files = contents(release)
    with compressed(path, "gz", release.fast) as stream:
        write_tar(stream, files, release.epoch, prefix=f"odradek-{release.version}/")
    return path


def contents(release: Release) -> list[File]:
    root = release.root
    return [
        *(File(f"bin/{name}", release.program(name), 0o755) for name in PROGRAMS),
        File("LICENSE", release.licence()),
        File("THIRD-PARTY-NOTICES", release.notices()),
        *(File(f"share/man/man{name[-1]}/{name}", page) for name, page in release.manual().items()),
        *(File(f"share/{path}", script) for path, script in release.completions().items()),
        *service_files(root / "deploy/packaging/debian"),
        *tree(root / "deploy/config", "share/odradek/config"),
        *tree(root / "deploy/monitoring", "share/odradek/monitoring"),
        *(File(f"share/doc/odradek/{name}", root / name) for name in ("README.md", "CHANGELOG.md")),
        *tree(root / "docs", "share/doc/odradek/docs"),
    ]


def service_files(debian: Path) -> Iterator[File]:
    """Yields the Debian package's units and configs, with the paths of an installation in /usr/local."""
    for directory, pattern in [("systemd", "*.service"), ("etc", "*.properties"), ("etc", "*.env")]:
        for source in debian.glob(pattern):
            text = source.read_bytes()
            for old, new in LOCAL_PATHS:
                text = text.replace(old, new)
            yield File(f"share/odradek/{directory}/{source.name}", text)
