//! Lost disks, lost machines and wrong clocks: `docs/guide/disasters.md`, run as printed.

use std::fs;

use odradek_tests::preload;

use crate::administration::guide::{GuideDirectory, follow_with};

/// The nodes' clocks are a year ahead while this file exists.
const WRONG_CLOCK: &str = "wrong-clock";

/// Gives the nodes that `deploy/cluster` starts a clock that the test can set.
fn preload_clock(place: &GuideDirectory, library: &std::path::Path) -> anyhow::Result<()> {
    let script = place.dir.path().join("deploy/cluster");
    let flag = place.dir.path().join(WRONG_CLOCK);
    let exports = format!("\nexport LD_PRELOAD='{}' ODRADEK_WRONG_CLOCK='{}'\n", library.display(), flag.display());
    Ok(fs::write(&script, fs::read_to_string(&script)?.replacen('\n', &exports, 1))?)
}

#[test]
fn the_page_runs_as_printed() -> anyhow::Result<()> {
    if !odradek_tests::may_use("more time") {
        return Ok(());
    }
    let dir = tempfile::tempdir()?;
    let Some(library) = preload::compile(dir.path(), "wrong_clock", include_str!("../../src/wrong_clock.c"))? else {
        return Ok(());
    };
    let mut library = Some(library);
    follow_with("disasters.md", |place, command| {
        if let Some(library) = library.take() {
            preload_clock(place, &library)?;
        }
        let flag = place.dir.path().join(WRONG_CLOCK);
        if command.contains("# the clocks are a year ahead") {
            fs::write(flag, "")?;
        } else if command.contains("# the clocks are right again") {
            fs::remove_file(flag)?;
        }
        Ok(())
    })
}
