//! Calls a cluster's public address as a stranger would, without any key.

use crate::error::{CliError, Result};
use futures::StreamExt;
use reqwest::redirect::Policy;
use reqwest::{Client, StatusCode, Url};
use std::sync::Arc;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PUBLIC_PATH: &str = "row.js";
/// The console, the metrics and an administrative route.
const PRIVATE_PATHS: [&str; 3] = ["", "metrics", "v1/keys"];
/// The requests after which an address must have been limited. The proxy of `docent setup` admits 100 at once.
const BURST_REQUESTS: usize = 1_000;
const BURST_CONCURRENCY: usize = 16;

/// Returns a sentence for each way in which the address is unfit for pages.
///
/// # Errors
/// Fails if the URL cannot have a path, or if the system's certificate authorities cannot be loaded.
pub(super) async fn find_problems(url: &Url) -> Result<Vec<String>> {
    let mut base = url.clone();
    let unusable = |()| CliError::usage("--public-url must look like https://docent.shop.example");
    base.path_segments_mut().map_err(unusable)?.pop_if_empty().push("");
    // The HTTP client takes its cryptography from the process's default. An error means that this is set already.
    drop(Arc::unwrap_or_clone(docent_security::tls_provider()).install_default());
    let client = Client::builder().timeout(REQUEST_TIMEOUT).redirect(Policy::none()).build();
    let client = client.map_err(|error| CliError::failed(format!("cannot call {base}: {}", root_cause(&error))))?;

    match status_of(&client, &base, PUBLIC_PATH).await {
        Ok(StatusCode::OK) => {}
        Ok(status) => return Ok(vec![format!("{base}{PUBLIC_PATH} responds with {status}.")]),
        Err(error) => return Ok(vec![format!("A browser cannot load {base}{PUBLIC_PATH}: {}.", root_cause(&error))]),
    }
    let mut problems = Vec::new();
    if base.scheme() != "https" {
        problems.push(format!("{base} has no TLS."));
    }
    for path in PRIVATE_PATHS {
        // A node answers with one of these, whereas a proxy hides the path or forbids it.
        if matches!(status_of(&client, &base, path).await, Ok(StatusCode::OK | StatusCode::UNAUTHORIZED)) {
            problems.push(format!("{base}{path} is open to the public."));
        }
    }
    let burst = futures::stream::iter(0..BURST_REQUESTS).map(|_| status_of(&client, &base, PUBLIC_PATH));
    let statuses = burst.buffer_unordered(BURST_CONCURRENCY);
    if !statuses.any(|status| async move { matches!(status, Ok(StatusCode::TOO_MANY_REQUESTS)) }).await {
        problems.push(format!("One address made {BURST_REQUESTS} requests at once without being limited."));
    }
    Ok(problems)
}

/// Asks only for the headers, so that a connection can be reused without reading a body of unknown size.
async fn status_of(client: &Client, base: &Url, path: &str) -> reqwest::Result<StatusCode> {
    Ok(client.head(format!("{base}{path}")).send().await?.status())
}

fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
