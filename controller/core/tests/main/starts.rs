//! How a copy of a controller's directory is recognised.

use odradek_common::Uuid;
use odradek_controller_core::starts::*;

fn process(ids: impl IntoIterator<Item = u64>, opened: (u64, u64), promised: (u64, u64)) -> ControllerProcess {
    let mut starts = DirectoryStarts::default();
    ids.into_iter().for_each(|id| starts.add(id));
    let promise = |(term, end)| LogPromise { term, end };
    ControllerProcess { directory: Uuid([1; 16]), starts, opened: promise(opened), promised: promise(promised) }
}

#[test]
fn only_a_process_with_the_known_start_and_its_promises_continues_a_member() {
    let known = process([1, 2], (3, 10), (4, 20)).follow(None).expect("nothing is known");
    let forgotten =
        |term, end| Err(CopyEvidence::Forgotten { promised: known.promised, opened: LogPromise { term, end } });
    for (name, process, expected) in [
        ("a late message", process([1, 2], (3, 10), (4, 15)), Ok((2, 20))),
        ("a later message", process([1, 2], (3, 10), (4, 25)), Ok((2, 25))),
        ("a restart", process([1, 2, 3], (4, 20), (0, 0)), Ok((3, 20))),
        ("a restart after a truncation", process([1, 2, 3], (5, 0), (0, 0)), Ok((3, 20))),
        ("more starts than ids", process(1..=99, (4, 20), (0, 0)), Ok((99, 20))),
        ("the process before", process([1], (3, 10), (9, 99)), Err(CopyEvidence::OtherStart)),
        ("a twin", process([1, 7], (4, 20), (0, 0)), Err(CopyEvidence::OtherStart)),
        ("a twin with more starts", process([1, 7, 8, 9], (9, 99), (0, 0)), Err(CopyEvidence::OtherStart)),
        ("a copy without an entry", process([1, 2, 3], (4, 19), (0, 0)), forgotten(4, 19)),
        ("a copy without a vote", process([1, 2, 3], (3, 30), (0, 0)), forgotten(3, 30)),
    ] {
        let after = process.follow(Some(known)).map(|after| (after.number, after.promised.end));
        assert_eq!(after, expected, "{name}");
    }
}
