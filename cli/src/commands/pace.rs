//! Tells how fast a reassignment goes: its estimated remaining time, and a throttle that it is subject to.

use odradek_operations::cluster::partitions::throttle::ThrottleReach;
use odradek_terminal::output;

/// Returns a suffix for a progress line, such as ", about 12 s left", or an empty string if there is no estimate.
pub fn text(seconds_left: Option<u64>) -> String {
    seconds_left.map_or_else(String::new, |left| format!(", about {left} s left"))
}

/// Warns of a throttle that a command does not set, but is subject to.
pub fn warn_of_throttle(reach: Option<ThrottleReach>) {
    let Some(ThrottleReach { partitions, rate }) = reach else { return };
    let rate = rate.map_or_else(|| "an unknown rate".to_owned(), |rate| format!("{}/s", output::bytes(rate)));
    output::note(&format!(
        "warning: a throttle of {rate} is in force for {}; `odradek reassign throttle off` removes it",
        output::counted(partitions, "partition")
    ));
}
