"""The processors that packages are built for, and the tools for programs of another one than the builder's."""

from __future__ import annotations

import os
import platform
import shutil
from typing import NamedTuple

from .tools import PackageError


class Architecture(NamedTuple):
    # The name in messages and in `--arch`.
    name: str
    # The name in `uname -m`.
    machine: str
    # The name in Debian and in images.
    debian: str
    elf_machine: int
    # The path of the dynamic loader, from the root.
    loader: str

    @property
    def target(self) -> str:
        return f"{self.machine}-unknown-linux-gnu"

    @property
    def triplet(self) -> str:
        return f"{self.machine}-linux-gnu"

    @property
    def is_native(self) -> bool:
        return self.machine == platform.machine()

    def strip(self) -> str:
        return "strip" if self.is_native else self._cross_tool(f"{self.triplet}-strip")

    def emulator(self) -> list[str]:
        """Returns the words that precede a program of this processor."""
        if self.is_native:
            return []
        libraries = os.environ.get("QEMU_LD_PREFIX") or f"/usr/{self.triplet}"
        return [self._cross_tool(f"qemu-{self.machine}"), "-L", libraries]

    def _cross_tool(self, name: str) -> str:
        path = shutil.which(name)
        if not path:
            packages = f"qemu-user binutils-{self.triplet.replace('_', '-')} libc6-{self.debian}-cross"
            raise PackageError(f"packages for {self.name} need {name}; on Debian: `apt-get install {packages}`")
        return path


X86_64 = Architecture("x86-64", "x86_64", "amd64", 62, "lib64/ld-linux-x86-64.so.2")
ARM64 = Architecture("arm64", "aarch64", "arm64", 183, "lib/ld-linux-aarch64.so.1")
BY_NAME = {name: known for known in (X86_64, ARM64) for name in (known.name, known.machine, known.debian)}
LOADERS = {os.path.basename(known.loader) for known in BY_NAME.values()}
