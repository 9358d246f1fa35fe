//! Opens what an import names: files, folders, buckets, standard input, pipes and `https://` addresses.
//!
//! A stream is read to its end before anything is imported, so a broken download cannot pass for a smaller catalog.

use super::bucket_files::input_path;
use super::packed_files;
use super::report::ImportReport;
use super::temporary_file::TemporaryFileWriter;
use crate::error::{CliError, Result};
use crate::output::{self, ProgressReporter};
use docent_ingest::file::InputFile;
use docent_ingest::file_system::InputPath;
use docent_ingest::folders;
use docent_ingest::item_files::has_json_objects;
use docent_object_storage::Location;
use docent_runtime::{Clock, SystemClock};
use encoding_rs::Encoding;
use reqwest::Url;
use reqwest::blocking::Client;
use reqwest::redirect::{Action, Attempt, Policy};
use std::fmt;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long a server may send nothing. Shops often generate a feed only when it is requested.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_REDIRECTS: usize = 10;
const BUFFER_BYTES: usize = 1 << 16;

/// Where an import reads. An address is displayed without its credentials and parameters, which may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InputLocation {
    Stored(Location),
    StandardInput,
    Web(Url),
}

impl InputLocation {
    /// Parses `-`, an `https://` address, or what [`Location::parse`] accepts.
    ///
    /// # Errors
    /// The address is malformed or not encrypted. The message does not repeat it.
    pub fn parse(path: &Path) -> Result<InputLocation, String> {
        let text = path.to_string_lossy();
        if text == "-" || text == "/dev/stdin" {
            return Ok(InputLocation::StandardInput);
        }
        let scheme = text.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        if !matches!(scheme.as_deref(), Some("http" | "https")) {
            return Location::parse(path).map(InputLocation::Stored);
        }
        let url = Url::parse(&text).map_err(|error| format!("the address is malformed: {error}"))?;
        if url.scheme() == "http" && !matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]")) {
            return Err("http:// URLs are not supported, except on localhost; use https://".to_owned());
        }
        Ok(InputLocation::Web(url))
    }
}

impl fmt::Display for InputLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InputLocation::Stored(location) => fmt::Display::fmt(location, f),
            InputLocation::StandardInput => f.write_str("-"),
            InputLocation::Web(url) => write!(f, "{}{}", url.origin().ascii_serialization(), url.path()),
        }
    }
}

/// Opens the files at or under the locations, in their order, so that a missing one cannot leave a partial import.
///
/// # Errors
/// One of them cannot be read completely, or is empty.
pub fn open(
    locations: &[InputLocation],
    encoding: Option<&'static Encoding>,
    report: &mut ImportReport,
) -> Result<Vec<InputFile>> {
    let mut inputs = Vec::new();
    // Adjacent paths are searched together, so that the log of their Delta table is read once.
    let mut paths = Vec::new();
    for location in locations {
        let opened = match location {
            InputLocation::StandardInput => vec![copy_stream("stdin", &mut std::io::stdin())?],
            InputLocation::Web(url) => vec![download(location.to_string(), url.clone())?],
            InputLocation::Stored(Location::Local(path)) if is_pipe(path) => {
                let mut pipe = File::open(path).map_err(|error| CliError::io("read", path, &error))?;
                vec![copy_stream(&location.to_string(), &mut pipe)?]
            }
            InputLocation::Stored(stored) => {
                let path = input_path(stored);
                let Some(parts) = packed_files::open_inside(&path, report)? else {
                    paths.push(path);
                    continue;
                };
                parts
            }
        };
        inputs.extend(find_files(&paths, report)?);
        paths.clear();
        inputs.extend(opened);
    }
    inputs.extend(find_files(&paths, report)?);
    let inputs = packed_files::unpack_all(inputs, report)?;
    Ok(inputs.into_iter().map(|input| input.with_encoding(encoding)).collect())
}

fn find_files(paths: &[InputPath], report: &mut ImportReport) -> Result<Vec<InputFile>> {
    let found = folders::find_files(paths)?;
    report.add_plan_notes(found.notes);
    Ok(found.inputs)
}

fn is_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo())
}

fn copy_stream(name: &str, stream: &mut dyn Read) -> Result<InputFile> {
    let mut writer = TemporaryFileWriter::create()?;
    let mut progress = ProgressReporter::new(&format!("reading {name}"), 0);
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut size_bytes = 0;
    loop {
        let count = match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(read_error(name, &error)),
        };
        writer.append(&buffer[..count])?;
        size_bytes += count as u64;
        progress.update(size_bytes, output::pluralize(size_bytes, "byte"));
    }
    if size_bytes == 0 {
        return Err(CliError::failed(format!("{name} is empty")));
    }
    let file = writer.finish(SystemClock::default().now_ms())?;
    let input = file.to_input(name)?;
    if has_json_objects(&input) || input.packed_path().is_some() {
        return Ok(input);
    }
    // The readers recognize JSON Lines by the ending of the name, which a stream seldom has.
    let first_line = input.lines()?.next_line().map_err(|error| read_error(name, &error))?;
    if first_line.is_some_and(|line| line.text().is_ok_and(|text| text.trim_start().starts_with('{'))) {
        return file.to_input(&format!("{name}.jsonl"));
    }
    Ok(input)
}

fn download(name: String, url: Url) -> Result<InputFile> {
    // The blocking client must not run on a thread of the async runtime.
    let thread = std::thread::spawn(move || {
        let client = build_client(&url).map_err(|error| read_error(&name, &error))?;
        let mut response = client.get(url).send().map_err(|error| read_error(&name, &error.without_url()))?;
        if response.status() != reqwest::StatusCode::OK {
            return Err(CliError::failed(format!("cannot read {name}: the server answered {}", response.status())));
        }
        copy_stream(&name, &mut response)
    });
    thread.join().map_err(|_| CliError::failed("the download failed unexpectedly"))?
}

fn build_client(url: &Url) -> reqwest::Result<Client> {
    // The HTTP client takes its cryptography from the process's default. An error means that this is set already.
    drop(Arc::unwrap_or_clone(docent_security::tls_provider()).install_default());
    let mut builder = Client::builder()
        .user_agent(concat!("docent/", env!("CARGO_PKG_VERSION")))
        .timeout(IDLE_TIMEOUT)
        .referer(false)
        .redirect(Policy::custom(check_redirect));
    // Without TLS, the system's authorities are not loaded, because a minimal container may have none.
    if url.scheme() == "http" {
        builder = builder.no_proxy().tls_certs_only(Vec::new());
    }
    builder.build()
}

fn check_redirect(attempt: Attempt<'_>) -> Action {
    let has_same_origin = attempt.previous().iter().all(|earlier| earlier.origin() == attempt.url().origin());
    if attempt.previous().len() > MAX_REDIRECTS {
        attempt.error("there are too many redirects")
    } else if attempt.url().scheme() == "https" || has_same_origin {
        attempt.follow()
    } else {
        attempt.error("the server redirects to an address without TLS")
    }
}

/// Reports the innermost cause. The outer ones say little, and may quote an address with its secrets.
fn read_error(name: &str, error: &(dyn std::error::Error + 'static)) -> CliError {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    CliError::failed(format!("cannot read {name}: {cause}"))
}
