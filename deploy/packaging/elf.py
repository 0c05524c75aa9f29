"""Reads what a program requires of its system, and reduces its symbols. The layouts are those of elf(5)."""

from __future__ import annotations

import mmap
import re
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from .architectures import Architecture
from .tools import PackageError

MAGIC_64_LITTLE_ENDIAN = b"\x7fELF\x02\x01"
SHT_SYMTAB = 2
SHT_DYNAMIC = 6
SHT_GNU_VERNEED = 0x6FFFFFFE
DT_NEEDED = 1
STT_FUNC = 2
SECTION = struct.Struct("<IIQQQQII")
SYMBOL = struct.Struct("<IBBHQQ")
# This version marks a format of relocations, and has no number in its name.
NAMED_VERSIONS = {"GLIBC_ABI_DT_RELR": (2, 36)}


class Requirements(NamedTuple):
    libraries: list[str]
    # (0, 0) for a program that does not use glibc.
    glibc: tuple[int, int]


class ElfSection(NamedTuple):
    name: int
    kind: int
    flags: int
    address: int
    offset: int
    size: int
    link: int
    info: int


def requirements(program: Path, arch: Architecture) -> Requirements:
    with program.open("rb") as file:
        header = file.read(64)
        if not header.startswith(MAGIC_64_LITTLE_ENDIAN) or header[18:20] != struct.pack("<H", arch.elf_machine):
            raise PackageError(f"{program} is not a program for {arch.name} Linux")
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
            try:
                return read_requirements(data)
            except (struct.error, IndexError, OverflowError, UnicodeDecodeError) as error:
                raise PackageError(f"{program} is damaged or incomplete; build it again") from error


def reduce_symbols(program: Path) -> None:
    """Keeps one symbol for each function, which is all that a stack needs. `strip` then frees the space."""
    with program.open("r+b") as file, mmap.mmap(file.fileno(), 0) as data:
        sections = read_sections(data)
        for header, table in zip(section_headers(data), sections):
            if table.kind != SHT_SYMTAB:
                continue
            strings = sections[table.link]
            span = slice(strings.offset, strings.offset + strings.size)
            # Rust's hashes do not compress, and reports omit them. Debuggers need one to recognise the language.
            names = re.sub(rb"17h[0-9a-f]{16}E", b"17h0123456789abcdefE", data[span])
            data[span] = names
            entries = function_entries(data[table.offset : table.offset + table.size], names)
            size = len(entries) * SYMBOL.size
            data[table.offset : table.offset + size] = b"".join(entries)
            SECTION.pack_into(data, header, *table._replace(size=size, info=len(entries)))


def function_entries(table: bytes, names: bytes) -> list[bytes]:
    """Returns a table of local symbols. It is sorted by name, because that compresses best."""
    by_address = {}
    for name, info, other, section, address, size in SYMBOL.iter_unpack(table):
        if info & 0xF == STT_FUNC and size > 0:
            entry = SYMBOL.pack(name, STT_FUNC, other, section, address, size)
            by_address[address] = (names[name : names.find(b"\0", name)], address, entry)
    return [bytes(SYMBOL.size), *(entry for _, _, entry in sorted(by_address.values()))]


def section_headers(data: mmap.mmap) -> list[int]:
    start, entry_bytes, count = struct.unpack_from("<Q10xHH", data, 40)
    if count == 0:
        raise IndexError("no section headers")
    return [start + index * entry_bytes for index in range(count)]


def read_sections(data: mmap.mmap) -> list[ElfSection]:
    return [ElfSection(*SECTION.unpack_from(data, header)) for header in section_headers(data)]


def read_requirements(data: mmap.mmap) -> Requirements:
    sections = read_sections(data)

    def text(section: ElfSection, offset: int) -> str:
        first = sections[section.link].offset + offset
        return data[first : data.find(b"\0", first)].decode()

    libraries, glibc = [], (0, 0)
    for section in sections:
        if section.kind == SHT_DYNAMIC:
            entries = struct.iter_unpack("<qQ", data[section.offset : section.offset + section.size])
            libraries += [text(section, value) for tag, value in entries if tag == DT_NEEDED]
        elif section.kind == SHT_GNU_VERNEED:
            glibc = max([glibc, *(glibc_version(text(section, name)) for name in version_names(data, section))])
    return Requirements(libraries, glibc)


def version_names(data: mmap.mmap, section: ElfSection) -> Iterator[int]:
    """Yields the string offset of each required version. Libraries form a linked list, and so do their versions."""
    library = section.offset
    for _ in range(section.info):
        count, to_versions, to_next_library = struct.unpack_from("<2xH4xII", data, library)
        version = library + to_versions
        for _ in range(count):
            name, to_next_version = struct.unpack_from("<8xII", data, version)
            yield name
            version += to_next_version
        if to_next_library == 0:
            return
        library += to_next_library


def glibc_version(name: str) -> tuple[int, int]:
    found = re.match(r"GLIBC_(\d+)\.(\d+)", name)
    return (int(found[1]), int(found[2])) if found else NAMED_VERSIONS.get(name, (0, 0))
