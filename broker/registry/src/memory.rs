//! The memory that one job may take for parsed schemas.
//!
//! Which stored schemas a decision parses shows only while it runs. So it runs with a grant, and parses nothing that exceeds the grant.
//! The shell then discards its result, reserves the [`ParsingMemory::shortage`], and runs it again.

use std::cell::Cell;

use crate::{Problem, RegistryError};

/// A job holds the schema of its request and one stored schema at a time.
#[derive(Clone, Copy)]
pub(crate) enum SchemaRole {
    Submitted,
    Stored,
}

pub struct ParsingMemory {
    granted_bytes: usize,
    /// No grant admits a larger submitted schema. A stored one has been parsed before, and must stay usable.
    pub submitted_bytes_max: usize,
    /// The most that a schema of each role has asked for.
    submitted_bytes: Cell<usize>,
    stored_bytes: Cell<usize>,
}

impl ParsingMemory {
    pub fn new(granted_bytes: usize) -> Self {
        Self {
            granted_bytes,
            submitted_bytes_max: usize::MAX,
            submitted_bytes: Cell::new(0),
            stored_bytes: Cell::new(0),
        }
    }

    /// The grant for another run, if this one was too small. The result of this run is void then.
    pub fn shortage(&self) -> Option<usize> {
        let submitted = self.submitted_bytes.get();
        let stored = self.stored_bytes.get();
        // An earlier version is about as large as the new one, so this usually saves a third run.
        (submitted + stored > self.granted_bytes).then_some(submitted + stored.max(submitted))
    }

    pub(crate) fn admit(&self, role: SchemaRole, bytes: usize) -> Result<(), RegistryError> {
        let most = match role {
            SchemaRole::Submitted if bytes > self.submitted_bytes_max => {
                let [needed, limit] = [bytes, self.submitted_bytes_max].map(|bytes| bytes.div_ceil(1 << 20));
                return Err(Problem::TooLarge.because(format!(
                    "Invalid schema: parsing it may take {needed} MiB, and this broker's memory allows {limit} MiB; make the schema \
                     smaller, or give the brokers more memory"
                )));
            }
            SchemaRole::Submitted => &self.submitted_bytes,
            SchemaRole::Stored => &self.stored_bytes,
        };
        most.set(most.get().max(bytes));
        self.shortage()
            .map_or(Ok(()), |_| Err(Problem::Unavailable.because("The schema needs more memory; try again.")))
    }
}
