//! Reads passwords from a prompt or a file, generates them, and atomically writes files that by default only their
//! owner can read.
//!
//! Passwords are not taken as command-line arguments here, because every user of a machine can read those.

use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use odradek_client::access::users;
use odradek_client::error::ClientError;
use odradek_client::text::input::read_stream;
use odradek_common::security::Secret;
use odradek_terminal::output;
use tempfile::NamedTempFile;

const PASSWORD_BYTES_MAX: u64 = users::PASSWORD_BYTES_MAX as u64;

/// Generates a password of 32 letters and digits (160 random bits), which needs no escaping in any file format.
pub fn generate_password() -> Secret {
    const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
    let letters = odradek_sasl::random_bytes::<32>().map(|byte| char::from(LETTERS[usize::from(byte) % LETTERS.len()]));
    Secret::new(String::from_iter(letters))
}

/// Reads a password from a file with one line. The path `-` stands for standard input, and prompts for the password if
/// that is a terminal.
pub fn read_password(path: &Path) -> Result<Secret, ClientError> {
    if path == Path::new("-") && io::stdin().is_terminal() {
        return ask_for_password();
    }
    let password = password_of(&read_stream(path, PASSWORD_BYTES_MAX)?)?;
    if password.expose().trim() != password.expose() {
        output::note("warning: the password begins or ends with whitespace, which is part of it");
    }
    Ok(password)
}

/// Prompts for a new password twice at the terminal, with echo turned off, and fails if the two entries differ.
pub fn ask_for_password() -> Result<Secret, ClientError> {
    let unasked = |error| ClientError::failed(format!("cannot prompt for a password ({error}); use --password-file"));
    let ask = |prompt| password_of(&rpassword::prompt_password(prompt).map_err(unasked)?);
    match (ask("New password: ")?, ask("Repeat it: ")?) {
        (first, second) if first == second => Ok(first),
        _ => Err(ClientError::usage("the two passwords differ; nothing is changed")),
    }
}

fn password_of(text: &str) -> Result<Secret, ClientError> {
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(ClientError::usage("the password is empty; --generate makes one")),
        line => Ok(users::check_password(line).map(|()| Secret::new(line))?),
    }
}

/// A fully written file under a temporary name, initially with mode 0600. `publish` renames it to its final path, and
/// dropping it deletes it.
pub struct StagedFile {
    file: NamedTempFile,
    path: PathBuf,
}

impl StagedFile {
    pub fn write(path: &Path, text: &str) -> Result<Self, ClientError> {
        // Resolve symbolic links, so that the link is preserved and its target is replaced. A dangling link is itself
        // replaced.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        if fs::metadata(&path).is_ok_and(|old| !old.is_file()) {
            return Err(ClientError::usage(format!("{} is not a regular file; name one", path.display())));
        }
        let prefix = format!("{}.", path.file_name().unwrap_or_default().display());
        let file = tempfile::Builder::new().prefix(&prefix).suffix(".tmp").tempfile_in(dir_of(&path));
        let mut file = file.map_err(|error| file_error(&path, &error))?;
        let written = file.write_all(text.as_bytes()).and_then(|()| file.as_file().sync_all());
        written.map_err(|error| file_error(&path, &error))?;
        Ok(Self { file, path })
    }

    /// Makes the file world-readable (mode 0644).
    pub fn public(self) -> Result<Self, ClientError> {
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
        self.file.as_file().set_permissions(mode).map_err(|error| file_error(&self.path, &error))?;
        Ok(self)
    }

    /// Copies the owner and the mode from the file that will be replaced, if it exists, so that the process which reads
    /// the old file can also read the new one.
    pub fn like_predecessor(self) -> Result<Self, ClientError> {
        if let Ok(old) = fs::metadata(&self.path) {
            std::os::unix::fs::fchown(&self.file, Some(old.uid()), Some(old.gid()))
                .and_then(|()| self.file.as_file().set_permissions(old.permissions()))
                .map_err(|error| file_error(&self.path, &error))?;
        }
        Ok(self)
    }

    /// Atomically renames the file to its final path, and fsyncs the directory.
    pub fn publish(self) -> Result<(), ClientError> {
        let renamed = self.file.persist(&self.path).map_err(io::Error::from);
        renamed.and_then(|_| File::open(dir_of(&self.path))?.sync_all()).map_err(|error| file_error(&self.path, &error))
    }

    /// Keeps the file under its temporary name instead of deleting it, and returns that path.
    pub fn keep(mut self) -> PathBuf {
        self.file.disable_cleanup(true);
        self.file.path().to_owned()
    }
}

fn dir_of(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn file_error(path: &Path, error: &io::Error) -> ClientError {
    ClientError::failed(format!("{} cannot be written: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_one_line_with_its_blanks() {
        assert_eq!(password_of(" a b \r\n").expect("valid").expose(), " a b ");
        for text in ["", "\n", "a\nb\n", "a\tb"] {
            assert!(password_of(text).is_err(), "{text:?}");
        }
        assert_ne!(generate_password(), generate_password());
    }

    #[test]
    fn a_file_appears_whole_and_private_or_not_at_all() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("secret");
        drop(StagedFile::write(&path, "one").expect("staged"));
        assert_eq!(fs::read_dir(&dir).expect("listed").count(), 0);
        StagedFile::write(&path, "two").and_then(StagedFile::publish).expect("published");
        assert_eq!(fs::metadata(&path).expect("a file").mode() & 0o777, 0o600);
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o640)).expect("changed");
        let staged = StagedFile::write(&path, "three").and_then(StagedFile::like_predecessor).expect("staged");
        assert_eq!(fs::read_to_string(&path).expect("read"), "two");
        staged.publish().expect("published");
        assert_eq!(fs::read_to_string(&path).expect("read"), "three");
        assert_eq!(fs::metadata(&path).expect("a file").mode() & 0o777, 0o640);
    }
}
