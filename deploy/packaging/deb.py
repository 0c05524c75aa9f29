"""The Debian package, in the format of deb(5). `debian/` contains its units, configs and maintainer scripts."""

from __future__ import annotations

import email.utils
import hashlib
import io
import shutil
import time
from pathlib import Path, PurePosixPath

from .architectures import LOADERS
from .archive import File, compressed, gzipped, tree, write_tar
from .release import PROGRAMS, PackageError, Release

SOURCES = Path(__file__).parent / "debian"
CONFIGS = ("broker.properties", "console.env", "controller.properties")
SCRIPTS = ("postinst", "postrm", "prerm")
DOCS = "usr/share/doc/odradek"
MAINTAINER = "Odradek maintainers <maintainers@odradek.invalid>"
GLIBC_LIBRARIES = {*LOADERS, "libc.so.6", "libdl.so.2", "libm.so.6", "libpthread.so.0", "librt.so.1"}
# The package was renamed in Debian 11.
OTHER_LIBRARIES = {"libgcc_s.so.1": "libgcc-s1 | libgcc1"}

DESCRIPTION = """\
event streaming servers for the Apache Kafka protocol
 Controllers agree on the metadata of a cluster by Raft. Brokers store and
 replicate partition logs, and serve standard Kafka clients.
 .
 This package contains both servers, the command line and the web console,
 with systemd units. It starts no service, and an upgrade restarts none."""

COPYRIGHT = """\
Odradek
Copyright {year} the authors of Odradek.

Licensed under the Apache License, Version 2.0. On Debian systems its text is
in /usr/share/common-licenses/Apache-2.0.

The programs contain libraries under their own licences, which are in
/usr/share/doc/odradek/THIRD-PARTY-NOTICES.gz.
"""


def build(release: Release, out: Path) -> Path:
    files = contents(release)
    members = []
    for name, entries in (("control", control_files(release, files)), ("data", files)):
        member = release.scratch / f"{name}.tar.{'gz' if release.fast else 'xz'}"
        with compressed(member, member.suffix[1:], release.fast) as stream:
            write_tar(stream, entries, release.epoch, prefix="./")
        members.append(File(member.name, member))
    path = out / f"odradek_{debian_version(release.version)}_{release.arch.debian}.deb"
    with path.open("wb") as package:
        write_ar(package, [File("debian-binary", b"2.0\n"), *members], release.epoch)
    return path


def contents(release: Release) -> list[File]:
    root = release.root
    completions = release.completions().items()
    return [
        *(File(f"usr/bin/{name}", release.program(name), 0o755) for name in PROGRAMS),
        # postinst closes these to other users, because the group does not exist while dpkg unpacks them.
        *(File(f"etc/odradek/{name}", SOURCES / name) for name in CONFIGS),
        *(File(f"usr/lib/systemd/system/{unit.name}", unit) for unit in SOURCES.glob("*.service")),
        *(File(f"usr/share/man/man{name[-1]}/{name}.gz", gzipped(page)) for name, page in release.manual().items()),
        # Debian's zsh reserves site-functions for /usr/local.
        *(
            File(f"usr/share/{path}".replace("site-functions", "vendor-completions"), text)
            for path, text in completions
        ),
        File("usr/share/lintian/overrides/odradek", SOURCES / "lintian-overrides"),
        File(f"{DOCS}/copyright", COPYRIGHT.format(year=time.gmtime(release.epoch).tm_year).encode()),
        File(f"{DOCS}/THIRD-PARTY-NOTICES.gz", gzipped(release.notices())),
        File(f"{DOCS}/changelog.gz", gzipped(changelog(release).encode())),
        *(File(f"{DOCS}/{name}", root / name) for name in ("README.md", "CHANGELOG.md")),
        *tree(root / "docs", f"{DOCS}/docs"),
        *tree(root / "deploy/config", f"{DOCS}/examples"),
        *tree(root / "deploy/monitoring", "usr/share/odradek/monitoring"),
    ]


def control_files(release: Release, files: list[File]) -> list[File]:
    # deb-substvars(5) counts each file in whole KiB, and each directory as one.
    directories = {parent for file in files for parent in PurePosixPath(file.path).parents}
    fields = {
        "Package": "odradek",
        "Version": debian_version(release.version),
        "Architecture": release.arch.debian,
        "Maintainer": MAINTAINER,
        "Installed-Size": sum(-(-file.size // 1024) for file in files) + len(directories),
        "Depends": ", ".join(depends(release.glibc(), release.libraries())),
        "Suggests": "ca-certificates, libgssapi-krb5-2",
        "Section": "net",
        "Priority": "optional",
        "Description": DESCRIPTION,
    }
    # dpkg records the sums of conffiles itself.
    summed = sorted((file for file in files if not file.path.startswith("etc/")), key=lambda file: file.path)
    return [
        File("control", "".join(f"{name}: {value}\n" for name, value in fields.items()).encode()),
        File("conffiles", "".join(f"/etc/odradek/{name}\n" for name in CONFIGS).encode()),
        File("md5sums", "".join(f"{md5(file)}  {file.path}\n" for file in summed).encode()),
        *(File(name, SOURCES / name, 0o755) for name in SCRIPTS),
    ]


def depends(glibc: tuple[int, int], libraries: list[str]) -> list[str]:
    others = [library for library in libraries if library not in GLIBC_LIBRARIES]
    for library in others:
        if library not in OTHER_LIBRARIES:
            raise PackageError(f"the programs need {library}; add its Debian package to OTHER_LIBRARIES in {__file__}")
    return ["adduser", "libc6 (>= {}.{})".format(*glibc), *(OTHER_LIBRARIES[library] for library in others)]


def debian_version(version: str) -> str:
    """A tilde sorts a pre-release before its release. A hyphen would begin a Debian revision."""
    return version.replace("-", "~")


def changelog(release: Release) -> str:
    return (
        f"odradek ({debian_version(release.version)}) unstable; urgency=medium\n\n"
        f"  * Built from commit {release.commit}. CHANGELOG.md lists the changes.\n\n"
        f" -- {MAINTAINER}  {email.utils.formatdate(release.epoch).replace('-0000', '+0000')}\n"
    )


def md5(file: File) -> str:
    digest = hashlib.md5(usedforsecurity=False)
    with file.open() as content:
        while block := content.read(1 << 20):
            digest.update(block)
    return digest.hexdigest()


def write_ar(stream: io.BufferedWriter, members: list[File], epoch: int) -> None:
    stream.write(b"!<arch>\n")
    for member in members:
        stream.write(f"{member.path:<16}{epoch:<12}{0:<6}{0:<6}{100644:<8}{member.size:<10}`\n".encode())
        with member.open() as content:
            shutil.copyfileobj(content, stream)
        stream.write(b"\n" * (member.size % 2))
