//! Manual changes to a node: edits of its configuration file, and copies, moves and removals in its directories. Most of
//! them happen while the node is down.

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::time::Duration;

use odradek_broker_storage::parse_partition;
use odradek_common::TopicPartition;
use odradek_common::fs::{Fs as _, OpenMode};
use odradek_test_disks::MemFs;

use super::{Cluster, voters};

/// The log directories in these config lines.
pub(super) fn log_dirs_in(lines: &[String]) -> Option<Vec<PathBuf>> {
    let dirs = lines.iter().rev().find_map(|line| line.strip_prefix("log.dirs="))?;
    Some(dirs.split(',').map(PathBuf::from).collect())
}

impl Cluster<'_> {
    /// Edits a node's configuration file. From the node's next start on, these lines (`name=value`) apply in addition to
    /// those of all nodes, and replace its former edits.
    pub fn edit(&mut self, name: &str, lines: &[&str]) {
        self.note(format_args!("the configuration of {name} is edited: {lines:?}"));
        let lines: Vec<String> = lines.iter().map(|line| (*line).to_owned()).collect();
        let dirs = log_dirs_in(&lines).unwrap_or_else(|| self.log_dirs());
        if let Some(node) = self.nodes.get_mut(name) {
            if name.starts_with("broker-") {
                node.dirs = dirs;
            }
            *node.edits.lock() = lines;
        }
    }

    /// Grows the quorum to this number of controllers by editing the voters of all, as operators do. The existing
    /// controllers stop, the new ones start with empty disks, and the existing ones start again after a while.
    pub fn extend_voters(&mut self, controllers: usize) {
        let voters = voters(self.site, controllers);
        let old = self.node_names("controller-");
        for name in &old {
            self.shut_down(name, Duration::from_secs(30));
            self.edit(name, &[&voters]);
        }
        self.listed_voters = controllers;
        for n in old.len() + 1..=controllers {
            let fs = MemFs::new();
            let name = self.site.controller(n);
            self.format(&fs, 100 + n as i32, &[PathBuf::from("/data")]);
            self.note(format_args!("{name} begins with an empty disk"));
            self.add_controller(&name, 100 + n as i32, fs);
            self.allow_stop(&name, true);
        }
        self.run_for(Duration::from_secs(3));
        old.iter().for_each(|name| self.restart(name));
    }

    /// The files below a directory of a node.
    fn files_below(&self, name: &str, dir: &Path) -> Vec<PathBuf> {
        let mut files = self.disk(name).files();
        files.retain(|path| path.starts_with(dir));
        files
    }

    /// As `cp -r FROM TO && sync`.
    pub fn copy_dir(&self, name: &str, from: &Path, to: &Path) {
        self.note(format_args!("{} of {name} is copied to {}", from.display(), to.display()));
        let disk = self.disk(name);
        disk.create_dir_all(to).expect("the disk works");
        for path in self.files_below(name, from) {
            let below = path.strip_prefix(from).expect("it is below");
            let content = disk.content(&path).expect("it is there");
            let copy = disk.open(&to.join(below), OpenMode::Create).expect("the disk works");
            copy.set_len(0).expect("the disk works");
            copy.write_all_at(&[IoSlice::new(&content)], 0).expect("the disk has room");
            copy.sync_data().expect("the disk works");
        }
        self.sync_names(name, &[to]);
    }

    /// As `mv FROM TO && sync`.
    pub fn move_dir(&self, name: &str, from: &Path, to: &Path) {
        self.note(format_args!("{} of {name} is moved to {}", from.display(), to.display()));
        self.disk(name).rename(from, to).expect("the disk works");
        self.sync_names(name, &[from, to]);
    }

    /// As `rm -r DIR && sync`.
    pub fn remove_dir(&self, name: &str, dir: &Path) {
        self.note(format_args!("{} of {name} is removed", dir.display()));
        self.disk(name).remove_dir_all(dir).expect("the disk works");
        self.sync_names(name, &[dir]);
    }

    /// Removes the files below a directory whose names `is_chosen` accepts. Returns their number.
    pub fn remove_files(&self, name: &str, dir: &Path, is_chosen: impl Fn(&str) -> bool) -> usize {
        let mut files = self.files_below(name, dir);
        files.retain(|path| path.file_name().and_then(|name| name.to_str()).is_some_and(&is_chosen));
        for path in &files {
            self.note(format_args!("{} of {name} is removed", path.display()));
            self.disk(name).remove_file(path).expect("the disk works");
        }
        self.sync_names(name, &[&dir.join("any")]);
        files.len()
    }

    /// Ends each manual change: makes the names of these directories durable, and the names in them.
    fn sync_names(&self, name: &str, dirs: &[&Path]) {
        crate::oracle::healthy::note_damage();
        let disk = self.disk(name);
        for dir in dirs {
            for path in [dir.parent(), Some(*dir)].into_iter().flatten() {
                disk.sync_dir(path).expect("the disk works");
            }
        }
    }

    /// The `.log` files of a broker's replicas in the order of their offsets, by partition.
    pub fn segments(&self, name: &str) -> BTreeMap<TopicPartition, Vec<PathBuf>> {
        let dirs = self.dirs_of(name);
        let mut segments: BTreeMap<_, Vec<PathBuf>> = BTreeMap::new();
        for path in self.disk(name).files() {
            if path.extension().is_some_and(|end| end == "log")
                && let Some(dir) = path.parent().filter(|dir| dirs.iter().any(|own| dir.parent() == Some(own)))
                && let Some(partition) = parse_partition(&dir.file_name().unwrap_or_default().to_string_lossy())
            {
                segments.entry(partition).or_default().push(path);
            }
        }
        segments
    }

    /// The directories of a partition on a node, in the order of its `log.dirs`.
    pub fn dirs_of_partition(&self, name: &str, topic: &str, partition: i32) -> Vec<PathBuf> {
        let wanted = format!("{topic}-{partition}");
        let dirs = self.dirs_of(name).into_iter().map(|dir| dir.join(&wanted));
        dirs.filter(|dir| !self.files_below(name, dir).is_empty()).collect()
    }
}
