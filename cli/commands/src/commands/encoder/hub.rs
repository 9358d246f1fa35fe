//! Downloads a model's files from the Hugging Face Hub, into the cache that its other clients use.
//!
//! The cache has a folder for each model, with `blobs/ETAG`, links to them in `snapshots/COMMIT`, and the commit of
//! each branch in `refs`. The Hub's own crate would add a second cryptography library and a transfer protocol.

use super::missing_file_error;
use crate::error::{CliError, Result};
use crate::global_flags::variable;
use crate::output::ProgressReporter;
use docent_api::text::format_bytes;
use docent_types::text_encoder::MAX_ENCODER_BYTES;
use reqwest::header::LOCATION;
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Response, StatusCode, Url};
use sha2::{Digest, Sha256};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_ENDPOINT: &str = "https://huggingface.co";
/// The default of both timeouts, each of which limits a pause and not a whole download.
const DEFAULT_TIMEOUT_SECONDS: u64 = 30;
const MAX_REDIRECTS: usize = 10;
/// The lengths in hexadecimal of a commit, and of the ETag of a large file, which is its SHA-256.
const COMMIT_LENGTH: usize = 40;
const SHA256_LENGTH: usize = 64;

/// A model on the Hub.
pub(super) struct HuggingFaceModel {
    name: String,
    /// The branch, tag or commit that was asked for.
    revision: String,
    /// The commit of the first file, from which all others are taken.
    commit: Option<String>,
    cache_dir: PathBuf,
    /// It is `None` if `HF_HUB_OFFLINE` is set.
    connection: Option<HubConnection>,
}

impl HuggingFaceModel {
    /// Reads the `HF_*` variables.
    pub(super) fn new(name: &str, revision: Option<&str>) -> Result<HuggingFaceModel> {
        if name.split('/').count() != 2 || !name.split('/').all(is_safe_name) {
            return Err(CliError::usage(format!(
                "{name} is neither a folder nor a name on Hugging Face, such as sentence-transformers/all-MiniLM-L6-v2"
            )));
        }
        let revision = revision.unwrap_or("main");
        if !revision.split('/').all(is_safe_name) {
            return Err(CliError::usage("--revision must be the name of a branch, a tag or a commit"));
        }
        let home = path_variable("HF_HOME")
            .or_else(|| Some(path_variable("XDG_CACHE_HOME")?.join("huggingface")))
            .or_else(|| Some(std::env::home_dir()?.join(".cache/huggingface")));
        let cache = path_variable("HF_HUB_CACHE").or_else(|| Some(home.as_ref()?.join("hub")));
        let cache = cache.ok_or_else(|| CliError::usage("there is no home directory for downloads; set HF_HOME"))?;
        Ok(HuggingFaceModel {
            name: name.to_owned(),
            revision: revision.to_owned(),
            commit: is_hex(revision, COMMIT_LENGTH).then(|| revision.to_owned()),
            cache_dir: cache.join(format!("models--{}", name.replace('/', "--"))),
            connection: if is_enabled("HF_HUB_OFFLINE") { None } else { Some(HubConnection::new(home.as_deref())?) },
        })
    }

    /// Returns the name with the commit, once a file has been fetched.
    pub(super) fn describe(&self) -> String {
        format!("{}@{:.12}", self.name, self.commit.as_ref().unwrap_or(&self.revision))
    }

    /// Returns the path of a file in the cache, after downloading it if it is missing or damaged.
    pub(super) async fn fetch(&mut self, file: &str) -> Result<PathBuf> {
        let Some(connection) = &self.connection else { return self.find_in_cache(file) };
        let url = connection.file_url(&self.name, self.commit.as_ref().unwrap_or(&self.revision), file);
        let RemoteFile { commit, etag } = connection.describe_file(&url, &self.name, file).await?;
        let blob = self.cache_dir.join("blobs").join(&etag);
        if !is_intact(&blob, &etag) {
            connection.download(&connection.file_url(&self.name, &commit, file), file, &blob, &etag).await?;
        }
        self.link_snapshot(&commit, file, &etag).map_err(|error| CliError::io("write", &self.cache_dir, &error))?;
        self.commit = Some(commit);
        Ok(blob)
    }

    fn link_snapshot(&self, commit: &str, file: &str, etag: &str) -> io::Result<()> {
        let link = self.cache_dir.join("snapshots").join(commit).join(file);
        create_parent(&link)?;
        let target = format!("{}blobs/{etag}", "../".repeat(1 + file.split('/').count()));
        match std::os::unix::fs::symlink(target, link) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        // Another process may be reading the reference, so it is written only if it changes.
        let reference = self.cache_dir.join("refs").join(&self.revision);
        if self.commit.is_none() && std::fs::read_to_string(&reference).ok().as_deref() != Some(commit) {
            create_parent(&reference)?;
            std::fs::write(reference, commit)?;
        }
        Ok(())
    }

    fn find_in_cache(&mut self, file: &str) -> Result<PathBuf> {
        if self.commit.is_none() {
            let commit = std::fs::read_to_string(self.cache_dir.join("refs").join(&self.revision));
            self.commit = commit.ok().filter(|commit| is_hex(commit, COMMIT_LENGTH));
        }
        let link = self.commit.as_ref().map(|commit| self.cache_dir.join("snapshots").join(commit).join(file));
        let blob = link.and_then(|link| link.canonicalize().ok());
        blob.filter(|blob| is_intact(blob, &blob.file_name().unwrap_or_default().to_string_lossy())).ok_or_else(|| {
            let cache_dir = self.cache_dir.display();
            CliError::failed(format!("{file} is missing or damaged in {cache_dir}, and HF_HUB_OFFLINE is set"))
        })
    }
}

/// What the Hub says about a file.
struct RemoteFile {
    commit: String,
    etag: String,
}

struct HubConnection {
    endpoint: Url,
    token: Option<String>,
    client: Client,
    metadata_timeout: Duration,
    download_timeout: Duration,
}

impl HubConnection {
    fn new(home: Option<&Path>) -> Result<HubConnection> {
        let endpoint = Url::parse(&variable("HF_ENDPOINT").unwrap_or_else(|| DEFAULT_ENDPOINT.to_owned())).ok();
        let endpoint = endpoint.filter(|url| ["http", "https"].contains(&url.scheme()));
        let endpoint =
            endpoint.ok_or_else(|| CliError::usage(format!("HF_ENDPOINT must look like {DEFAULT_ENDPOINT}")))?;
        let token_path = path_variable("HF_TOKEN_PATH").or_else(|| Some(home?.join("token")));
        let token = variable("HF_TOKEN").or_else(|| std::fs::read_to_string(token_path?).ok());
        let token = token.map(|token| token.trim().to_owned());

        // The HTTP client takes its cryptography from the process's default. An error means that this is set already.
        drop(Arc::unwrap_or_clone(docent_security::tls_provider()).install_default());
        let client = Client::builder().redirect(Policy::none()).build();
        Ok(HubConnection {
            client: client.map_err(|error| network_error(&endpoint, &error))?,
            endpoint,
            token: token.filter(|token| !token.is_empty() && !is_enabled("HF_HUB_DISABLE_IMPLICIT_TOKEN")),
            metadata_timeout: timeout_variable("HF_HUB_ETAG_TIMEOUT")?,
            download_timeout: timeout_variable("HF_HUB_DOWNLOAD_TIMEOUT")?,
        })
    }

    fn file_url(&self, name: &str, revision: &str, file: &str) -> Url {
        let mut url = self.endpoint.clone();
        if let Ok(mut path) = url.path_segments_mut() {
            path.pop_if_empty().extend(name.split('/')).extend(["resolve", revision]).extend(file.split('/'));
        }
        url
    }

    /// Follows redirects, and sends the token only to the Hub itself. A `HEAD` request ends at the first response that
    /// names a commit, because the storage to which it may redirect knows neither that nor the file's hash.
    async fn send(&self, method: Method, url: &Url, timeout: Duration) -> Result<Response> {
        let mut url = url.clone();
        for _ in 0..MAX_REDIRECTS {
            let mut request = self.client.request(method.clone(), url.clone());
            if let Some(token) = self.token.as_ref().filter(|_| url.origin() == self.endpoint.origin()) {
                request = request.bearer_auth(token);
            }
            let response = tokio::time::timeout(timeout, request.send()).await;
            let response = response.map_err(|error| network_error(&url, &error))?;
            let response = response.map_err(|error| network_error(&url, &error))?;
            let is_final =
                !response.status().is_redirection() || (method == Method::HEAD && remote_file(&response).is_some());
            match header(&response, LOCATION.as_str()).and_then(|location| url.join(location).ok()) {
                Some(next) if !is_final => url = next,
                _ => return Ok(response),
            }
        }
        Err(CliError::failed(format!("{} redirects more than {MAX_REDIRECTS} times", self.endpoint)))
    }

    async fn describe_file(&self, url: &Url, name: &str, file: &str) -> Result<RemoteFile> {
        let response = self.send(Method::HEAD, url, self.metadata_timeout).await?;
        let status = response.status();
        if header(&response, "x-error-code") == Some("EntryNotFound") {
            return Err(missing_file_error(name, file));
        }
        if status.is_client_error() || status.is_server_error() {
            let failure = CliError::failed(format!("cannot download {url}: the server responds with {status}"));
            return Err(match status {
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => {
                    failure.with_hint("check the name or the folder, and the revision; a private model needs HF_TOKEN")
                }
                _ => failure,
            });
        }
        remote_file(&response)
            .ok_or_else(|| CliError::failed(format!("{url} names no commit or ETag; check HF_ENDPOINT")))
    }

    /// The blob appears only once it is complete and has its hash.
    async fn download(&self, url: &Url, file: &str, blob: &Path, etag: &str) -> Result<()> {
        let mut response = self.send(Method::GET, url, self.download_timeout).await?;
        if response.status() != StatusCode::OK {
            return Err(CliError::failed(format!(
                "cannot download {url}: the server responds with {}",
                response.status()
            )));
        }
        let write_error = |error| CliError::io("write", blob, &error);
        let folder = create_parent(blob).map_err(write_error)?;
        let mut partial = tempfile::NamedTempFile::new_in(folder).map_err(write_error)?;
        let total_bytes = response.content_length().unwrap_or(0);
        let mut progress = ProgressReporter::new(&format!("downloading {file}"), total_bytes);
        let mut received_bytes = 0;
        loop {
            if total_bytes.max(received_bytes) > MAX_ENCODER_BYTES {
                let limit = format_bytes(MAX_ENCODER_BYTES);
                return Err(CliError::failed(format!("{file} is over the limit of {limit}; choose a smaller model")));
            }
            let chunk = tokio::time::timeout(self.download_timeout, response.chunk()).await;
            let chunk = chunk.map_err(|error| network_error(url, &error))?;
            let Some(chunk) = chunk.map_err(|error| network_error(url, &error))? else { break };
            partial.write_all(&chunk).map_err(write_error)?;
            received_bytes += chunk.len() as u64;
            progress.update(received_bytes, format_bytes(received_bytes));
        }
        if !is_intact(partial.path(), etag) {
            let failure =
                CliError::failed(format!("the download of {url} does not have the SHA-256 that the server names"));
            return Err(failure.with_hint("run the command again"));
        }
        partial.as_file().sync_all().map_err(write_error)?;
        partial.persist(blob).map(drop).map_err(|error| write_error(error.error))
    }
}

fn header<'a>(response: &'a Response, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Both values become names of files, so only hashes are accepted.
fn remote_file(response: &Response) -> Option<RemoteFile> {
    let commit = header(response, "x-repo-commit").filter(|commit| is_hex(commit, COMMIT_LENGTH))?;
    let etag = header(response, "x-linked-etag").or_else(|| header(response, "etag"))?;
    let etag = etag.trim_start_matches("W/").trim_matches('"');
    let is_hash = is_hex(etag, COMMIT_LENGTH) || is_hex(etag, SHA256_LENGTH);
    is_hash.then(|| RemoteFile { commit: commit.to_owned(), etag: etag.to_owned() })
}

/// Returns true if the file exists and, if its ETag is a SHA-256, has that hash. The other files are JSON, in which the
/// parser finds most damage.
fn is_intact(path: &Path, etag: &str) -> bool {
    if is_hex(etag, SHA256_LENGTH) {
        sha256(path).is_ok_and(|hash| hash.eq_ignore_ascii_case(etag))
    } else {
        path.is_file()
    }
}

fn sha256(path: &Path) -> io::Result<String> {
    let mut file = std::fs::File::open(path)?;
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.finalize().iter().map(|byte| format!("{byte:02x}")).collect()),
            length => hasher.update(&buffer[..length]),
        }
    }
}

fn create_parent(path: &Path) -> io::Result<&Path> {
    let parent = path.parent().unwrap_or(path);
    std::fs::create_dir_all(parent)?;
    Ok(parent)
}

/// The query is left out, because that of a redirect is a credential.
fn network_error(url: &Url, mut error: &dyn std::error::Error) -> CliError {
    while let Some(source) = error.source() {
        error = source;
    }
    CliError::failed(format!("cannot download from {}: {error}", url.origin().ascii_serialization()))
        .with_hint("without the internet, name a folder with the model, or set HF_HUB_OFFLINE=1 to use the cache")
}

fn is_hex(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_safe_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !name.is_empty() && !name.starts_with('.') && name.bytes().all(is_allowed)
}

fn is_enabled(name: &str) -> bool {
    variable(name).is_some_and(|value| ["1", "on", "yes", "true"].contains(&value.to_lowercase().as_str()))
}

fn path_variable(name: &str) -> Option<PathBuf> {
    let path = PathBuf::from(variable(name)?);
    match path.strip_prefix("~") {
        Ok(relative) => Some(std::env::home_dir()?.join(relative)),
        Err(_) => Some(path),
    }
}

fn timeout_variable(name: &str) -> Result<Duration> {
    let seconds = variable(name).map_or(Ok(DEFAULT_TIMEOUT_SECONDS), |text| text.parse());
    seconds.map(Duration::from_secs).map_err(|_| CliError::usage(format!("{name} must be a whole number of seconds")))
}
