//! What the test of a page needs, and its reader does not: setup, waits, expected failures and further checks.
//!
//! `scripts/NAME.txt` belongs to the guide's page of the same name. A page that needs none of this has no script.
//!
//! ```text
//! # A comment.
//! $ deploy/cluster kill broker-1        a hidden command, with its output below it, as in a block of `console`
//! @ odradek topic list  # until         runs the page up to its next command that begins like this
//! @ odradek acl check  # exit 1
//! ```
//!
//! `until` repeats the page's command until it prints what the page shows, and `exit N` is the status that it must have. The rest
//! of the page runs after the last line of the script.

use anyhow::{Context, bail};

use super::page::{GuideStep, console};

/// Returns the steps of a page, with the script's commands between them and its marks on them.
pub(super) fn merge(script: &str, page: Vec<GuideStep>) -> anyhow::Result<Vec<GuideStep>> {
    let lines: Vec<(usize, &str)> = (1..).zip(script.lines()).filter(|(_, line)| !line.starts_with('#')).collect();
    let mut page = page.into_iter();
    let mut merged: Vec<GuideStep> = Vec::new();
    for mut part in lines.chunk_by(|_, (_, next)| !next.starts_with("@ ")) {
        if let Some((number, line)) = part.first()
            && let Some(reference) = line.strip_prefix("@ ")
        {
            take_through(reference, &mut page, &mut merged).with_context(|| format!("line {number}"))?;
            part = &part[1..];
        }

        // A hidden command belongs to the section of the page's command before it.
        let line = merged.last().map_or(0, |step| step.line);
        let start = part.iter().position(|(_, line)| !line.is_empty()).unwrap_or(part.len());
        let hidden = console(&part[start..])?;
        merged.extend(hidden.into_iter().map(|step| GuideStep { line, script_line: Some(step.line), ..step }));
    }
    merged.extend(page);
    Ok(merged)
}

/// Moves the page's steps to `merged`, up to and including the one that a line with `@` refers to.
fn take_through(
    reference: &str,
    page: &mut impl Iterator<Item = GuideStep>,
    merged: &mut Vec<GuideStep>,
) -> anyhow::Result<()> {
    let (start, marks) = reference.split_once("  # ").unwrap_or((reference, ""));
    for mut step in page {
        if !step.command.starts_with(start.trim_end()) {
            merged.push(step);
            continue;
        }
        for mark in marks.split_terminator(", ") {
            match mark.strip_prefix("exit ") {
                Some(status) => step.status = status.parse()?,
                None if mark == "until" => step.is_repeated = true,
                None => bail!("the marks are `until` and `exit N`, not `{mark}`"),
            }
        }
        merged.push(step);
        return Ok(());
    }
    bail!("the page has no further command that begins with `{start}`")
}

#[test]
fn a_script_adds_commands_and_marks_to_its_page() -> anyhow::Result<()> {
    let page = || super::page::steps("```console\n$ one\n$ two 2\n$ three\n```\n");
    let merged = merge("# Setup.\n\n$ before\nout\n@ two  # until, exit 3\n$ between\n", page()?)?;
    let facts: Vec<_> = merged.iter().map(|step| (&*step.command, step.line, step.is_repeated, step.status)).collect();
    let expected = [
        ("before", 0, false, 0),
        ("one", 2, false, 0),
        ("two 2", 3, true, 3),
        ("between", 3, false, 0),
        ("three", 4, false, 0),
    ];
    assert_eq!(facts, expected);
    for wrong in ["@ four", "@ two\n@ one", "@ one  # twice", "@ one\nout"] {
        assert!(merge(wrong, page()?).is_err(), "{wrong:?}");
    }
    Ok(())
}
