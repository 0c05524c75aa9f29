"""Reproducible archives: the bytes depend on the contents and one time, not on the builder's user, umask or clock."""

from __future__ import annotations

import gzip
import io
import lzma
import tarfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import BinaryIO, cast

from .tools import PackageError


@dataclass(frozen=True)
class File:
    """An entry of an archive: a file with `content`, a symbolic `link`, or else a directory."""

    path: str
    content: bytes | Path | None = None
    mode: int = 0o644
    link: str | None = None
    uid: int = 0
    gid: int = 0

    @staticmethod
    def directory(path: str, mode: int = 0o755, uid: int = 0, gid: int = 0) -> File:
        return File(path, mode=mode, uid=uid, gid=gid)

    @property
    def size(self) -> int:
        return self.content.stat().st_size if isinstance(self.content, Path) else len(self.content or b"")

    def open(self) -> BinaryIO:
        return self.content.open("rb") if isinstance(self.content, Path) else io.BytesIO(self.content or b"")


def tree(directory: Path, prefix: str) -> list[File]:
    """Returns the files below a directory of the repository, without the leftovers of editors and Python."""
    if not directory.is_dir():
        raise PackageError(f"{directory} is missing from the source tree")
    files = []
    for path in sorted(directory.rglob("*")):
        relative = path.relative_to(directory)
        leftover = path.name.endswith(("~", ".swp")) or "__pycache__" in relative.parts
        if path.is_file() and not leftover:
            mode = 0o755 if path.stat().st_mode & 0o100 else 0o644
            files.append(File(str(PurePosixPath(prefix, relative)), path, mode))
    return files


def write_tar(stream: BinaryIO, files: Iterable[File], epoch: int, prefix: str = "") -> None:
    """Writes the files in the order of their paths, with their parent directories. `prefix` precedes each path."""
    entries: dict[PurePosixPath, File] = {}
    for file in files:
        if entries.setdefault(PurePosixPath(file.path.strip("/")), file) != file:
            raise PackageError(f"the package has two files named {file.path}")
    for parent in {parent for path in entries for parent in path.parents}:
        if parent.parts or prefix:
            entries.setdefault(parent, File.directory(str(parent)))
    with tarfile.open(fileobj=stream, mode="w|", format=tarfile.GNU_FORMAT, encoding="utf-8", bufsize=1 << 16) as tar:
        for path, file in sorted(entries.items(), key=lambda entry: entry[0].parts):
            header = tarfile.TarInfo(prefix + "/".join(path.parts))
            header.mtime, header.mode, header.uid, header.gid = epoch, file.mode, file.uid, file.gid
            header.uname, header.gname = ("root" if number == 0 else "" for number in (file.uid, file.gid))
            if file.link is not None:
                header.type, header.linkname, header.mode = tarfile.SYMTYPE, file.link, 0o777
            elif file.content is None:
                header.type = tarfile.DIRTYPE
            else:
                header.size = file.size
            with file.open() as content:
                tar.addfile(header, content)


@contextmanager
def compressed(destination: Path | BinaryIO, method: str, fast: bool) -> Iterator[BinaryIO]:
    """Opens a stream that compresses by the `method` "gz" or "xz". A given stream stays open."""
    with ExitStack() as stack:
        raw = stack.enter_context(destination.open("wb")) if isinstance(destination, Path) else destination
        if method == "gz":
            level = 1 if fast else 9
            yield cast(BinaryIO, stack.enter_context(gzip.GzipFile("", "wb", level, fileobj=raw, mtime=0)))
        elif method == "xz":
            yield cast(BinaryIO, stack.enter_context(lzma.LZMAFile(raw, "wb", preset=0 if fast else 6)))
        else:
            raise ValueError(f"unknown compression {method}")


def gzipped(data: bytes) -> bytes:
    """Compresses as `gzip -9n` does: the header has no name and no time."""
    buffer = io.BytesIO()
    with compressed(buffer, "gz", fast=False) as stream:
        stream.write(data)
    return buffer.getvalue()
