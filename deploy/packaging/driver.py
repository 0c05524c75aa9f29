"""The command line of `deploy/package`."""

from __future__ import annotations

import argparse
import importlib
import os
import platform
import signal
import tempfile
from pathlib import Path

from .architectures import BY_NAME, X86_64
from .release import Release
from .tools import PackageError, note
from .training import TrainingChoice, is_profile

ROOT = Path(__file__).resolve().parents[2]
KINDS = {
    "wheel": "a Python wheel with `odradek`, the console and pytest fixtures",
    "tar": "an archive with all programs, man pages, systemd units and example configs",
    "deb": "a Debian package with systemd units",
    "image": "an OCI image",
    "chart": "a Helm chart",
}
EPILOG = """kinds:
{kinds}

Without --programs, the programs are built for Linux with glibc 2.28 or newer.
The first build takes many minutes, and installs cargo-zigbuild and Zig from PyPI below
target/portable. All kinds share that build. If Rust has its component llvm-tools, the
broker is trained: optimised by a profile of usual loads.

The files in a package carry the time of the commit, or SOURCE_DATE_EPOCH."""


def parse_arguments(target: Path) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="deploy/package",
        description="Builds a package of Odradek, and prints its path last.",
        epilog=EPILOG.format(kinds="\n".join(f"  {kind:6} {text}" for kind, text in KINDS.items())),
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("kind", metavar="KIND", choices=KINDS, help=", ".join(KINDS))
    parser.add_argument(
        "--programs",
        metavar="DIR",
        type=Path,
        default=os.environ.get("ODRADEK_BIN_DIR") or None,
        help="pack the programs in DIR instead of building them (default: $ODRADEK_BIN_DIR)",
    )
    parser.add_argument(
        "--out",
        metavar="DIR",
        type=Path,
        default=target / "packages",
        help="write the package into DIR (default: target/packages)",
    )
    parser.add_argument(
        "--arch",
        metavar="NAME",
        choices=BY_NAME,
        default=BY_NAME.get(platform.machine(), X86_64).name,
        help="the processor of the programs: x86-64 or arm64 (default: %(default)s)",
    )
    parser.add_argument("--fast", action="store_true", help="compress quickly; the package is larger")
    training = parser.add_mutually_exclusive_group().add_argument
    training("--trained", action="store_true", help="fail if the programs cannot be trained on this machine")
    training("--untrained", action="store_true", help="omit the training: a shorter build, and slower brokers")
    training("--profile", metavar="FILE", type=Path, help="use the profile of an earlier training, for the same bytes")
    arguments = parser.parse_args()
    if (arguments.trained or arguments.profile) and arguments.programs:
        flag = "--trained" if arguments.trained else "--profile"
        parser.error(f"{flag} builds the programs; omit --programs, and unset ODRADEK_BIN_DIR")
    if arguments.profile and not is_profile(arguments.profile):
        parser.error(f"--profile takes the .profdata file that a trained build has named; {arguments.profile} is none")
    if arguments.trained and not BY_NAME[arguments.arch].is_native:
        parser.error(f"--trained runs the programs under load; use it on a machine with {arguments.arch}")
    return arguments


def build(arguments: argparse.Namespace, target: Path) -> Path:
    programs = arguments.programs and arguments.programs.resolve()
    out: Path = arguments.out.resolve()
    if out.exists() and not out.is_dir():
        raise PackageError(f"{out} is not a directory; --out names the directory for the package")
    out.mkdir(parents=True, exist_ok=True)
    # Below `out`, so that the complete package appears by a rename, and a small /tmp does not matter.
    with tempfile.TemporaryDirectory(prefix=".package-", dir=out) as temporary:
        scratch, staging = Path(temporary, "scratch"), Path(temporary, "out")
        scratch.mkdir()
        staging.mkdir()
        choice = TrainingChoice(arguments.trained, arguments.untrained, arguments.profile)
        release = Release(ROOT, target, programs, scratch, arguments.fast, choice, BY_NAME[arguments.arch])
        built: Path = importlib.import_module(f".{arguments.kind}", __package__).build(release, staging)
        destination = out / built.name
        if destination.is_dir():
            raise PackageError(f"the directory {destination} exists; remove it, or choose another --out")
        built.replace(destination)
        return destination


def main() -> int:
    target = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
    arguments = parse_arguments(target)
    # The exception removes the temporary files.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        print(build(arguments, target))
        return 0
    except PackageError as error:
        note(str(error))
    except OSError as error:
        note(f"{error.filename}: {error.strerror}" if error.filename else str(error))
    except KeyboardInterrupt:
        note("interrupted")
        return 130
    return 1
