//! Arguments of `odradek undo`.

use clap::Args as ClapArgs;

use super::ArgError::{self, Expected};

#[derive(Debug, ClapArgs)]
#[command(after_help = "\
Examples:
  odradek undo                     lists the changes that can be undone
  odradek undo 1204                shows the effect of undoing change 1204
  odradek undo 1204 --execute      undoes it

Config changes can be undone whichever tool made them. Offset resets can be undone if odradek, the console or the admin API made
them. An undo is a change too, and can be undone. Secrets and deleted records cannot be restored. Works only on Odradek.

Exit codes: 1 refused; 4 there is no such change, or its topic was deleted.")]
pub struct UndoArgs {
    /// The change's number in the list, which is its metadata offset.
    #[arg(value_name = "CHANGE", value_parser = change)]
    pub change: Option<i64>,
    /// Make the change. Without this, it is only shown.
    #[arg(long, requires = "change")]
    pub execute: bool,
    /// Only show the change; the default.
    #[arg(long, alias = "validate-only", conflicts_with = "execute")]
    pub dry_run: bool,
    /// Overwrite later changes and commits, and leave out secrets and deleted topics.
    #[arg(long, requires = "change")]
    pub force: bool,
    /// Also list the changes that cannot be undone, with the reason.
    #[arg(long, short, conflicts_with = "change")]
    pub all: bool,
}

fn change(text: &str) -> Result<i64, ArgError> {
    let number = text.parse().ok().filter(|offset| *offset >= 0);
    number.ok_or(Expected("the number of a change, as `odradek undo` lists it"))
}
