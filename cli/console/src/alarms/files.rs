//! The files of the alarms in the console's directory. All calls block.
//!
//! | file | contents | writers |
//! | --- | --- | --- |
//! | `alarms.json` | rules, channels with their secrets, silences | console and command line, under `alarms.lock` |
//! | `alarms.json.copy` | the same; read if `alarms.json` is damaged | the same |
//! | `alarms-state.json` | alarms, waiting messages, history | the console |
//!
//! Each file is JSON with a `version`, has mode 0600, and is replaced by a rename, so readers need no lock.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::refusal::AlarmRefusal;
use super::rule::AlarmRule;
use super::settings::{AlarmSettings, SettingsChange};
use super::state::AlarmState;

const VERSION: u32 = 1;
const SETTINGS: &str = "alarms.json";
const SETTINGS_COPY: &str = "alarms.json.copy";
const LOCK: &str = "alarms.lock";
const STATE: &str = "alarms-state.json";
const STATE_DAMAGED: &str = "alarms-state.json.damaged";

#[derive(Clone, Debug)]
pub struct AlarmFiles {
    directory: PathBuf,
}

#[derive(Serialize)]
struct VersionedFile<'a, T> {
    version: u32,
    #[serde(flatten)]
    contents: &'a T,
}

/// The settings as they are read. Releases 0.5.0 and 0.6.0 stored the rules of some kinds in a separate field.
#[derive(Default, Deserialize)]
struct StoredSettings {
    #[serde(flatten)]
    known: AlarmSettings,
    /// Those rules, each with its index among all rules.
    #[serde(default)]
    later_rules: Vec<(usize, AlarmRule)>,
}

impl StoredSettings {
    fn joined(mut self) -> AlarmSettings {
        for (position, rule) in self.later_rules {
            self.known.rules.insert(position.min(self.known.rules.len()), rule);
        }
        self.known
    }
}

#[derive(Deserialize)]
struct FileVersion {
    version: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum AlarmFileError {
    #[error("cannot read {}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("cannot write {}: {error}", path.display())]
    Write { path: PathBuf, error: io::Error },
    #[error("{} has version {version}; use a newer console", path.display())]
    Version { path: PathBuf, version: u32 },
    /// The file cannot be parsed. Only the position is kept, because the parser's message may quote a secret.
    #[error("{} is corrupt at line {line}, column {column}", path.display())]
    Damaged { path: PathBuf, line: usize, column: usize },
    #[error("{0}; repair it, or remove it to return to the default rules")]
    DamagedWithoutCopy(Box<Self>),
}

impl From<AlarmFileError> for AlarmRefusal {
    fn from(error: AlarmFileError) -> Self {
        Self::File(error.to_string())
    }
}

impl AlarmFiles {
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    /// Reads the settings, or returns the defaults if there is no file. If the file is corrupt, returns the backup copy
    /// with a warning.
    pub fn read_settings(&self) -> Result<(AlarmSettings, Option<String>), AlarmFileError> {
        match self.read::<StoredSettings>(SETTINGS) {
            Ok(settings) => Ok((settings.unwrap_or_default().joined(), None)),
            Err(problem @ AlarmFileError::Damaged { .. }) => match self.read::<StoredSettings>(SETTINGS_COPY) {
                Ok(Some(copy)) => {
                    Ok((copy.joined(), Some(format!("{problem}; its copy is used, and the next change repairs it"))))
                }
                _ => Err(AlarmFileError::DamagedWithoutCopy(Box::new(problem))),
            },
            Err(problem) => Err(problem),
        }
    }

    /// Applies a change to the settings on disk under the file lock, and returns the new settings.
    pub fn change_settings(&self, change: &SettingsChange, now_ms: i64) -> Result<AlarmSettings, AlarmRefusal> {
        let lock = self.open(LOCK, OpenOptions::new().create(true)).and_then(|file| file.lock().map(|()| file));
        let _lock = lock.map_err(|error| AlarmFileError::Write { path: self.directory.join(LOCK), error })?;
        let settings = self.read_settings()?.0.with(change, now_ms)?;
        let contents = &settings;
        for name in [SETTINGS_COPY, SETTINGS] {
            self.write(name, serde_json::to_vec_pretty(&VersionedFile { version: VERSION, contents }))?;
        }
        Ok(settings)
    }

    pub fn read_state(&self) -> Result<AlarmState, AlarmFileError> {
        self.read(STATE).map(Option::unwrap_or_default)
    }

    /// Renames an unreadable state file, so that the next save does not overwrite it.
    pub fn set_state_aside(&self) -> io::Result<()> {
        fs::rename(self.directory.join(STATE), self.directory.join(STATE_DAMAGED))
    }

    pub fn write_state(&self, state: &AlarmState) -> Result<(), AlarmFileError> {
        self.write(STATE, serde_json::to_vec(&VersionedFile { version: VERSION, contents: state }))
    }

    fn write(&self, name: &str, text: serde_json::Result<Vec<u8>>) -> Result<(), AlarmFileError> {
        let written = text.map_err(io::Error::from).and_then(|text| self.replace(name, &text));
        written.map_err(|error| AlarmFileError::Write { path: self.directory.join(name), error })
    }

    /// Reads and parses a versioned JSON file. Returns `None` if it does not exist.
    fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, AlarmFileError> {
        let path = self.directory.join(name);
        let mut bytes = Vec::new();
        match File::open(&path).and_then(|mut file| file.read_to_end(&mut bytes)) {
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(AlarmFileError::Read { path, error }),
        }

        // A binary file is reported as damaged, like an empty one.
        let text = odradek_common::text::decode(&bytes).unwrap_or_default();
        let damaged = |error: serde_json::Error| AlarmFileError::Damaged {
            path: path.clone(),
            line: error.line(),
            column: error.column(),
        };
        match serde_json::from_str(&text).map_err(damaged)? {
            FileVersion { version: VERSION } => serde_json::from_str(&text).map(Some).map_err(damaged),
            FileVersion { version } => Err(AlarmFileError::Version { path, version }),
        }
    }

    fn replace(&self, name: &str, text: &[u8]) -> io::Result<()> {
        let temporary = format!("{name}.tmp");
        // Remove any leftover temporary file, because reusing it would keep its permissions.
        let _ = fs::remove_file(self.directory.join(&temporary));
        let mut file = self.open(&temporary, OpenOptions::new().create_new(true))?;
        file.write_all(text)?;
        file.sync_all()?;
        fs::rename(self.directory.join(temporary), self.directory.join(name))?;
        File::open(&self.directory)?.sync_all()
    }

    fn open(&self, name: &str, options: &mut OpenOptions) -> io::Result<File> {
        let path = self.directory.join(name);
        let is_new = path.symlink_metadata().is_err();
        let file = options.write(true).mode(0o600).open(path)?;
        if is_new {
            // Give the file to the directory's owner, so that the console can read what a command under `sudo` wrote.
            // Errors are ignored, because only root may change the owner.
            let _ = fchown(&file, Some(self.directory.metadata()?.uid()), None);
        }
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alarms::channel::ChannelKind;
    use crate::alarms::channel::tests::draft;
    use crate::alarms::delivery::DeliveryFailure;
    use crate::alarms::dispatch::Dispatch;
    use crate::alarms::message::tests::origin;
    use crate::alarms::readings::{RuleReadings, SubjectReading};
    use crate::alarms::rule::RuleKind;
    use crate::alarms::settings::SilencePlan;

    fn silence(pattern: &str) -> SettingsChange {
        SettingsChange::Silence(SilencePlan {
            rule: None,
            pattern: pattern.to_owned(),
            duration_ms: 1000,
            reason: "work".into(),
        })
    }

    /// A directory with one item of every kind.
    fn filled() -> (tempfile::TempDir, AlarmFiles, AlarmSettings, AlarmState) {
        let directory = tempfile::tempdir().unwrap();
        let files = AlarmFiles::new(directory.path());
        let mut webhook = draft(ChannelKind::Feishu).check("https://hooks.example/hidden", "hidden").unwrap();
        webhook.name = "chat".into();
        // The default rules of release 0.2.0.
        let rules: Vec<_> = AlarmRule::defaults().into_iter().take(11).collect();
        let released = AlarmSettings { next_id: 11, rules: rules.clone(), ..Default::default() };
        files.write(SETTINGS, serde_json::to_vec(&VersionedFile { version: VERSION, contents: &released })).unwrap();
        let others = rules.into_iter().filter(|rule| rule.kind != RuleKind::Lag);
        let changes = others.map(|rule| SettingsChange::DeleteRule(rule.name)).chain([
            SettingsChange::PutChannel(webhook),
            SettingsChange::PutChannel(draft(ChannelKind::Mail).check("", "").unwrap()),
            silence("test-*"),
        ]);
        let settings =
            changes.map(|change| files.change_settings(&change, 0).unwrap()).collect::<Vec<_>>().pop().unwrap();
        let mut state = AlarmState { origin: origin(), ..Default::default() };
        let subjects =
            vec![SubjectReading { identity: "g".into(), name: "g".into(), value: Some(1e6), causes: Vec::new() }];
        for now_ms in [0, 300_000] {
            let read = |_: &AlarmRule| RuleReadings { subjects: subjects.clone(), unlisted: Vec::new() };
            let output = state.engine.evaluate(&settings, read, now_ms);
            state.record(&settings, &output, now_ms);
        }
        let event = Dispatch::Event(state.history[0].clone());
        state.outboxes.values_mut().next().unwrap().settle(&event, &Err(DeliveryFailure::ServiceCode(19021)), 300_000);
        files.write_state(&state).unwrap();
        (directory, files, settings, state)
    }

    #[test]
    fn rules_in_the_separate_field_of_earlier_releases_return_to_their_places() {
        let directory = tempfile::tempdir().unwrap();
        let files = AlarmFiles::new(directory.path());
        let settings = files.change_settings(&silence("test-*"), 0).unwrap();
        let mut stored: serde_json::Value = files.read(SETTINGS).unwrap().unwrap();
        let rule = stored["rules"].as_array_mut().unwrap().remove(2);
        stored["later_rules"] = serde_json::json!([[2, rule]]);
        files.write(SETTINGS, serde_json::to_vec(&stored)).unwrap();
        assert_eq!(files.read_settings().unwrap(), (settings, None));
    }

    #[test]
    fn files_keep_their_format_and_are_private() {
        let (directory, files, settings, state) = filled();
        for name in [SETTINGS, STATE] {
            let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/alarms/testdata").join(name);
            let written = fs::read_to_string(directory.path().join(name)).unwrap();
            if std::env::var_os("UPDATE_EXPECT").is_some() {
                fs::write(&golden, &written).unwrap();
            }
            assert_eq!(written, fs::read_to_string(golden).unwrap());
            // An editor may add both.
            fs::write(directory.path().join(name), format!("\u{feff}{}", written.replace('\n', "\r\n"))).unwrap();
        }
        assert_eq!(files.read_settings().unwrap(), (settings, None));
        let read = files.read_state().unwrap();
        assert_eq!(serde_json::to_value(read).unwrap(), serde_json::to_value(state).unwrap());
        for entry in fs::read_dir(directory.path()).unwrap() {
            assert_eq!(entry.unwrap().metadata().unwrap().mode() & 0o777, 0o600);
        }
    }

    #[test]
    fn damaged_settings_come_from_the_copy_and_newer_ones_are_left_alone() {
        let (directory, files, settings, _) = filled();
        let path = directory.path().join(SETTINGS);
        let whole = fs::read_to_string(&path).unwrap();
        let cuts = (0..whole.len()).step_by(37).map(|length| whole[..length].to_owned());
        for damaged in cuts.chain([whole.replace("\"feishu\"", "\"hidden\"")]) {
            fs::write(&path, damaged).unwrap();
            let (read, warning) = files.read_settings().unwrap();
            assert!(read == settings && warning.is_some_and(|warning| !warning.contains("hidden")));
        }
        files.change_settings(&silence("a"), 0).unwrap();
        assert_eq!(files.read_settings().unwrap().1, None);
        fs::write(&path, r#"{"version": 2}"#).unwrap();
        assert!(files.change_settings(&silence("b"), 0).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), r#"{"version": 2}"#);
    }

    #[test]
    fn concurrent_changes_are_all_kept() {
        let directory = tempfile::tempdir().unwrap();
        let files = &AlarmFiles::new(directory.path());
        std::thread::scope(|scope| {
            for n in 0..8 {
                scope.spawn(move || files.change_settings(&silence(&n.to_string()), 0).unwrap());
            }
        });
        assert_eq!(files.read_settings().unwrap().0.silences.len(), 8);
    }
}
