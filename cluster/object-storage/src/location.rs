//! The name of a file or folder, on the local disk or in a bucket, and the operations that need no reader or writer.
//!
//! Every change to the local disk is durable when its operation returns.
//!
//! A bucket has no real folders. There, a folder is a prefix that ends with `/`, and exists while it has an object.

use crate::bucket::{Bucket, ObjectLocation};
use crate::writer;
use docent_runtime::disk::durable;
use docent_runtime::entropy;
use std::fmt;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The maximum number of files and subfolders in a folder that is listed.
pub const MAX_FOLDER_ENTRIES: usize = 100_000;

/// A file or folder, which need not exist. It is displayed as its path or its `s3://` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    Local(PathBuf),
    Bucket(ObjectLocation),
}

/// A file that existed when it was looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredFile {
    pub location: Location,
    pub size_bytes: u64,
    /// The time of the last change in milliseconds since 1970, by the clock of the file's server.
    pub modified_ms: i64,
}

/// One result of [`Location::list`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FolderEntry {
    File(StoredFile),
    Folder(Location),
}

impl FolderEntry {
    pub fn location(&self) -> &Location {
        match self {
            FolderEntry::File(file) => &file.location,
            FolderEntry::Folder(folder) => folder,
        }
    }
}

/// Returns true if a path begins like a URL. Tools that normalise paths turn `s3://bucket` into `s3:/bucket`, so one
/// slash suffices.
pub fn has_url_form(path: &Path) -> bool {
    url_scheme(&path.to_string_lossy()).is_some()
}

/// The syntax of a scheme is that of RFC 3986, section 3.1.
fn url_scheme(text: &str) -> Option<&str> {
    let (scheme, _) = text.split_once(":/")?;
    let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme.chars().all(|character| character.is_ascii_alphanumeric() || "+-.".contains(character));
    is_scheme.then_some(scheme)
}

impl Location {
    /// Parses a local path or a URL of the form `s3://BUCKET/KEY`, without touching the disk or the network. As in the
    /// AWS command line, the key is taken literally and is not percent-decoded.
    ///
    /// # Errors
    /// The URL has another scheme or is malformed. The message does not repeat it, because it may hold credentials.
    pub fn parse(path: &Path) -> Result<Location, String> {
        let text = path.to_string_lossy();
        let Some(scheme) = url_scheme(&text) else { return Ok(Location::Local(path.to_owned())) };
        if !scheme.eq_ignore_ascii_case("s3") {
            return Err(format!(
                "{scheme}:// URLs are not supported; name a local path or s3://BUCKET/KEY, and set AWS_ENDPOINT_URL \
                 for a service other than Amazon S3 (write ./ before a local name that only looks like a URL)"
            ));
        }
        let Some(rest) = text[scheme.len()..].strip_prefix("://") else {
            return Err("write the URL with two slashes, as s3://BUCKET/KEY".to_owned());
        };
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let has_query = key.split_once('?').is_some_and(|(_, query)| query.contains('='));
        if bucket.contains([':', '@', '?']) || has_query {
            return Err("an s3:// URL takes no credentials, port or parameters; set AWS_ACCESS_KEY_ID, \
                        AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL instead"
                .to_owned());
        }
        let is_name_character = |character: char| character.is_ascii_alphanumeric() || "-._".contains(character);
        if !bucket.starts_with(|first: char| first.is_ascii_alphanumeric()) || !bucket.chars().all(is_name_character) {
            return Err("s3:// must be followed by a bucket's name, of letters, digits, dots and hyphens".to_owned());
        }
        let root = Bucket::from_environment(bucket).root();
        let location = root.join(key);
        if let Location::Bucket(object) = &location
            && !object.has_valid_key()
        {
            return Err("the key has an empty part, a part that is . or .., or a control character".to_owned());
        }
        Ok(location)
    }

    /// Returns the file or folder at a relative path, whose parts are separated by `/`.
    #[must_use]
    pub fn join(&self, relative_path: &str) -> Location {
        match self {
            Location::Local(path) => Location::Local(path.join(relative_path)),
            Location::Bucket(object) => Location::Bucket(object.join(relative_path)),
        }
    }

    /// Returns the last part of the path, which is empty for a root.
    pub fn name(&self) -> String {
        match self {
            Location::Local(path) => path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
            Location::Bucket(object) => object.name().to_owned(),
        }
    }

    /// Returns the path, or the URL in the form of a path, for code that only derives names and messages from it.
    pub fn to_path_buf(&self) -> PathBuf {
        match self {
            Location::Local(path) => path.clone(),
            Location::Bucket(object) => object.to_string().into(),
        }
    }

    /// Returns the folder that holds this file or folder, after following symbolic links. A root is its own parent.
    pub fn parent(&self) -> io::Result<Location> {
        match self {
            Location::Local(path) => {
                let path = path.canonicalize()?;
                Ok(Location::Local(path.parent().unwrap_or(&path).to_owned()))
            }
            Location::Bucket(object) => Ok(Location::Bucket(object.parent())),
        }
    }

    /// Returns the file at this location, or `None` if there is nothing or a folder.
    pub fn find_file(&self) -> io::Result<Option<StoredFile>> {
        match self {
            Location::Local(path) => match std::fs::metadata(path) {
                Ok(metadata) => Ok(metadata.is_file().then(|| local_file(path, &metadata))),
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
                Err(error) => Err(error),
            },
            Location::Bucket(object) => object.head(),
        }
    }

    /// Returns true if a folder exists at this location.
    pub fn is_folder(&self) -> io::Result<bool> {
        match self {
            Location::Local(path) => Ok(path.is_dir()),
            Location::Bucket(object) => object.has_children(),
        }
    }

    /// Lists the files and folders directly in this folder, sorted by the bytes of their names.
    ///
    /// # Errors
    /// A local folder does not exist, or the folder has more than [`MAX_FOLDER_ENTRIES`] entries.
    pub fn list(&self) -> io::Result<Vec<FolderEntry>> {
        let mut entries = match self {
            Location::Local(path) => list_local(path)?,
            Location::Bucket(object) => object.list()?,
        };
        // Not every server lists in the order of S3, and none interleaves files and folders.
        entries.sort_by_cached_key(|entry| entry.location().name());
        Ok(entries)
    }

    /// Lists the files directly in this folder, like [`Location::list`].
    pub fn list_files(&self) -> io::Result<Vec<StoredFile>> {
        let files = self.list()?.into_iter().filter_map(|entry| match entry {
            FolderEntry::File(file) => Some(file),
            FolderEntry::Folder(_) => None,
        });
        Ok(files.collect())
    }

    /// Lists the folders directly in this folder, like [`Location::list`].
    pub fn list_folders(&self) -> io::Result<Vec<Location>> {
        let folders = self.list()?.into_iter().filter_map(|entry| match entry {
            FolderEntry::File(_) => None,
            FolderEntry::Folder(folder) => Some(folder),
        });
        Ok(folders.collect())
    }

    /// Opens the file for reading from its start.
    pub fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        match self {
            Location::Local(path) => Ok(Box::new(File::open(path)?)),
            Location::Bucket(object) => object.head()?.ok_or_else(no_such_object)?.open(),
        }
    }

    /// Reads the start of the file, up to `max_bytes`.
    pub fn read_up_to(&self, max_bytes: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open()?.take(max_bytes).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Opens the file so that it can be read repeatedly, even if it is replaced or removed meanwhile. An object is
    /// downloaded into a nameless temporary file.
    pub fn open_pinned(&self) -> io::Result<File> {
        if let Location::Local(path) = self {
            return File::open(path);
        }
        let mut object = self.open()?;
        let mut copy = tempfile::tempfile().map_err(temporary_file_error)?;
        io::copy(&mut object, &mut copy)?;
        copy.rewind()?;
        Ok(copy)
    }

    /// Writes a small file that does not exist yet. A local file is synced, and only its owner can read it.
    ///
    /// # Errors
    /// `AlreadyExists` if there is such a file, which is left as it is. Of several concurrent writers with different
    /// content, only one succeeds. After any other error, an object may or may not have been written.
    pub fn write_new(&self, content: &[u8]) -> io::Result<()> {
        match self {
            Location::Local(path) => {
                let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
                file.write_all(content)?;
                file.sync_all()?;
                durable::sync_name(path)
            }
            Location::Bucket(object) => {
                // The library does not repeat a conditional write whose response was lost.
                let result = match object.put_if_absent(content) {
                    Err(error) if error.kind() == ErrorKind::NotConnected => object.put_if_absent(content),
                    result => result,
                };
                // A repeated write may find the object that its first attempt has written.
                let does_exist = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::AlreadyExists);
                if does_exist && self.read_up_to(content.len() as u64 + 1)? == content {
                    return Ok(());
                }
                result
            }
        }
    }

    /// Creates the folder and its parents with the given permissions, unless they exist. A bucket needs no folders.
    pub fn create_folders(&self, mode: u32) -> io::Result<()> {
        match self {
            Location::Local(path) => durable::create_dir_all(path, mode),
            Location::Bucket(_) => Ok(()),
        }
    }

    /// Creates a private folder that does not exist yet. In a bucket, this writes the object `_folder` into it.
    ///
    /// # Errors
    /// `AlreadyExists` if there is such a folder. Of several concurrent callers, only one succeeds.
    pub fn create_new_folder(&self) -> io::Result<()> {
        match self {
            Location::Local(path) => DirBuilder::new().mode(0o700).create(path).and_then(|()| durable::sync_name(path)),
            Location::Bucket(object) if object.has_children()? => {
                Err(io::Error::new(ErrorKind::AlreadyExists, "it already has objects"))
            }
            Location::Bucket(_) => self.join("_folder").write_new(format!("{:032x}\n", entropy::u128()?).as_bytes()),
        }
    }

    /// Removes the file, if it exists.
    pub fn remove_file(&self) -> io::Result<()> {
        let removed = match self {
            Location::Local(path) => std::fs::remove_file(path).and_then(|()| durable::sync_name(path)),
            Location::Bucket(object) => object.delete(),
        };
        match removed {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Removes a folder from which everything has been removed. In a bucket, such a folder is already gone.
    pub fn remove_empty_folder(&self) -> io::Result<()> {
        match self {
            Location::Local(path) => std::fs::remove_dir(path).and_then(|()| durable::sync_name(path)),
            Location::Bucket(_) => Ok(()),
        }
    }

    /// Removes a folder without subfolders, together with its files and the parts of its recorded uploads.
    pub fn remove_folder_with_files(&self) -> io::Result<()> {
        for file in self.list_files()? {
            writer::abort_recorded_upload(&file.location)?;
            file.location.remove_file()?;
        }
        self.remove_empty_folder()
    }
}

impl From<&Path> for Location {
    fn from(path: &Path) -> Location {
        Location::Local(path.to_owned())
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::Local(path) => fmt::Display::fmt(&path.display(), f),
            Location::Bucket(object) => fmt::Display::fmt(object, f),
        }
    }
}

fn local_file(path: &Path, metadata: &std::fs::Metadata) -> StoredFile {
    let modified = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    StoredFile {
        location: Location::from(path),
        size_bytes: metadata.len(),
        modified_ms: modified.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(0)),
    }
}

fn list_local(folder: &Path) -> io::Result<Vec<FolderEntry>> {
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        match std::fs::metadata(&path) {
            Ok(metadata) if metadata.is_dir() => entries.push(FolderEntry::Folder(Location::Local(path))),
            Ok(metadata) => entries.push(FolderEntry::File(local_file(&path, &metadata))),
            // It was removed during the listing, or is a symbolic link to nothing.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        check_entry_count(entries.len())?;
    }
    Ok(entries)
}

pub(crate) fn check_entry_count(count: usize) -> io::Result<()> {
    if count > MAX_FOLDER_ENTRIES {
        return Err(io::Error::other(format!("it has more than {MAX_FOLDER_ENTRIES} entries; name a smaller folder")));
    }
    Ok(())
}

pub(crate) fn no_such_object() -> io::Error {
    io::Error::new(ErrorKind::NotFound, "there is no such object")
}

pub(crate) fn temporary_file_error(error: io::Error) -> io::Error {
    io::Error::other(format!("cannot create a temporary file: {error}; set TMPDIR to a writable directory"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FilePurpose, FileWriter};

    fn parse(text: &str) -> Result<Location, String> {
        Location::parse(Path::new(text))
    }

    #[test]
    fn a_colon_alone_does_not_make_a_url() {
        for path in ["./s3://bucket", "/mnt/s3:/a", "10:30/a", "backup:monday", "a/http://b"] {
            assert_eq!(parse(path), Ok(Location::Local(path.into())));
        }
    }

    #[test]
    fn a_key_is_taken_literally() {
        for (url, displayed) in [
            ("s3://lake", "s3://lake"),
            ("S3://lake/", "s3://lake"),
            ("s3://lake/events/", "s3://lake/events"),
            ("s3://lake/type=add%20to cart/#1?.csv", "s3://lake/type=add%20to cart/#1?.csv"),
        ] {
            assert_eq!(parse(url).unwrap().to_string(), displayed);
        }
        let file = parse("s3://lake").unwrap().join("a").join("b.csv");
        assert_eq!(file.name(), "b.csv");
        assert_eq!(file.parent().unwrap(), parse("s3://lake/a").unwrap());
    }

    #[test]
    fn a_url_that_ends_with_a_slash_is_not_written_as_a_file() {
        for url in ["s3://lake", "s3://lake/exports/"] {
            let error = FileWriter::create(&parse(url).unwrap(), FilePurpose::Export).err().unwrap();
            assert!(error.to_string().contains("it is a folder"), "{url}: {error}");
        }
    }

    #[test]
    fn a_malformed_url_is_refused_without_being_repeated() {
        for (url, advice) in [
            ("gs://hunter2/a", "AWS_ENDPOINT_URL"),
            ("https://host/a?X-Amz-Signature=hunter2", "https:// URLs are not supported"),
            ("s3:/hunter2/a", "two slashes"),
            ("s3://key:hunter2@lake/a", "AWS_SECRET_ACCESS_KEY"),
            ("s3://key:hunter2/with/slashes@lake/a", "AWS_SECRET_ACCESS_KEY"),
            ("s3://lake/a?secret_key=hunter2", "AWS_SECRET_ACCESS_KEY"),
            ("s3:///hunter2", "bucket's name"),
            ("s3://../hunter2", "bucket's name"),
            ("s3://lake/../hunter2", "the key has"),
            ("s3://lake//hunter2", "the key has"),
        ] {
            let message = parse(url).unwrap_err();
            assert!(message.contains(advice) && !message.contains("hunter2"), "{url}: {message}");
        }
    }
}
