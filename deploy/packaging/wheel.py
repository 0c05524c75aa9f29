"""The Python wheel: the programs as scripts, which installers copy unchanged into `bin`, and the package in `python`.

The format is PyPA's "Binary distribution format"; the platform tag follows PEP 600.
"""

from __future__ import annotations

import base64
import csv
import hashlib
import io
import re
import stat
import time
import zipfile
from pathlib import Path

from .architectures import LOADERS
from .archive import File, tree
from .portable import GLIBC
from .release import PackageError, Release, note

SOURCES = Path(__file__).parent / "python"
CONSOLE = "odradek-console"
# Every manylinux system provides these.
SYSTEM_LIBRARIES = {
    *LOADERS,
    "libc.so.6",
    "libdl.so.2",
    "libgcc_s.so.1",
    "libm.so.6",
    "libpthread.so.0",
    "librt.so.1",
    "libutil.so.1",
}
# The first time that the zip format can represent: 1980-01-01.
ZIP_EPOCH = 315532800
METADATA = """\
Metadata-Version: 2.4
Name: odradek
Version: {version}
Summary: A cluster for Apache Kafka's clients in one process, with pytest fixtures
Keywords: kafka,pytest,testing
License-Expression: Apache-2.0
License-File: LICENSE
License-File: THIRD-PARTY-NOTICES
Classifier: Framework :: Pytest
Classifier: Operating System :: POSIX :: Linux
Classifier: Programming Language :: Python :: 3
Classifier: Programming Language :: Rust
Classifier: Topic :: Software Development :: Testing
Classifier: Typing :: Typed
Requires-Python: >=3.14
Provides-Extra: pytest
Requires-Dist: pytest>=7; extra == "pytest"
Description-Content-Type: text/markdown

"""


def build(release: Release, out: Path) -> Path:
    programs = program_names(release)
    glibc, version = release.glibc(programs), python_version(release.version)
    tag = f"py3-none-{platform_tag(glibc, release.libraries(programs), release.arch.machine)}"
    if glibc > GLIBC:
        note("the given programs need glibc {}.{} or newer".format(*glibc))
    info = f"odradek-{version}.dist-info"
    description = (SOURCES / "README.md").read_bytes()
    wheel = f"Wheel-Version: 1.0\nGenerator: deploy/package\nRoot-Is-Purelib: false\nTag: {tag}\n"
    files = [
        *tree(SOURCES / "odradek", "odradek"),
        *(File(f"odradek-{version}.data/scripts/{name}", release.program(name), 0o755) for name in programs),
        File(f"{info}/licenses/LICENSE", release.licence()),
        File(f"{info}/licenses/THIRD-PARTY-NOTICES", release.notices()),
        File(f"{info}/METADATA", METADATA.format(version=version).encode() + description),
        File(f"{info}/WHEEL", wheel.encode()),
        File(f"{info}/entry_points.txt", b"[pytest11]\nodradek = odradek.pytest_plugin\n"),
    ]
    path, record = out / f"odradek-{version}-{tag}.whl", io.StringIO()
    with zipfile.ZipFile(path, "w") as archive:
        rows = [add(archive, file, release) for file in files]
        csv.writer(record, lineterminator="\n").writerows([*rows, (f"{info}/RECORD", "", "")])
        add(archive, File(f"{info}/RECORD", record.getvalue().encode()), release)
    return path


def program_names(release: Release) -> list[str]:
    """The fixtures need only `odradek`, so the directory of `--programs` may lack the console."""
    if release.has_program(CONSOLE):
        return ["odradek", CONSOLE]
    note(f"the given programs lack {CONSOLE}, so the wheel has no web console")
    return ["odradek"]


def add(archive: zipfile.ZipFile, file: File, release: Release) -> tuple[str, str, int]:
    """Writes one file, and returns its row of RECORD."""
    with file.open() as source:
        content = source.read()
    header = zipfile.ZipInfo(file.path, time.gmtime(max(release.epoch, ZIP_EPOCH))[:6])
    header.external_attr = (stat.S_IFREG | file.mode) << 16
    archive.writestr(header, content, zipfile.ZIP_DEFLATED, compresslevel=1 if release.fast else 9)
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return file.path, f"sha256={digest}", len(content)


def platform_tag(glibc: tuple[int, int], libraries: list[str], machine: str) -> str:
    system = "manylinux_{}_{}".format(*glibc) if SYSTEM_LIBRARIES.issuperset(libraries) else "linux"
    return f"{system}_{machine}"


def python_version(version: str) -> str:
    """Translates Cargo's version into the normal form of PEP 440: 1.0.0-rc.2 becomes 1.0.0rc2."""
    found = re.fullmatch(r"(\d+\.\d+\.\d+)(?:-(alpha|beta|rc|dev)\.?(\d*))?", version)
    if not found:
        raise PackageError(f"the version {version} has no form in Python; end it with -alpha.N, -beta.N, -rc.N or -dev")
    phases = {"alpha": "a", "beta": "b", "rc": "rc", "dev": ".dev"}
    return found[1] + (f"{phases[found[2]]}{int(found[3] or 0)}" if found[2] else "")
