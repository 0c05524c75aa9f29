//! `odradek records delete` deletes only what a person has meant.

use anyhow::ensure;

use super::operator::Operator;

pub fn a_deletion_has_a_preview_and_refuses_the_future(operator: &Operator) -> anyhow::Result<()> {
    operator.create("precious", 2)?;
    operator.ok("seq 5 | odradek produce precious -p 0; seq 3 | odradek produce precious -p 1")?;
    let count = |expected| operator.prints("odradek consume precious --count", expected);
    for time in ["+30m", "'tomorrow 0:30'", "@4102444800"] {
        operator.mentions(&format!("odradek records delete precious --before {time}"), 2, "in the future")?;
    }
    operator.mentions("odradek records delete precious --before 1734530400", 1, "write @1734530400")?;
    let preview = "odradek records delete precious --before 2 --dry-run";
    operator.mentions(preview, 0, "deletes up to 4 records in 2 partitions of precious, and keeps 4")?;
    operator.prints(&format!("{preview} -o tsv"), "0\t2\t3\t2 1\t2\t1\t2")?;
    count("8")?;
    // A script is not asked.
    operator.ok("odradek records delete precious --before 1")?;
    count("6")?;
    if !operator.has("script") {
        return Ok(());
    }
    for (answer, exit, left) in [("\n", 1, "6"), ("no\n", 1, "6"), ("y\n", 0, "5")] {
        let mut deletion = operator.start_at_terminal(100, "odradek records delete precious -p 0 --before 2")?;
        let shown = deletion.shows("[y/N]")?;
        ensure!(shown.contains("deletes up to 1 record in 1 partition of precious, and keeps 3"), "{shown}");
        deletion.type_in(answer)?;
        deletion.ends_with(exit)?;
        count(left)?;
    }
    operator.start_at_terminal(100, "odradek records delete precious --before 3 --yes")?.ends_with(0)?;
    count("2")?;

    // The terminal is asked wherever the streams lead, and no input answers for the person.
    for line in [
        "odradek records delete precious --before latest 2>&1 | tee log",
        "odradek topic delete precious --purge | tee log",
        "yes | odradek topic delete precious --purge >log 2>&1",
        "timeout 60 odradek topic delete precious --purge && true",
        "setsid -w odradek topic delete precious --purge | tee log",
    ] {
        let mut deletion = operator.start_at_terminal(100, &format!("bash -o pipefail -c \"{line}\""))?;
        let shown = deletion.shows("[y/N]")?;
        ensure!(shown.contains("deletes up to 2 records"), "{line}: {shown}");
        deletion.type_in("n\n")?;
        deletion.ends_with(1)?;
        count("2")?;
    }

    // A job in the background cannot be answered.
    let in_background = r#"bash -mc "odradek records delete precious --before latest & wait""#;
    operator.start_at_terminal(100, in_background)?.ends_with(0)?;
    count("0")
}
