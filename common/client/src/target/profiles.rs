//! Profiles: cluster addresses saved under a name, in `$XDG_CONFIG_HOME/odradek` or `~/.config/odradek`.
//!
//! `profiles/NAME.env` has the addresses of one cluster, in the format of `.odradek/env`. The file `current` names the
//! profile in use.

use std::path::{Path, PathBuf};

use odradek_common::fs::{Fs, write_file_atomically};

use crate::error::{ClientError, ErrorKind};
use crate::target::{ClusterAddresses, FILE_BYTES_MAX, ownership};
use crate::text::ValueError;
use crate::text::input::read_text;
use crate::text::names::suggestion;

/// Returns the user's XDG base directories, each with the subdirectory `odradek`.
pub fn user_dirs() -> xdg::BaseDirectories {
    xdg::BaseDirectories::with_prefix("odradek")
}

pub struct ProfileStore<'a> {
    pub fs: &'a dyn Fs,
    /// The configuration directory, or `None` for a user without a home directory.
    pub dir: Option<PathBuf>,
}

impl<'a> ProfileStore<'a> {
    pub fn of_user(fs: &'a dyn Fs) -> Self {
        Self { fs, dir: user_dirs().get_config_home() }
    }

    /// Returns the names of all profiles, sorted.
    pub fn names(&self) -> Vec<String> {
        let entries = self.path("profiles").ok().and_then(|dir| self.fs.read_dir(&dir).ok()).unwrap_or_default();
        let mut names: Vec<String> =
            entries.iter().filter_map(|entry| name(entry.name.strip_suffix(".env")?).ok()).collect();
        names.sort();
        names
    }

    pub fn read(&self, name: &str) -> Result<ClusterAddresses, ClientError> {
        ClusterAddresses::read(self.fs, trusted(&self.existing(name)?)?)
    }

    pub fn write(&self, name: &str, addresses: &ClusterAddresses) -> Result<(), ClientError> {
        self.replace(&self.path_of(name)?, &addresses.file_text())
    }

    pub fn delete(&self, name: &str) -> Result<(), ClientError> {
        let path = self.existing(name)?;
        if self.current()?.as_deref() == Some(name) {
            self.set_current(None)?;
        }
        self.fs.remove_file(&path).map_err(|error| ClientError::of_path(&path, error))
    }

    /// Returns the name of the profile in use, if there is one.
    pub fn current(&self) -> Result<Option<String>, ClientError> {
        let path = self.path("current").ok().filter(|path| self.fs.exists(path).unwrap_or(false));
        let text = path.map(|path| read_text(self.fs, trusted(&path)?, FILE_BYTES_MAX)).transpose()?;
        Ok(text.map(|text| text.trim().to_owned()).filter(|name| !name.is_empty()))
    }

    pub fn set_current(&self, name: Option<&str>) -> Result<(), ClientError> {
        self.replace(&self.path("current")?, &format!("{}\n", name.unwrap_or_default()))
    }

    fn existing(&self, name: &str) -> Result<PathBuf, ClientError> {
        let names = self.names();
        if names.iter().any(|known| known == name) {
            return self.path_of(name);
        }
        let hint = suggestion(name, &names).unwrap_or_else(|| "`odradek profile list` shows all".to_owned());
        Err(ClientError::new(ErrorKind::NotFound, format!("there is no profile {name}; {hint}")))
    }

    fn path_of(&self, name: &str) -> Result<PathBuf, ClientError> {
        self.path(&format!("profiles/{name}.env"))
    }

    fn path(&self, inside: &str) -> Result<PathBuf, ClientError> {
        let path = self.dir.as_ref().map(|dir| dir.join(inside));
        path.ok_or_else(|| ClientError::failed("profiles need a directory; set HOME or XDG_CONFIG_HOME"))
    }

    fn replace(&self, path: &Path, text: &str) -> Result<(), ClientError> {
        let made = path.parent().map_or(Ok(()), |dir| self.fs.create_dir_all(dir));
        made.and_then(|()| write_file_atomically(self.fs, path, text.as_bytes()))
            .map_err(|error| ClientError::of_path(path, error))
    }
}

/// Fails for another user's file, which a shared home directory such as `/tmp` may contain. Skipping it would select
/// another cluster than the user's own profile of that name did.
fn trusted(path: &Path) -> Result<&Path, ClientError> {
    if ownership::is_trusted(path) {
        return Ok(path);
    }
    Err(ClientError::failed(format!(
        "{} is not used, because it or its directory belongs to another user; set XDG_CONFIG_HOME to a directory of \
         your own, or name the cluster with -b",
        path.display()
    )))
}

/// Validates the name of a new profile, which will be used as a file name.
pub fn name(text: &str) -> Result<String, ValueError> {
    let is_plain = text.chars().all(|letter| letter.is_alphanumeric() || "._-".contains(letter));
    if is_plain && text.starts_with(char::is_alphanumeric) && text.len() <= 64 {
        Ok(text.to_owned())
    } else {
        Err(ValueError::Expected("up to 64 letters, digits, dots, hyphens and underscores, as prod-eu"))
    }
}
