"""The image's base: the C library, a shell, Kerberos, CA certificates and time zones, taken from Debian's packages.

The files come from the packages and not from this machine, whose authorities and libraries may have local changes.
"""

from __future__ import annotations

import io
import lzma
import os
import posixpath
import re
import shutil
import tarfile
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from .archive import File
from .release import PackageError, Release, note, run

PROGRAMS = ("odradek", "odradek-console")
DEBS_VARIABLE = "ODRADEK_IMAGE_DEBS"
LIBRARY_DIR = r"usr/lib/\w+-linux-gnu/"
AUTHORITIES = "usr/share/ca-certificates/mozilla/"
# The files that the image takes from each package, besides its licence. glibc loads the `nss` libraries at run time.
CONTENTS = {
    "base-files": r"etc/debian_version|usr/lib/os-release|usr/share/common-licenses/.+",
    "ca-certificates": AUTHORITIES + r".+\.crt",
    "libc6": LIBRARY_DIR + r"(ld|lib(c|dl|m|nss_dns|nss_files|pthread|resolv|rt|util))[-.].*",
    "libgcc-s1": LIBRARY_DIR + r"libgcc_s\..*",
    # The programs load the first of these for GSSAPI, and it needs the others.
    "libgssapi-krb5-2": LIBRARY_DIR + r"libgssapi_krb5\..*",
    "libcom-err2": LIBRARY_DIR + r"libcom_err\..*",
    "libk5crypto3": LIBRARY_DIR + r"libk5crypto\..*",
    "libkeyutils1": LIBRARY_DIR + r"libkeyutils\..*",
    "libkrb5-3": LIBRARY_DIR + r"libkrb5\..*",
    "libkrb5support0": LIBRARY_DIR + r"libkrb5support\..*",
    "tzdata": r"usr/share/zoneinfo/(?!right/|posix/|localtime$).+",
    # The scripts of Testcontainers need bash, and health checks need `nc -z`, which BusyBox lacks.
    "bash": "usr/bin/bash",
    "libtinfo6": LIBRARY_DIR + r"libtinfo\..*",
    "busybox": "usr/bin/busybox",
    "netcat-openbsd": r"usr/bin/nc\.openbsd",
    "libbsd0": LIBRARY_DIR + r"libbsd\..*",
    "libmd0": LIBRARY_DIR + r"libmd\..*",
}
BUSYBOX_COMMANDS = (
    "[ awk base64 basename cat chgrp chmod chown cmp cp cut date dd df diff dirname du echo egrep env expr false fgrep find "
    "free grep gunzip gzip head hostname id ip kill less ln ls md5sum mkdir mkfifo mktemp mv netstat nproc nslookup od paste "
    "pidof printf ps pwd readlink realpath rm rmdir sed seq sha256sum sleep sort stat sync tail tar tee test timeout top "
    "touch tr true uname uniq vi wc wget which whoami xargs yes"
)
# In Confluent's image `sh` is bash, and health checks rely on that for /dev/tcp.
COMMANDS = {"sh": "bash", "nc": "nc.openbsd", **dict.fromkeys(BUSYBOX_COMMANDS.split(), "busybox")}
# The system's hooks would change its caches after the update.
APT_SETTINGS = """\
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
APT::Update::Error-Mode "any";
Acquire::Languages "none";
"""
AR_MAGIC = b"!<arch>\n"
AR_HEADER_BYTES = 60


@dataclass(frozen=True)
class DebianPackage:
    path: Path
    control: str
    # The archive of its files, compressed.
    data: bytes

    def field(self, name: str) -> str:
        found = re.search(rf"^{name}: *(.*)$", self.control, re.MULTILINE)
        return found[1] if found else ""

    def files(self) -> list[File]:
        """Returns the files that the image takes, with all programs and libraries below /usr."""
        name = self.field("Package")
        wanted = re.compile(f"{CONTENTS.get(name, '')}|usr/share/doc/{re.escape(name)}(/copyright)?")
        files = []
        for member, content in tar_members(self.path, self.data):
            path = merged(posixpath.normpath(member.name))
            if wanted.fullmatch(path):
                link = member.linkname if member.issym() else None
                files.append(File(path, content, member.mode & 0o755, link))
        return files


def merged(path: str) -> str:
    """In the image, /bin and /lib are links into /usr."""
    return re.sub("^(bin|lib)/", r"usr/\1/", path)


def base_files(release: Release) -> list[File]:
    packages = load_packages(release)
    files = [file for package in packages for file in package.files()]
    check_libraries(release, packages, files)
    authorities = sorted((file for file in files if file.path.startswith(AUTHORITIES)), key=lambda file: file.path)
    if not authorities:
        raise PackageError(f"ca-certificates has no certificates in /{AUTHORITIES}")
    bundle = b"".join(file.content.rstrip() + b"\n" for file in authorities if isinstance(file.content, bytes))
    loader = merged(release.arch.loader)
    library = f"usr/lib/{release.arch.triplet}/{posixpath.basename(loader)}"
    return [
        *(file for file in files if not file.path.startswith(AUTHORITIES)),
        File("etc/ssl/certs/ca-certificates.crt", bundle),
        File("etc/os-release", link="../usr/lib/os-release"),
        *(File(name, link=f"usr/{name}") for name in ("bin", "lib")),
        *(File(f"usr/bin/{name}", link=program) for name, program in COMMANDS.items()),
        File(loader, link=posixpath.relpath(library, posixpath.dirname(loader))),
        # Scanners read this directory in images without dpkg.
        *(File(f"var/lib/dpkg/status.d/{package.field('Package')}", package.control.encode()) for package in packages),
    ]


def check_libraries(release: Release, packages: list[DebianPackage], files: list[File]) -> None:
    present = {file.path for file in files}
    missing = [name for name in release.libraries(PROGRAMS) if f"usr/lib/{release.arch.triplet}/{name}" not in present]
    if missing:
        raise PackageError(f"the programs need {', '.join(missing)}, which the image lacks; omit --programs")
    version = next(package for package in packages if package.field("Package") == "libc6").field("Version")
    if tuple(map(int, re.findall(r"\d+", version)[:2])) < release.glibc(PROGRAMS):
        needed = "{}.{}".format(*release.glibc(PROGRAMS))
        raise PackageError(f"the programs need glibc {needed}, and libc6 is {version}; omit --programs")


def load_packages(release: Release) -> list[DebianPackage]:
    given = os.environ.get(DEBS_VARIABLE)
    directory = Path(given) if given else downloaded(release)
    found: dict[str, DebianPackage] = {}
    for package in map(read_package, sorted(directory.glob("*.deb"))):
        name = package.field("Package")
        if (
            package.field("Architecture") in (release.arch.debian, "all")
            and found.setdefault(name, package) is not package
        ):
            raise PackageError(f"{directory} has two versions of {name}; remove one")
    names = [*CONTENTS, *(licence_packages(found["libgcc-s1"]) if "libgcc-s1" in found else [])]
    missing = [name for name in names if name not in found]
    if missing:
        raise PackageError(f"{directory} lacks Debian's .deb files of {', '.join(missing)} for {release.arch.debian}")
    return [found[name] for name in names]


def licence_packages(libgcc: DebianPackage) -> list[str]:
    """The licence of libgcc-s1 is in a package whose name contains the version of GCC."""
    return re.findall(r"gcc-\d+-base", libgcc.field("Depends"))[:1]


def downloaded(release: Release) -> Path:
    """Returns a directory with the newest packages. A fast build reuses those of the last build."""
    cache = release.root / "target" / ("image-debs" if release.arch.is_native else f"image-debs-{release.arch.debian}")
    if release.fast and all(any(cache.glob(f"{name}_*.deb")) for name in CONTENTS):
        return cache
    if not shutil.which("apt-get"):
        raise PackageError(
            f"the image needs Debian's packages, and this machine has no apt-get: set {DEBS_VARIABLE} to a directory "
            f"with the .deb files of {', '.join(CONTENTS)} and gcc-N-base"
        )
    note("downloading the C library, a shell, Kerberos, CA certificates and time zones by apt-get")
    debs = release.scratch / "debs"
    if not (release.fast and release.arch.is_native and has_downloaded_by_system_lists(debs)):
        download(updated_apt(release.scratch, release.arch.debian), debs)
    # The rename keeps a concurrent build from reading half of the packages.
    staged = cache.with_name(f"{cache.name}.{os.getpid()}")
    try:
        shutil.copytree(debs, staged)
        shutil.rmtree(cache, ignore_errors=True)
        staged.rename(cache)
    except OSError:
        shutil.rmtree(staged, ignore_errors=True)
    return debs


def has_downloaded_by_system_lists(debs: Path) -> bool:
    """The system's lists save the seconds of an update, but may be missing or name packages that are withdrawn."""
    try:
        download(["apt-get", "-q"], debs)
    except PackageError:
        return False
    return True


def updated_apt(scratch: Path, arch: str) -> list[str]:
    """Returns an apt-get with new lists of its own. It needs no root, and leaves the system's lists unchanged."""
    lists, settings = scratch / "apt-lists", scratch / "apt.conf"
    (lists / "partial").mkdir(parents=True)
    settings.write_text(APT_SETTINGS)
    apt = ["apt-get", "-q", "-c", str(settings), "-o", f"Dir::State::Lists={lists}", "-o", f"Dir::Cache={lists}"]
    apt += ["-o", f"APT::Architecture={arch}", "-o", f"APT::Architectures={arch}"]
    run([*apt, "update"])
    return apt


def download(apt: list[str], debs: Path) -> None:
    shutil.rmtree(debs, ignore_errors=True)
    debs.mkdir()
    run([*apt, "download", *CONTENTS], cwd=debs)
    for libgcc in list(debs.glob("libgcc-s1_*.deb")):
        run([*apt, "download", *licence_packages(read_package(libgcc))], cwd=debs)


def read_package(path: Path) -> DebianPackage:
    """Reads the `ar` archive of deb(5)."""
    content, parts, offset = path.read_bytes(), {}, len(AR_MAGIC)
    while content.startswith(AR_MAGIC) and content[offset + 48 : offset + 58].strip().isdigit():
        name, size = content[offset : offset + 16], int(content[offset + 48 : offset + 58])
        offset += AR_HEADER_BYTES
        parts[name.split(b".")[0]] = content[offset : offset + size]
        offset += size + size % 2
    if b"control" not in parts or b"data" not in parts:
        raise PackageError(f"{path} is not a Debian package, or is incomplete")
    members = tar_members(path, parts[b"control"])
    control = next((text for member, text in members if posixpath.normpath(member.name) == "control"), None)
    return DebianPackage(path, (control or b"").decode(errors="replace"), parts[b"data"])


def tar_members(package: Path, archive: bytes) -> Iterator[tuple[tarfile.TarInfo, bytes | None]]:
    """Yields each file with its content, and each symbolic link."""
    if archive.startswith(b"\x28\xb5\x2f\xfd"):
        # Ubuntu compresses by Zstandard, which Python's library lacks.
        archive = run(["zstd", "--decompress", "--stdout"], input=archive)
    try:
        with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
            for member in tar:
                if member.issym():
                    yield member, None
                elif stream := tar.extractfile(member):
                    yield member, stream.read()
    except (tarfile.TarError, lzma.LZMAError, zlib.error, EOFError, KeyError) as error:
        raise PackageError(f"{package} is damaged ({error}); download it again") from error
