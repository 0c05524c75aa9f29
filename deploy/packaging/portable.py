"""The portable build: Zig compiles the C parts and links against the symbols of an old glibc."""

from __future__ import annotations

import fcntl
import hashlib
import os
import platform
import re
import shlex
import sys
from collections.abc import Mapping
from pathlib import Path

from . import elf, training
from .architectures import BY_NAME, Architecture
from .tools import PackageError, note, run
from .training import TrainingChoice

# Debian 10, Ubuntu 20.04 and RHEL 8 have this version or a later one.
GLIBC = (2, 28)
# The crates of the programs whose stacks `odradek report` samples.
SAMPLED_CRATES = ("odradek-cli", "odradek-controller", "odradek-broker")
# The release profile optimises these less: the coordinators, the metadata, and searches in records.
OPTIMISED_CRATES = (
    "odradek-broker-core",
    "odradek-broker-services",
    "odradek-metadata",
    "odradek-filter",
    "odradek-schemas",
    "odradek-search",
    "regex-automata",
    "aho-corasick",
)
TOOLS = ("cargo-zigbuild==0.25.1", "ziglang==0.17.1")


def build(root: Path, directory: Path, crates: Mapping[str, str], choice: TrainingChoice, arch: Architecture) -> Path:
    """Builds the programs of `crates` (program: crate) below `directory`, and returns their directory."""
    if platform.system() != "Linux" or platform.machine() not in BY_NAME:
        raise PackageError("packages are built on Linux with x86-64 or arm64; on this machine, use `cargo install`")
    sysroot = run(["rustc", "--print=sysroot"], cwd=root).decode().strip()
    if not Path(sysroot, "lib/rustlib", arch.target).is_dir():
        raise PackageError(f"Rust lacks its library for {arch.name}; run `rustup target add {arch.target}`")
    # A missing tool is named before the long build.
    arch.strip()
    arch.emulator()
    merger = choice.merger(sysroot, arch)
    profile = "trained" if merger or choice.profile else "release"
    programs = directory / arch.target / profile
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        tools = install_tools(directory / "tools")
        note("building the programs for glibc {}.{}".format(*GLIBC))
        target = "--target={}.{}.{}".format(arch.target, *GLIBC)
        packages = [f"--package={crate}" for crate in crates.values()]
        command = [str(tools / "bin/cargo-zigbuild"), "zigbuild", f"--profile={profile}", "--locked", target, *packages]
        command += ["--config=profile.release.opt-level='s'"]
        command += [f"--config=profile.release.package.{setting}" for setting in crate_settings(root)]
        variables = environment(root, directory, tools, sysroot)
        if profile == "trained":
            # The broker's link-time optimisation needs the bitcode of every library.
            variables["CARGO_ENCODED_RUSTFLAGS"] += "\x1f-Cembed-bitcode=yes"
            variables = train(root, programs, command, variables, merger, choice.profile)
        run(command, cwd=root, env=variables, stdout=sys.stderr, stderr=None)
    for name in crates:
        needed = elf.requirements(programs / name, arch).glibc
        if needed > GLIBC:
            raise PackageError("{} needs glibc {}.{}; check cargo's config for a linker".format(name, *needed))
    return programs


def crate_settings(root: Path) -> list[str]:
    """Overrides the release profile, which accepts larger and slower programs for a short first build."""
    manifest = (root / "Cargo.toml").read_text(encoding="utf-8")
    overrides = manifest.partition("[profile.release.package]")[2].partition("\n[")[0]
    unoptimised = re.findall(r"^([\w-]+)\.opt-level = 0$", overrides, re.MULTILINE)
    return [
        *(f"{crate}.opt-level='z'" for crate in unoptimised),
        *(f"{crate}.opt-level=3" for crate in OPTIMISED_CRATES),
        # Each further unit has its own copies of generic functions.
        *(f"{crate}.codegen-units=1" for crate in ("odradek-cli", "odradek-console")),
        # Zig would remove the symbol table together with the debug sections. A package with a profile of its own
        # does not inherit CARGO_PROFILE_RELEASE_STRIP.
        *(f"{crate}.strip='none'" for crate in SAMPLED_CRATES),
    ]


def train(
    root: Path, programs: Path, command: list[str], variables: dict[str, str], merger: str | None, given: Path | None
) -> dict[str, str]:
    """Takes the given profile, or trains once for the same sources. Returns the variables of the build that uses it."""
    variables = {
        **variables,
        "RUSTC_WORKSPACE_WRAPPER": str(Path(__file__).with_name("rustc")),
        "ODRADEK_TRAINED_CRATES": " ".join(training.CRATES),
    }
    profile = given or programs.with_name(f"{fingerprint(root)}.profdata")
    # Cargo does not see the flags that the wrapper adds. This copy shows with which counts the present crates were compiled.
    used = programs.with_name("used.profile")
    used.parent.mkdir(exist_ok=True)

    def clean() -> None:
        used.unlink(missing_ok=True)
        line = ["cargo", "clean", "--profile=trained", f"--target={programs.parent.name}"]
        run([*line, *(f"--package={crate}" for crate in training.CRATES)], cwd=root, env=variables)

    if merger and not profile.is_file():
        for former in profile.parent.glob("*.profdata"):
            former.unlink()
        clean()
        counting = {**variables, "ODRADEK_PROFILE_FLAG": "-Cprofile-generate"}
        bins = [f"--bin={name}" for name in training.PROGRAMS]
        run([*command, *bins], cwd=root, env=counting, stdout=sys.stderr, stderr=None)
        training.train(root, programs, merger, profile.with_suffix(".new"))
        profile.with_suffix(".new").replace(profile)
    counts = profile.read_bytes()
    if not used.is_file() or used.read_bytes() != counts:
        clean()
        used.write_bytes(counts)
    note(f"the profile is {profile}; keep it with the package, as --profile needs it to build the same programs")
    return {**variables, "ODRADEK_PROFILE_FLAG": f"-Cprofile-use={used}"}


def fingerprint(root: Path) -> str:
    """Changes with the compiler, the libraries and the Rust sources of the trained crates."""
    digest = hashlib.sha256(run(["rustc", "-vV"], cwd=root))
    sources = [path for top in ("broker", "common") for path in sorted((root / top).rglob("*.rs"))]
    for path in [root / "Cargo.toml", root / "Cargo.lock", *sources]:
        digest.update(path.read_bytes())
    return digest.hexdigest()[:16]


def install_tools(tools: Path) -> Path:
    stamp, wanted = tools / "installed", "\n".join([*TOOLS, str(tools), sys.version])
    if not stamp.is_file() or stamp.read_text(encoding="utf-8") != wanted:
        note(f"installing {' and '.join(TOOLS)} in {tools}")
        try:
            run([sys.executable, "-m", "venv", "--clear", tools], stdout=sys.stderr)
        except PackageError as error:
            raise PackageError(f"{error}\nInstall Python's module venv (on Debian: python3-venv).") from error
        flags = ["--disable-pip-version-check", "--only-binary=:all:", "--no-deps", "--no-compile"]
        run([tools / "bin/python", "-m", "pip", "install", *flags, *TOOLS])
        stamp.write_text(wanted, encoding="utf-8")
    return tools


def environment(root: Path, directory: Path, tools: Path, sysroot: str) -> dict[str, str]:
    cargo_home = os.path.abspath(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")
    # Messages of panics and assertions contain source paths. Of several matching prefixes, the last one applies.
    names = {str(root): "/odradek", cargo_home: "/cargo", sysroot: "/rust", str(directory): "/build"}
    prefixes = [f"{path}={names[path]}" for path in sorted(names, key=len)]
    return {
        **os.environ,
        "CARGO_TARGET_DIR": str(directory),
        # These replace the builder's own flags, which may select instructions that only its processor has.
        "CARGO_ENCODED_RUSTFLAGS": "\x1f".join(f"--remap-path-prefix={prefix}" for prefix in prefixes),
        "CFLAGS": shlex.join(f"-ffile-prefix-map={prefix}" for prefix in prefixes),
        "CC_SHELL_ESCAPED_FLAGS": "1",
        "CARGO_PROFILE_RELEASE_DEBUG": "false",
        "CARGO_PROFILE_RELEASE_STRIP": "none",
        "CARGO_ZIGBUILD_PYTHON_PATH": str(tools / "bin/python"),
        "CARGO_ZIGBUILD_CACHE_DIR": str(directory / "cache"),
        "ZIG_GLOBAL_CACHE_DIR": str(directory / "cache/zig"),
        "ZIG_LOCAL_CACHE_DIR": str(directory / "cache/zig"),
    }
