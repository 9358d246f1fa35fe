//! Builds the client of a bucket from the `AWS_*` environment variables, and checks them with one impatient request.
//!
//! The client itself retries for a minute, which suits a transfer that is under way, but not a mistyped endpoint.

use crate::client::BucketClient;
use crate::errors::{is_error_response, root_cause, translate_error};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::Path as ObjectKey;
use object_store::{BackoffConfig, Certificate, ClientOptions, GetOptions, ObjectStore, RetryConfig};
use reqwest::Url;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The time limit of one attempt at a request, which transfers at most a part of an upload.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// These retries take about a minute, which outlasts the restart of a server. Each delay is a random one of up to `base`
/// times the previous one. With the library's default of 2, delays hardly grow, and ten retries take three seconds.
const TRANSFER_RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(200),
        max_backoff: Duration::from_secs(5),
        base: 10.0,
    },
    max_retries: 16,
    retry_timeout: Duration::from_secs(300),
};
/// The limits of the first request.
const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const CHECK_RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig { init_backoff: Duration::from_millis(100), max_backoff: Duration::from_secs(1), base: 2.0 },
    max_retries: 3,
    retry_timeout: CHECK_TIMEOUT,
};

const CREDENTIALS_ADVICE: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SKIP_SIGNATURE=true for a \
                                  public bucket";
/// The variables of which one selects credentials other than the role of the machine.
const CREDENTIAL_VARIABLES: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

/// The `AWS_*` variables that are not empty. They hold secrets, so this type has no `Debug`.
pub(crate) struct ConnectionSettings {
    variables: BTreeMap<String, String>,
}

impl ConnectionSettings {
    pub(crate) fn from_variables(variables: impl IntoIterator<Item = (String, String)>) -> ConnectionSettings {
        let relevant = variables.into_iter().filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty());
        ConnectionSettings { variables: relevant.collect() }
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str)
    }

    /// Accepts the same spellings as the library.
    fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| ["1", "true", "on", "yes", "y"].contains(&value.to_lowercase().as_str()))
    }

    /// Returns the endpoint, or `None` for Amazon S3.
    fn endpoint(&self) -> io::Result<Option<Url>> {
        let mut names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"].into_iter();
        let Some((name, text)) = names.find_map(|name| Some((name, self.get(name)?))) else { return Ok(None) };
        let Some(url) = Url::parse(text).ok().filter(|url| ["http", "https"].contains(&url.scheme())) else {
            return Err(invalid_settings(format!(
                "{name} is not a URL; write it as https://HOST or https://HOST:PORT"
            )));
        };
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() {
            return Err(invalid_settings(format!(
                "{name} must hold no credentials or parameters; {CREDENTIALS_ADVICE}"
            )));
        }
        if url.scheme() == "http" && !is_loopback(&url) && !self.is_true("AWS_ALLOW_HTTP") {
            return Err(invalid_settings(format!(
                "{name} is {url}, which is not encrypted; use https://, or set AWS_ALLOW_HTTP=true"
            )));
        }
        Ok(Some(url))
    }

    /// Rejects settings with which no credentials can be found, or others than the user expects.
    fn check_credentials(&self) -> io::Result<()> {
        if self.is_true("AWS_SKIP_SIGNATURE") {
            return Ok(());
        }
        if self.get("AWS_ACCESS_KEY_ID").is_some() != self.get("AWS_SECRET_ACCESS_KEY").is_some() {
            return Err(invalid_settings("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set; set both"));
        }
        // These values are sent as headers, so a line break that was copied with them would make every request invalid.
        for name in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"] {
            if self.get(name).is_some_and(|value| !value.bytes().all(|byte| byte.is_ascii_graphic())) {
                return Err(invalid_settings(format!("{name} has a space, a line break or a similar character")));
            }
        }
        if CREDENTIAL_VARIABLES.iter().any(|name| self.get(name).is_some()) {
            return Ok(());
        }
        if self.get("AWS_PROFILE").is_some() {
            return Err(invalid_settings(
                "AWS_PROFILE is set, but profiles are not read; first run: \
                 eval \"$(aws configure export-credentials --format env)\"",
            ));
        }
        if self.is_true("AWS_EC2_METADATA_DISABLED") {
            return Err(invalid_settings(format!("no credentials were found; {CREDENTIALS_ADVICE}")));
        }
        Ok(())
    }

    fn client_options(&self) -> io::Result<ClientOptions> {
        let mut options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT);
        if let Some(path) = self.get("AWS_CA_BUNDLE") {
            let unreadable = |reason: String| invalid_settings(format!("cannot read AWS_CA_BUNDLE, {path}: {reason}"));
            let pem = std::fs::read(path).map_err(|error| unreadable(error.to_string()))?;
            for certificate in Certificate::from_pem_bundle(&pem).map_err(|error| unreadable(root_cause(&error)))? {
                options = options.with_root_certificate(certificate);
            }
        }
        Ok(options)
    }

    fn builder(&self, bucket: &str) -> io::Result<AmazonS3Builder> {
        // Single deletions work on every server, and report their errors like other requests.
        let mut builder =
            AmazonS3Builder::new().with_client_options(self.client_options()?).with_disable_bulk_delete(true);
        for (name, value) in &self.variables {
            if let Ok(key) = name.to_lowercase().parse() {
                builder = builder.with_config(key, value);
            }
        }
        if self.endpoint()?.is_some_and(|url| url.scheme() == "http") {
            builder = builder.with_allow_http(true);
        }
        Ok(builder.with_bucket_name(bucket))
    }
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn invalid_settings(message: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, message.into())
}

fn build(builder: AmazonS3Builder, retries: RetryConfig) -> io::Result<AmazonS3> {
    let client = builder.with_retry(retries).build();
    client.map_err(|error| invalid_settings(format!("the AWS_* variables are not usable: {}", root_cause(&error))))
}

/// Returns a client for the bucket, after checking the settings with a request for `key`, which need not exist.
pub(crate) async fn connect(bucket: &str, settings: &ConnectionSettings, key: &ObjectKey) -> io::Result<BucketClient> {
    // The HTTP client takes its cryptography from the process's default. An error means that this is set already.
    drop(Arc::unwrap_or_clone(docent_security::tls_provider()).install_default());
    let plain_builder = settings.builder(bucket)?;
    settings.check_credentials()?;
    let mut builder = plain_builder.clone();
    if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() {
        // The signature needs this hash anyway.
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }

    let impatient_client = build(builder.clone(), CHECK_RETRIES)?;
    if !settings.is_true("AWS_SKIP_SIGNATURE") {
        fetch_credentials(&impatient_client).await?;
    }
    let server = settings.endpoint()?.map_or_else(|| "Amazon S3".to_owned(), String::from);
    check_bucket(&impatient_client, &server, key).await?;
    Ok(BucketClient {
        patient: build(builder, TRANSFER_RETRIES)?,
        impatient: impatient_client,
        without_checksums: build(plain_builder, TRANSFER_RETRIES)?,
        refuses_checksums: Arc::default(),
    })
}

async fn fetch_credentials(client: &AmazonS3) -> io::Result<()> {
    let reason = match tokio::time::timeout(CHECK_TIMEOUT, client.credentials().get_credential()).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => root_cause(&error),
        Err(_) => "timed out".to_owned(),
    };
    Err(invalid_settings(format!("no credentials were found; {CREDENTIALS_ADVICE} (asking for a role: {reason})")))
}

/// Reads one byte of an object. Unlike that to a HEAD request, the response says why a request was refused.
async fn check_bucket(client: &AmazonS3, server: &str, key: &ObjectKey) -> io::Result<()> {
    let key = if key.is_root() { ObjectKey::from("docent") } else { key.clone() };
    let request = client.get_opts(&key, GetOptions::new().with_range(Some(0..1_u64)));
    let error = match tokio::time::timeout(CHECK_TIMEOUT, request).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(error)) => error,
        Err(_) => return Err(unreachable_server(server, "the server does not respond")),
    };
    let has_responded = is_error_response(&error);
    let error = translate_error(error);
    match error.kind() {
        ErrorKind::InvalidInput => Err(error),
        ErrorKind::NotConnected if !has_responded => Err(unreachable_server(server, &error.to_string())),
        // The object may be missing or empty, the credentials need not allow reading it, and the server may be busy.
        _ => Ok(()),
    }
}

fn unreachable_server(server: &str, reason: &str) -> io::Error {
    let advice = format!("check that {server} is up, and that AWS_ENDPOINT_URL and AWS_REGION are right");
    io::Error::new(ErrorKind::NotConnected, format!("{reason}; {advice}"))
}

#[cfg(test)]
mod tests {
    use crate::Bucket;

    #[test]
    fn wrong_settings_are_explained_without_their_secrets() {
        let keys = "AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=hunter2";
        for (variables, advice) in [
            ("AWS_EC2_METADATA_DISABLED=true".to_owned(), "no credentials were found; set AWS_ACCESS_KEY_ID"),
            ("AWS_METADATA_ENDPOINT=http://127.0.0.1:1".to_owned(), "no credentials were found"),
            ("AWS_SECRET_ACCESS_KEY=hunter2".to_owned(), "set both"),
            ("AWS_PROFILE=work".to_owned(), "aws configure export-credentials"),
            (format!("{keys} AWS_SESSION_TOKEN=hunter2\n"), "AWS_SESSION_TOKEN has a space, a line break"),
            (format!("{keys} AWS_ENDPOINT_URL=http://minio.invalid:9000"), "AWS_ALLOW_HTTP=true"),
            (format!("{keys} AWS_ENDPOINT_URL=minio.invalid:9000"), "AWS_ENDPOINT_URL is not a URL"),
            (format!("{keys} AWS_ENDPOINT_URL=https://key:hunter2@minio.invalid"), "must hold no credentials"),
            (format!("{keys} AWS_CA_BUNDLE=/nowhere.pem"), "cannot read AWS_CA_BUNDLE"),
            (format!("{keys} AWS_ENDPOINT_URL=http://127.0.0.1:1"), "check that http://127.0.0.1:1/ is up"),
        ] {
            let pairs = variables.split(' ').map(|pair| pair.split_once('=').unwrap());
            let bucket = Bucket::with_variables("lake", pairs.map(|(name, value)| (name.into(), value.into())));
            let message = bucket.root().list().unwrap_err().to_string();
            assert!(message.contains(advice) && !message.contains("hunter2"), "{variables}: {message}");
        }
    }
}
