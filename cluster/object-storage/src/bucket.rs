//! A bucket, and the requests for its objects.
//!
//! Requests run on a small runtime of their own, so that transfers continue while the caller blocks or computes.

use crate::client::BucketClient;
use crate::connection::{self, ConnectionSettings};
use crate::errors::translate_error;
use crate::location::{FolderEntry, Location, MAX_FOLDER_ENTRIES, StoredFile, check_entry_count};
use bytes::Bytes;
use object_store::aws::AmazonS3;
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path as ObjectKey;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::{Arc, LazyLock};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).thread_name("object-storage").enable_all().build()
});

/// The buckets that URLs have named, so that all URLs of a bucket share its connections.
static BUCKETS: Mutex<BTreeMap<String, Bucket>> = Mutex::new(BTreeMap::new());

fn runtime() -> io::Result<&'static Runtime> {
    RUNTIME.as_ref().map_err(|error| io::Error::other(format!("cannot start threads: {error}")))
}

/// Waits for a future. If the caller is a task, the other tasks of its thread move to another one meanwhile.
pub(crate) fn block_on<T>(future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let runtime = runtime()?;
    docent_runtime::threads::block_in_place(|| runtime.block_on(future))
}

/// A request that runs in the background. Dropping it cancels the request.
pub(crate) struct BackgroundRequest<T>(JoinHandle<object_store::Result<T>>);

impl<T: Send + 'static> BackgroundRequest<T> {
    pub(crate) fn start(
        request: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> io::Result<BackgroundRequest<T>> {
        Ok(BackgroundRequest(runtime()?.spawn(request)))
    }

    pub(crate) fn wait(mut self) -> io::Result<T> {
        block_on(async { (&mut self.0).await?.map_err(translate_error) })
    }
}

impl<T> Drop for BackgroundRequest<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs one request, with its retries.
pub(crate) fn run_request<T>(request: impl Future<Output = object_store::Result<T>>) -> io::Result<T> {
    block_on(async { request.await.map_err(translate_error) })
}

/// An S3 bucket. It connects on first use, and its clones share the connections.
#[derive(Clone)]
pub struct Bucket(Arc<BucketState>);

struct BucketState {
    name: String,
    settings: ConnectionSettings,
    /// A failed attempt to connect is not remembered, so a long-running process recovers from it.
    client: Mutex<Option<BucketClient>>,
}

impl Bucket {
    /// Creates a bucket whose settings are the given `AWS_*` variables instead of those of the process.
    pub fn with_variables(name: &str, variables: impl IntoIterator<Item = (String, String)>) -> Bucket {
        let settings = ConnectionSettings::from_variables(variables);
        Bucket(Arc::new(BucketState { name: name.to_owned(), settings, client: Mutex::default() }))
    }

    pub(crate) fn from_environment(name: &str) -> Bucket {
        let variables =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        BUCKETS.lock().entry(name.to_owned()).or_insert_with(|| Bucket::with_variables(name, variables)).clone()
    }

    /// Returns the folder that holds all objects of the bucket.
    pub fn root(&self) -> Location {
        Location::Bucket(ObjectLocation { bucket: self.clone(), key: String::new(), is_prefix: true })
    }
}

/// An object or a prefix in a bucket.
#[derive(Clone)]
pub struct ObjectLocation {
    bucket: Bucket,
    /// The key has no slash at either end. It is empty for the root.
    key: String,
    /// Set if this can only be a folder: it is the root, or was written with a slash at its end.
    is_prefix: bool,
}

impl ObjectLocation {
    /// Returns the root of the object's bucket.
    pub fn bucket_root(&self) -> Location {
        self.bucket.root()
    }

    fn with_key(&self, key: impl Into<String>) -> ObjectLocation {
        let key = key.into();
        let is_prefix = key.is_empty() || key.ends_with('/');
        ObjectLocation { bucket: self.bucket.clone(), key: key.trim_end_matches('/').to_owned(), is_prefix }
    }

    pub(crate) fn is_prefix(&self) -> bool {
        self.is_prefix
    }

    pub(crate) fn join(&self, relative_path: &str) -> ObjectLocation {
        if self.key.is_empty() || relative_path.is_empty() {
            return self.with_key(format!("{}{relative_path}", self.key));
        }
        self.with_key(format!("{}/{relative_path}", self.key))
    }

    pub(crate) fn parent(&self) -> ObjectLocation {
        self.with_key(self.key.rsplit_once('/').map_or("", |(parent, _)| parent))
    }

    pub(crate) fn name(&self) -> &str {
        self.key.rsplit_once('/').map_or(&self.key, |(_, name)| name)
    }

    pub(crate) fn has_valid_key(&self) -> bool {
        ObjectKey::parse(&self.key).is_ok_and(|parsed| parsed.as_ref() == self.key)
    }

    /// Returns the key as the library takes it. `ObjectKey::from` would percent-encode it, and so name another object.
    pub(crate) fn object_key(&self) -> io::Result<ObjectKey> {
        ObjectKey::parse(&self.key).map_err(|error| io::Error::new(ErrorKind::InvalidInput, error))
    }

    /// Returns the client for all requests but those of [`BucketClient::upload`].
    pub(crate) fn client(&self) -> io::Result<AmazonS3> {
        Ok(self.bucket_client()?.patient)
    }

    /// Returns the bucket's client, and connects it on first use.
    pub(crate) fn bucket_client(&self) -> io::Result<BucketClient> {
        let BucketState { name, settings, client } = &*self.bucket.0;
        let mut client = client.lock();
        if let Some(client) = &*client {
            return Ok(client.clone());
        }
        let connected = block_on(connection::connect(name, settings, &self.object_key()?))?;
        Ok(client.insert(connected).clone())
    }

    fn stored_file(&self, object: &ObjectMeta) -> StoredFile {
        StoredFile {
            location: Location::Bucket(self.with_key(object.location.as_ref())),
            size_bytes: object.size,
            modified_ms: object.last_modified.timestamp_millis(),
        }
    }

    pub(crate) fn head(&self) -> io::Result<Option<StoredFile>> {
        if self.is_prefix {
            return Ok(None);
        }
        let client = self.client()?;
        match run_request(client.head(&self.object_key()?)) {
            Ok(object) => Ok(Some(self.stored_file(&object))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            // Amazon S3 also denies access to a missing object, unless the caller may list the whole bucket.
            Err(error) if error.kind() == ErrorKind::PermissionDenied && self.is_missing_from_listing() => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn is_missing_from_listing(&self) -> bool {
        let options = PaginatedListOptions { max_keys: Some(1), ..PaginatedListOptions::default() };
        let page = self.list_page(&self.key, options);
        page.is_ok_and(|page| page.result.objects.iter().all(|object| object.location.as_ref() != self.key))
    }

    fn list_page(&self, prefix: &str, options: PaginatedListOptions) -> io::Result<PaginatedListResult> {
        let client = self.client()?;
        run_request(client.list_paginated(Some(prefix).filter(|prefix| !prefix.is_empty()), options))
    }

    /// Lists the entries of this folder page by page, until it has at least `enough` of them or there are no more.
    fn list_at_least(&self, enough: usize) -> io::Result<Vec<FolderEntry>> {
        const MAX_PAGE_ENTRIES: usize = 1_000;
        let prefix = if self.key.is_empty() { String::new() } else { format!("{}/", self.key) };
        let mut files = Vec::new();
        let mut folders = BTreeSet::new();
        let mut page_token = None;
        // A page may be empty although more follow, so the number of pages needs a bound of its own.
        for _ in 0..MAX_FOLDER_ENTRIES {
            let max_keys = Some(MAX_PAGE_ENTRIES.min(enough + 1));
            let options =
                PaginatedListOptions { delimiter: Some("/".into()), max_keys, page_token, ..Default::default() };
            let page = self.list_page(&prefix, options)?;
            // Consoles and Hadoop mark a folder with an empty object whose key is the prefix itself.
            let objects = page.result.objects.iter().filter(|object| object.location.as_ref() != self.key);
            files.extend(objects.map(|object| FolderEntry::File(self.stored_file(object))));
            folders.extend(page.result.common_prefixes);

            page_token = page.page_token;
            if page_token.is_none() || files.len() + folders.len() >= enough {
                let folders = folders.iter().map(|folder| Location::Bucket(self.with_key(folder.as_ref())));
                return Ok(files.into_iter().chain(folders.map(FolderEntry::Folder)).collect());
            }
        }
        Err(io::Error::other("the server's listing does not end"))
    }

    pub(crate) fn list(&self) -> io::Result<Vec<FolderEntry>> {
        let entries = self.list_at_least(MAX_FOLDER_ENTRIES + 1)?;
        check_entry_count(entries.len())?;
        Ok(entries)
    }

    pub(crate) fn has_children(&self) -> io::Result<bool> {
        Ok(!self.list_at_least(1)?.is_empty())
    }

    pub(crate) fn put(&self, content: Bytes) -> io::Result<()> {
        self.put_with_mode(content.into(), PutMode::Overwrite)
    }

    pub(crate) fn put_if_absent(&self, content: &[u8]) -> io::Result<()> {
        self.put_with_mode(content.to_vec().into(), PutMode::Create)
    }

    fn put_with_mode(&self, content: PutPayload, mode: PutMode) -> io::Result<()> {
        let key = self.object_key()?;
        let put = |client: AmazonS3| {
            let (key, content, mode) = (key.clone(), content.clone(), mode.clone());
            async move { client.put_opts(&key, content, mode.into()).await }
        };
        run_request(self.bucket_client()?.upload(put)).map(drop)
    }

    pub(crate) fn delete(&self) -> io::Result<()> {
        let client = self.client()?;
        run_request(client.delete(&self.object_key()?))
    }
}

impl PartialEq for ObjectLocation {
    fn eq(&self, other: &ObjectLocation) -> bool {
        self.bucket.0.name == other.bucket.0.name && self.key == other.key
    }
}

impl Eq for ObjectLocation {}

impl fmt::Display for ObjectLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.key.is_empty() { "" } else { "/" };
        write!(f, "s3://{}{separator}{}", self.bucket.0.name, self.key)
    }
}

/// Shows only the URL, because the bucket's settings hold its credentials.
impl fmt::Debug for ObjectLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
