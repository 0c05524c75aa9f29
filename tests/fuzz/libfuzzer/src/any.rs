//! Runs the target that `ODRADEK_FUZZ_TARGET` names.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use odradek_fuzz::Target;

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("ODRADEK_FUZZ_TARGET").unwrap_or_default();
    odradek_fuzz::find(&name).expect("set ODRADEK_FUZZ_TARGET to a name from `fuzz --list`")
});

fuzz_target!(|data: &[u8]| (TARGET.run)(data));
