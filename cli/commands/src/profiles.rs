//! The file of profiles, each of which holds the addresses, the CA and the API key for one cluster.
//!
//! The file is `docent/profiles.toml` in `$XDG_CONFIG_HOME`, or else in `~/.config`. Only its owner may read it.

use crate::error::{CliError, Result};
use docent_runtime::disk::durable;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

const MAX_FILE_BYTES: usize = 8 << 20;

/// How to reach one cluster. It does not implement `Debug`, which would show the key.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClusterProfile {
    /// The query addresses, as `--node` takes them.
    pub(crate) nodes: Vec<String>,
    /// The trusted CA certificates in PEM. Without them, the system's are trusted.
    pub(crate) ca: Option<String>,
    pub(crate) key: Option<String>,
}

/// The contents of the file.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ProfileFile {
    /// The profile of commands that name neither a profile nor a node.
    pub(crate) current: Option<String>,
    pub(crate) profiles: BTreeMap<String, ClusterProfile>,
}

impl ProfileFile {
    /// Reads the user's file. If there is none, the result has no profiles.
    pub(crate) fn read() -> Result<ProfileFile> {
        match default_path() {
            Some(path) => ProfileFile::read_from(&path),
            None => Ok(ProfileFile::default()),
        }
    }

    pub fn read_from(path: &Path) -> Result<ProfileFile> {
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(ProfileFile::default());
            }
            Err(error) => return Err(CliError::io("read", path, &error)),
        };
        let mode = file.metadata().map_err(|error| CliError::io("read", path, &error))?.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            let message = format!("{} holds API keys, but others can access it (mode {mode:04o})", path.display());
            return Err(CliError::usage(message).with_hint("run `chmod 600` on it"));
        }

        let mut text = String::new();
        let read = file.take(MAX_FILE_BYTES as u64 + 1).read_to_string(&mut text);
        read.map_err(|error| CliError::io("read", path, &error))?;
        check_size(path, &text)?;
        toml::from_str(&text).map_err(|error| {
            // The parser's own message is not shown, because it quotes the line, which may hold a key.
            let offset = error.span().map_or(0, |span| span.start);
            let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
            CliError::usage(format!("{} is malformed in line {line}", path.display()))
                .with_hint("correct it, or delete it and run `docent profile set` again")
        })
    }

    /// Applies `change` to the user's file atomically, and returns its result. Concurrent changes take turns.
    pub(crate) fn update<T>(change: impl FnOnce(&mut ProfileFile) -> Result<T>) -> Result<T> {
        let Some(path) = default_path() else {
            return Err(CliError::usage("there is no directory for profiles").with_hint("set HOME or XDG_CONFIG_HOME"));
        };
        let _lock = lock(&path).map_err(|error| CliError::io("lock", &path, &error))?;
        let mut file = ProfileFile::read_from(&path)?;
        let result = change(&mut file)?;
        let text = toml::to_string(&file).map_err(|error| CliError::failed(error.to_string()))?;
        check_size(&path, &text)?;
        replace(&path, &text).map_err(|error| CliError::io("write", &path, &error))?;
        Ok(result)
    }

    /// Returns the profile with this name, or an error that lists the existing ones.
    pub(crate) fn get(&self, name: &str) -> Result<&ClusterProfile> {
        self.profiles.get(name).ok_or_else(|| {
            let names: Vec<&str> = self.profiles.keys().map(String::as_str).collect();
            let hint = match names.as_slice() {
                [] => "create it with `docent profile set`".to_owned(),
                names => format!("the profiles are {}", names.join(", ")),
            };
            CliError::usage(format!("there is no profile {name:?}")).with_hint(hint)
        })
    }
}

/// Returns the file's path. As the XDG Base Directory Specification requires, a relative directory is ignored.
fn default_path() -> Option<PathBuf> {
    let config_dir = absolute_dir_in("XDG_CONFIG_HOME").or_else(|| Some(absolute_dir_in("HOME")?.join(".config")))?;
    Some(config_dir.join("docent/profiles.toml"))
}

fn absolute_dir_in(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).filter(|dir| dir.is_absolute())
}

fn check_size(path: &Path, text: &str) -> Result<()> {
    if text.len() > MAX_FILE_BYTES {
        let message = format!("{} may hold at most {} MiB of profiles", path.display(), MAX_FILE_BYTES >> 20);
        return Err(CliError::usage(message));
    }
    Ok(())
}

/// Creates the file's directory and locks it until the result is dropped.
fn lock(path: &Path) -> io::Result<File> {
    let dir = path.parent().unwrap_or(path);
    durable::create_dir_all(dir, 0o700)?;
    let handle = File::open(dir)?;
    handle.lock()?;
    Ok(handle)
}

/// Replaces a file durably by one with mode 0600, so that a reader sees either the old or the new contents.
pub fn replace(path: &Path, text: &str) -> io::Result<()> {
    let partial = path.with_extension("partial");
    if let Err(error) = std::fs::remove_file(&partial)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(error);
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&partial, path)?;
    durable::sync_name(path)
}
