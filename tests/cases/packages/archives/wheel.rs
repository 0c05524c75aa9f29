//! The Python wheel, in a new virtual environment. The tests of its fixtures are in `project`.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use odradek_tests::cluster::repository;
use odradek_tests::install::install;

use super::page::{UserShell, quoted};
use super::{package, portable_package};
use crate::administration::guide::GuidePage;

#[test]
#[ignore = "long: builds packages"]
fn a_python_project_tests_itself_with_the_wheel() -> anyhow::Result<()> {
    check_wheel(|out| package("wheel", out))
}

#[test]
#[ignore = "long: builds packages"]
fn the_portable_wheel_is_manylinux_2_28() -> anyhow::Result<()> {
    check_wheel(|out| {
        let [wheel, again] = [out, &out.join("again")].map(|out| portable_package("wheel", out));
        assert!(wheel.to_string_lossy().ends_with("-py3-none-manylinux_2_28_x86_64.whl"), "{}", wheel.display());
        assert!(std::fs::read(&wheel).ok() == std::fs::read(again).ok(), "two wheels of the same program differ");
        wheel
    })
}

fn check_wheel(build: impl FnOnce(&Path) -> PathBuf) -> anyhow::Result<()> {
    if install("python").is_none() {
        return Ok(());
    }
    let mut shell = UserShell::start()?;
    let wheel = build(shell.dir());
    let page = GuidePage::read("pytest.md")?;

    // pytest and the clients come from the environment that other cases use, which saves their download. Their native
    // modules need the same version of Python, which may not be the default outside the repository.
    let libraries = quoted(&repository().join("target/interop/python"));
    shell.run(&format!("PATH=$(dirname \"$(realpath {libraries}/bin/python)\"):$PATH"))?;
    shell.follow_section(&page, "Install the wheel")?;
    shell.run(&format!(
        "echo {libraries}/lib/python*/site-packages >\"$(echo .venv/lib/python*/site-packages)/clients.pth\""
    ))?;
    shell.follow("Verify the installation")?;
    shell.follow_section(&page, "pytest fixtures")?;
    shell.follow_section(&page, "Without pytest")?;
    let project = quoted(&repository().join("tests/cases/packages/archives/project"));
    shell.run(&format!(
        "cp -r {project} project && WHEEL={} python -m pytest -n 2 -W error --basetemp=temporary project",
        quoted(&wheel)
    ))?;
    shell.follow_section(&page, "Remove the wheel")?;
    let left = shell.run("find .venv -iname '*odradek*'")?;
    ensure!(left.is_empty(), "pip uninstall leaves:\n{left}");
    Ok(())
}
