"""Decisions of deploy/packaging that need no program of Odradek. `deploy` must be in PYTHONPATH."""

import io
import os
import platform
import re
import subprocess
import tarfile
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from packaging import archive, elf, portable, release, wheel
from packaging.architectures import BY_NAME
from packaging.archive import File
from packaging.tools import PackageError
from packaging.training import PROFILE_MAGIC, TrainingChoice, is_profile


class PackagingTest(unittest.TestCase):
    def setUp(self) -> None:
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        self.directory = Path(temporary.name)

    def test_an_archive_depends_only_on_contents_and_epoch(self) -> None:
        results = []
        for name, mode, order in [("first", 0o600, 1), ("second", 0o664, -1)]:
            source = self.directory / name
            (source / "__pycache__").mkdir(parents=True)
            (source / "__pycache__" / name).write_text(name)
            (source / "a b").write_text("text")
            (source / "a b").chmod(mode)
            os.utime(source / "a b", (mode, mode))
            files = [*archive.tree(source, "share/doc"), File("bin/x", b"x", 0o755), File("y", link="bin/x")]
            with archive.compressed(self.directory / f"{name}.gz", "gz", fast=False) as stream:
                archive.write_tar(stream, files[::order], 1000, prefix="top/")
            results.append((self.directory / f"{name}.gz").read_bytes())
        self.assertEqual(results[0], results[1])
        self.assertEqual(results[0][4:8], bytes(4), "the time in gzip's header")
        with tarfile.open(fileobj=io.BytesIO(results[0])) as tar:
            self.assertEqual({(entry.mtime, entry.uid, entry.gid) for entry in tar}, {(1000, 0, 0)})
            modes = {entry.name: entry.mode for entry in tar}
        executable = dict.fromkeys(["top", "top/bin", "top/bin/x", "top/share", "top/share/doc"], 0o755)
        self.assertEqual(modes, {**executable, "top/share/doc/a b": 0o644, "top/y": 0o777})

    def test_two_files_cannot_share_a_path(self) -> None:
        with self.assertRaisesRegex(PackageError, "two files named a"):
            archive.write_tar(io.BytesIO(), [File("a", b"1"), File("a", b"2")], 0)

    def test_requirements_are_those_that_readelf_shows(self) -> None:
        for program in ["/bin/bash", "/bin/ls"]:
            shown = subprocess.check_output(["readelf", "-dVW", program], text=True, env={**os.environ, "LC_ALL": "C"})
            versions = map(elf.glibc_version, re.findall(r"Name: (GLIBC_\S+)", shown))
            expected = (re.findall(r"Shared library: \[(.*)\]", shown), max(versions))
            self.assertEqual(elf.requirements(Path(program), BY_NAME[platform.machine()]), expected)

    def test_versions_of_glibc_compare_as_numbers(self) -> None:
        names = ["GCC_4.2.0", "GLIBC_2.3.4", "GLIBC_2.9", "GLIBC_2.28", "GLIBC_ABI_DT_RELR"]
        self.assertEqual(list(map(elf.glibc_version, names)), [(0, 0), (2, 3), (2, 9), (2, 28), (2, 36)])

    def test_the_tag_promises_no_more_than_the_program_keeps(self) -> None:
        self.assertEqual(wheel.platform_tag((2, 28), ["libc.so.6", "libm.so.6"], "x86_64"), "manylinux_2_28_x86_64")
        self.assertEqual(wheel.platform_tag((2, 34), ["ld-linux-aarch64.so.1"], "aarch64"), "manylinux_2_34_aarch64")
        self.assertEqual(wheel.platform_tag((2, 28), ["libc.so.6", "libzstd.so.1"], "x86_64"), "linux_x86_64")

    @mock.patch.dict(os.environ, SOURCE_DATE_EPOCH="1")
    def test_a_wheel_has_the_console_only_if_it_is_given(self) -> None:
        root, choice = Path(release.__file__).parents[2], TrainingChoice(False, False, None)
        given = release.Release(root, self.directory, self.directory, self.directory, True, choice, BY_NAME["x86_64"])
        (self.directory / "odradek").touch()
        self.assertEqual(wheel.program_names(given), ["odradek"])
        (self.directory / "odradek-console").touch()
        self.assertEqual(wheel.program_names(given), ["odradek", "odradek-console"])

    @mock.patch.dict(os.environ, LLVM_PROFDATA="")
    def test_programs_are_trained_where_that_is_possible_and_not_refused(self) -> None:
        native = BY_NAME[platform.machine()]
        other = next(arch for arch in BY_NAME.values() if not arch.is_native)
        sysroot = str(self.directory)
        default = TrainingChoice(False, False, None)
        self.assertIsNone(default.merger(sysroot, native))
        self.assertRaisesRegex(PackageError, "llvm-tools", TrainingChoice(True, False, None).merger, sysroot, native)
        for arch in (native, other):
            merger = self.directory / "lib/rustlib" / arch.target / "bin/llvm-profdata"
            merger.parent.mkdir(parents=True)
            merger.write_text('#!/bin/sh\ntest -s "$2"\n')
            merger.chmod(0o755)
            self.assertEqual(default.merger(sysroot, arch), str(merger) if arch.is_native else None)
        profile = self.directory / "old.profdata"
        self.assertIsNone(TrainingChoice(False, True, None).merger(sysroot, native))
        self.assertRaises(PackageError, TrainingChoice(False, False, profile).merger, sysroot, native)
        profile.write_bytes(PROFILE_MAGIC + bytes(8))
        self.assertIsNone(TrainingChoice(False, False, profile).merger(sysroot, native))
        found = [is_profile(path) for path in (profile, merger, self.directory, self.directory / "none")]
        self.assertEqual(found, [True, False, False, False])

    @mock.patch.object(portable, "run", return_value=b"")
    @mock.patch.object(portable, "fingerprint", return_value="sources")
    def test_a_given_profile_does_not_replace_the_trained_one(self, *_: mock.Mock) -> None:
        given = self.directory / "given"
        given.write_bytes(b"given")
        programs = self.directory / "target" / "trained"
        with mock.patch.object(portable.training, "train") as train:
            train.side_effect = lambda *arguments: arguments[-1].write_bytes(b"trained")
            for merger, profile, expected in [
                ("m", None, b"trained"),
                (None, given, b"given"),
                ("m", None, b"trained"),
            ]:
                flag = portable.train(self.directory, programs, [], {}, merger, profile)["ODRADEK_PROFILE_FLAG"]
                self.assertEqual(Path(flag.removeprefix("-Cprofile-use=")).read_bytes(), expected)
        self.assertEqual(train.call_count, 1)

    def test_versions_take_pythons_form(self) -> None:
        forms = {"0.1.0": "0.1.0", "1.0.0-rc.2": "1.0.0rc2", "1.0.0-alpha": "1.0.0a0", "2.1.0-dev": "2.1.0.dev0"}
        self.assertEqual({version: wheel.python_version(version) for version in forms}, forms)
        self.assertRaises(PackageError, wheel.python_version, "1.0.0-nightly")

    def test_a_source_archive_has_a_version_and_a_time(self) -> None:
        manifest = self.directory / "Cargo.toml"
        manifest.write_bytes(b'\xef\xbb\xbf[workspace.package]\r\nrust-version = "1.95"\r\n\r\nversion="1.2.3"\r\n')
        os.utime(manifest, (5000, 5000))
        self.assertEqual(release.workspace_version(self.directory), "1.2.3")
        for given, expected in [("", 5000), ("0", 0), ("1700000000", 1700000000)]:
            with mock.patch.dict(os.environ, SOURCE_DATE_EPOCH=given):
                self.assertEqual(release.source_time(self.directory), expected)


if __name__ == "__main__":
    unittest.main()
