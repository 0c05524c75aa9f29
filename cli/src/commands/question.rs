//! Asks a person before a step that destroys records.

use std::io::{self, BufRead, IsTerminal, Read, Write};

use odradek_client::error::ClientError;

const ANSWER_BYTES_MAX: u64 = 1024;

/// Whether a person can answer. A command in a pipe or in the background must not wait for one.
pub fn is_attended() -> bool {
    let is_foreground = rustix::termios::tcgetpgrp(io::stdin()) == Ok(rustix::process::getpgrp());
    is_foreground && io::stdout().is_terminal() && io::stderr().is_terminal()
}

/// `refusal` is the error unless the answer is yes.
pub fn confirm(question: &str, refusal: &str) -> Result<(), ClientError> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = Vec::new();
    io::stdin().lock().take(ANSWER_BYTES_MAX).read_until(b'\n', &mut answer)?;
    match answer.trim_ascii().to_ascii_lowercase().as_slice() {
        b"y" | b"yes" => Ok(()),
        _ => Err(ClientError::failed(refusal)),
    }
}
