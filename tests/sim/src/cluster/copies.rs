//! Copies of a controller's directory: taken, outdated by a restart, and put back.

use std::time::Duration;

use odradek_test_disks::{Crash, MemFs};

use super::Cluster;

/// A controller that has started greets the others at once, unless a fault is in the way.
const GREETING_MAX: Duration = Duration::from_secs(3);

impl Cluster<'_> {
    /// Kills a controller, and starts it again. Returns whether all other controllers have stored that start, so that each of them
    /// recognises an earlier copy.
    pub fn restart_witnessed(&mut self, name: &str) -> bool {
        self.kill(name, Crash::Process);
        let Some(before) = self.controller_disk(name) else { return false };
        let mut others = self.node_names("controller-");
        others.retain(|other| other != name);
        self.restart(name);
        let Some((directory, starts)) = before.directory().zip(before.starts()) else { return false };
        let end = self.elapsed() + GREETING_MAX;
        while self.elapsed() < end {
            self.run_for(GREETING_MAX / 20);
            let known = |other: &String| self.controller_disk(other)?.starts()?.known.remove(&directory);
            if others.iter().all(|other| known(other).is_some_and(|known| known.number > starts.own.count)) {
                return true;
            }
        }
        false
    }

    /// Replaces the files of a stopped controller by those of an outdated copy. Its directory must take a new id from now on.
    pub fn put_back_outdated(&mut self, name: &str, copy: &MemFs) {
        self.note(format_args!("{name} is put back from a copy"));
        self.disk(name).put_back(copy);
        let directory = self.controller_disk(name).and_then(|disk| disk.directory());
        self.quorums[self.site as usize].outdated.insert(name.to_owned(), directory.expect("a formatted directory"));
    }
}
