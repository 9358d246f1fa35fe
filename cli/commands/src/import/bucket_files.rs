//! Lets the readers of `docent-ingest` read a bucket as they read a local file system.

use docent_ingest::file_system::{FileSystem, InputPath, PathKind, RandomAccessFile};
use docent_object_storage::{FolderEntry, Location, RandomAccessReader, StoredFile};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Returns the path under which the readers find a location.
pub fn input_path(location: &Location) -> InputPath {
    match location {
        Location::Local(path) => InputPath::local(path),
        Location::Bucket(object) => {
            let files = BucketFileSystem { root: object.bucket_root(), path_cache: Mutex::default() };
            InputPath::new(Arc::new(files), location.to_path_buf())
        }
    }
}

/// A bucket whose paths are its URLs.
#[derive(Debug)]
struct BucketFileSystem {
    root: Location,
    path_cache: Mutex<BucketPathCache>,
}

/// The files and folders that earlier requests have found. Without this cache, each file of a table would cost a dozen
/// requests.
#[derive(Debug, Default)]
struct BucketPathCache {
    files: HashMap<PathBuf, StoredFile>,
    folders: HashMap<PathBuf, FolderStatus>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FolderStatus {
    Missing,
    Denied,
    Exists,
    /// It exists, and all of its entries are known.
    Listed,
}

impl BucketFileSystem {
    /// Returns `None` for a path above the bucket, which a walk through a path's ancestors reaches.
    fn location(&self, path: &Path) -> Option<Location> {
        let key = path.strip_prefix(self.root.to_path_buf()).ok()?;
        Some(self.root.join(key.to_str()?))
    }

    fn find_file(&self, path: &Path) -> io::Result<Option<StoredFile>> {
        if let Some(file) = self.path_cache.lock().files.get(path) {
            return Ok(Some(file.clone()));
        }
        let Some(location) = self.location(path) else { return Ok(None) };
        let file = location.find_file()?;
        if let Some(file) = &file {
            self.path_cache.lock().files.insert(path.to_owned(), file.clone());
        }
        Ok(file)
    }

    fn existing_file(&self, path: &Path) -> io::Result<StoredFile> {
        self.find_file(path)?.ok_or_else(|| not_found(path))
    }

    fn cached_folder_status(&self, path: &Path) -> Option<FolderStatus> {
        let cache = self.path_cache.lock();
        let is_parent_listed =
            path.parent().and_then(|parent| cache.folders.get(parent)) == Some(&FolderStatus::Listed);
        cache.folders.get(path).copied().or(is_parent_listed.then_some(FolderStatus::Missing))
    }

    fn folder_status(&self, path: &Path) -> io::Result<FolderStatus> {
        if let Some(status) = self.cached_folder_status(path) {
            return Ok(status);
        }
        let Some(location) = self.location(path) else { return Ok(FolderStatus::Missing) };
        let status = match location.is_folder() {
            Ok(true) => FolderStatus::Exists,
            Ok(false) => FolderStatus::Missing,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => FolderStatus::Denied,
            Err(error) => return Err(error),
        };
        self.path_cache.lock().folders.insert(path.to_owned(), status);
        Ok(status)
    }
}

fn not_found(path: &Path) -> io::Error {
    let advice =
        if path.to_string_lossy().contains('*') { "; patterns are not expanded, so name the folder" } else { "" };
    io::Error::new(ErrorKind::NotFound, format!("there is no such object or folder{advice}"))
}

impl FileSystem for BucketFileSystem {
    fn kind(&self, path: &Path) -> io::Result<PathKind> {
        if matches!(self.cached_folder_status(path), Some(FolderStatus::Exists | FolderStatus::Listed)) {
            return Ok(PathKind::Folder);
        }
        let file = self.find_file(path)?;
        // Some tools mark a folder with an empty object of the same name.
        if file.as_ref().is_none_or(|file| file.size_bytes == 0) && self.folder_status(path)? == FolderStatus::Exists {
            return Ok(PathKind::Folder);
        }
        let StoredFile { size_bytes, modified_ms, .. } = file.ok_or_else(|| not_found(path))?;
        Ok(PathKind::File { size_bytes, modified_ms })
    }

    fn is_folder(&self, path: &Path) -> io::Result<bool> {
        match self.folder_status(path)? {
            FolderStatus::Missing => Ok(false),
            FolderStatus::Denied => Err(ErrorKind::PermissionDenied.into()),
            FolderStatus::Exists | FolderStatus::Listed => Ok(true),
        }
    }

    /// Ignores `_max_entries`, because a location refuses to list a huge folder by itself.
    fn list(&self, folder: &Path, _max_entries: usize) -> io::Result<Vec<PathBuf>> {
        let entries = self.location(folder).ok_or_else(|| not_found(folder))?.list()?;
        let mut cache = self.path_cache.lock();
        let mut paths = Vec::new();
        for entry in entries {
            let path = entry.location().to_path_buf();
            match entry {
                FolderEntry::File(file) => {
                    cache.files.insert(path.clone(), file);
                }
                FolderEntry::Folder(_) if cache.files.get(&path).is_some_and(|file| file.size_bytes > 0) => {
                    let message = format!("{} is both an object and a folder; rename one of them", path.display());
                    return Err(io::Error::other(message));
                }
                FolderEntry::Folder(_) => {
                    cache.folders.insert(path.clone(), FolderStatus::Exists);
                }
            }
            paths.push(path);
        }
        cache.folders.insert(folder.to_owned(), FolderStatus::Listed);
        // A folder and the empty object that marks it are neighbours in the sorted listing.
        paths.dedup();
        Ok(paths)
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        Ok(path.to_owned())
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        self.existing_file(path)?.open()
    }

    fn open_random_access(&self, path: &Path) -> io::Result<Arc<dyn RandomAccessFile>> {
        Ok(Arc::new(BucketFile(self.existing_file(path)?.open_random_access()?)))
    }
}

struct BucketFile(RandomAccessReader);

impl RandomAccessFile for BucketFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }
}
