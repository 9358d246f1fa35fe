//! Files that hold one random secret: 32 bytes, written as 64 hexadecimal digits.

use docent_runtime::disk::durable;
use docent_runtime::entropy;
use docent_types::{Error, Result};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use zeroize::Zeroizing;

/// The length of every secret.
pub const SECRET_BYTES: usize = 32;
/// No more than this is read, so that a path to a large file or a device fails quickly.
const MAX_FILE_BYTES: u64 = 1024;
/// The permission bits that a secret file must not have. Its group may read it, because Kubernetes mounts secrets with
/// root as their owner and grants access through the pod's `fsGroup`.
const FORBIDDEN_MODE_BITS: u32 = 0o037;

/// The bytes of a secret, which are overwritten when they are dropped.
pub type SecretBytes = Zeroizing<[u8; SECRET_BYTES]>;

/// One kind of secret file, with the words that its errors use.
#[derive(Clone, Copy, Debug)]
pub struct SecretFileKind {
    /// The name of the file in a sentence, such as "secret file".
    pub name: &'static str,
    /// The setting that holds the file's path. It is the field of every error.
    pub setting: &'static str,
    /// What to do if the file does not exist.
    pub remedy_if_missing: &'static str,
}

impl SecretFileKind {
    /// Generates a secret and writes it durably to a new file with mode 0600.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be written or exists already. A secret is never replaced.
    pub fn create(&self, path: &Path) -> Result<SecretBytes> {
        let secret = Zeroizing::new(entropy::bytes().map_err(|error| self.io_error("create", path, &error))?);
        self.create_with_text(path, &Zeroizing::new(format!("{}\n", encode(&secret).as_str())))?;
        Ok(secret)
    }

    /// Writes `text` durably to a new file with mode 0600.
    pub(crate) fn create_with_text(&self, path: &Path, text: &str) -> Result<()> {
        durable::create_private_file(path, text.as_bytes()).map_err(|error| self.io_error("create", path, &error))
    }

    /// Reads a secret.
    ///
    /// # Errors
    /// `Invalid` if the file is missing, malformed or accessible to other users.
    pub fn read(&self, path: &Path) -> Result<SecretBytes> {
        let contents = self.read_contents(path)?;
        decode(contents.trim_ascii()).ok_or_else(|| self.file_error(path, "must hold 64 hexadecimal digits"))
    }

    /// Reads the start of a file that only its owner and its group can read. Symbolic links are followed.
    pub(crate) fn read_contents(&self, path: &Path) -> Result<Zeroizing<Vec<u8>>> {
        let file = File::open(path).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => self.file_error(path, &format!("does not exist; {}", self.remedy_if_missing)),
            _ => self.io_error("read", path, &error),
        })?;
        let metadata = file.metadata().map_err(|error| self.io_error("read", path, &error))?;
        let mode = metadata.permissions().mode() & 0o777;
        if mode & FORBIDDEN_MODE_BITS != 0 {
            let problem = format!(
                "is open to other users (mode {mode:04o}); run `chmod 600` on it, or mount it with mode 0440 and a \
                 group of this process"
            );
            return Err(self.file_error(path, &problem));
        }

        let mut contents = Zeroizing::new(Vec::with_capacity(MAX_FILE_BYTES as usize));
        file.take(MAX_FILE_BYTES).read_to_end(&mut contents).map_err(|error| self.io_error("read", path, &error))?;
        Ok(contents)
    }

    pub(crate) fn file_error(&self, path: &Path, problem: &str) -> Error {
        Error::invalid(self.setting, format!("{} {} {problem}", self.name, path.display()))
    }

    fn io_error(&self, action: &str, path: &Path, error: &io::Error) -> Error {
        Error::invalid(self.setting, format!("cannot {action} {} {}: {error}", self.name, path.display()))
    }
}

/// Encodes a secret as hexadecimal digits. `blake3::Hash` serves only as a codec for 32 bytes.
pub(crate) fn encode(secret: &SecretBytes) -> Zeroizing<String> {
    Zeroizing::new(blake3::Hash::from_bytes(**secret).to_string())
}

/// Decodes exactly 64 hexadecimal digits.
pub(crate) fn decode(digits: &[u8]) -> Option<SecretBytes> {
    blake3::Hash::from_hex(digits).ok().map(|bytes| Zeroizing::new(bytes.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::Permissions;

    const KIND: SecretFileKind = SecretFileKind { name: "key file", setting: "key_file", remedy_if_missing: "copy it" };

    #[test]
    fn a_secret_is_read_back_from_its_private_file_and_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let secret = KIND.create(&path).unwrap();
        assert!(KIND.create(&path).is_err());
        assert_eq!(KIND.read(&path).unwrap(), secret);
        assert_ne!(KIND.create(&dir.path().join("other")).unwrap(), secret);
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn the_group_may_read_a_secret_behind_a_symbolic_link_but_not_write_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let secret = KIND.create(&path).unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        for (mode, is_accepted) in [(0o400, true), (0o440, true), (0o640, true), (0o660, false), (0o444, false)] {
            std::fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
            assert_eq!(KIND.read(&link).ok(), is_accepted.then(|| secret.clone()), "mode {mode:04o}");
        }
    }

    #[test]
    fn a_file_that_is_missing_open_to_others_or_malformed_is_rejected_with_its_setting() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        assert!(KIND.read(&path).unwrap_err().message.ends_with("does not exist; copy it"));

        std::fs::write(&path, "short").unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        assert!(KIND.read(&path).unwrap_err().message.contains("0644"));

        std::fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        let error = KIND.read(&path).unwrap_err();
        assert!(error.message.contains("64 hexadecimal"), "{error}");
        assert_eq!(error.field.as_deref(), Some("key_file"));
    }
}
