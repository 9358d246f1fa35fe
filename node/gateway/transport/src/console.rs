//! Serves the files of the web console at the root of the query port.
//!
//! The files hold no data, so they need no key. The console reads and changes the cluster only through the public API,
//! with its viewer's key. It shows text that anybody may have written, such as item titles, so its content security
//! policy allows no inline code and no connection to another origin than that of the OpenID Connect provider.

use crate::gzip::accepts_gzip;
use crate::http::error::HttpError;
use axum::body::Bytes;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use docent_gateway::Gateway;
use docent_gateway::settings::oidc::secure_origin;
use docent_gateway::settings::validate_origin;
use docent_runtime::threads::block_in_place_if;
use docent_security::api_key::KeyRejection;
use docent_types::Error;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::{Arc, OnceLock};

/// The contents of the console's files by relative path. `index.html` is served at `/`.
pub type ConsoleFiles = BTreeMap<&'static str, &'static [u8]>;

/// The name of each file in this folder includes a hash of its contents, so browsers may keep it for ever.
const HASHED_FILES_FOLDER: &str = "assets/";

/// The script that shows a row of recommendations. It is the only file that the pages of other sites may load.
const ROW_SCRIPT: &str = "row.js";

/// The cookie in which the console lists the origins whose pictures its viewer has asked for, separated by `|`.
const PICTURE_ORIGINS_COOKIE: &str = "docent_picture_origins=";
const MAX_VIEWER_ORIGINS: usize = 16;

/// The headers that keep other sites from framing or embedding the console, and from learning its address.
const PROTECTIVE_HEADERS: [(&str, &str); 5] = [
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("permissions-policy", "camera=(), geolocation=(), microphone=()"),
];

/// Adds a route for each of the console's files. No layer that `router` already has applies to them.
pub fn add_routes(mut router: Router, gateway: &Gateway, files: &ConsoleFiles) -> Router {
    for (path, contents) in files {
        let file = Arc::new(StaticFile::new(path, contents));
        let gateway = gateway.clone();
        let url_path = if *path == "index.html" { "/".to_owned() } else { format!("/{path}") };
        router =
            router.route(&url_path, get(move |headers: HeaderMap| async move { file.respond(&gateway, &headers) }));
    }
    let gateway = gateway.clone();
    router.route("/sign-in.json", get(move || describe_sign_in(gateway)))
}

/// Tells the console how people sign in. The response is `null` if single sign-on is off.
async fn describe_sign_in(gateway: Gateway) -> Response {
    let headers = [(header::CACHE_CONTROL, "no-store")];
    let Some(provider) = gateway.authenticator().provider() else { return (headers, Json(())).into_response() };
    if provider.documents().is_none() {
        provider.wait_for_fetch().await;
    }
    let Some(documents) = provider.documents() else {
        return HttpError::from(Error::from(KeyRejection::ProviderUnavailable)).into_response();
    };
    let settings = &gateway.settings().oidc;
    let body = json!({ "client_id": settings.client_id, "scopes": settings.scopes, "provider": documents.metadata });
    (headers, Json(body)).into_response()
}

/// Returns the origins that the console calls. The provider's endpoints need not be on the origin of its issuer.
fn connect_sources(gateway: &Gateway) -> String {
    let mut urls = vec![&gateway.settings().oidc.issuer];
    let documents = gateway.authenticator().provider().and_then(|provider| provider.documents());
    if let Some(documents) = &documents {
        urls.extend([&documents.metadata.token_endpoint, &documents.metadata.revocation_endpoint]);
    }
    let mut sources = BTreeSet::from(["'self'".to_owned()]);
    sources.extend(urls.into_iter().flatten().filter_map(|url| secure_origin(url)));
    Vec::from_iter(sources).join(" ")
}

/// Returns the origins in [`PICTURE_ORIGINS_COOKIE`]. Any other text is left out, or it could change the whole policy.
fn viewer_picture_origins(request_headers: &HeaderMap) -> Vec<&str> {
    let lines = request_headers.get_all(header::COOKIE).iter();
    // Another cookie of the same host need not be ASCII, so the line is split before it is decoded.
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies
        .filter_map(|cookie| std::str::from_utf8(cookie).ok()?.trim().strip_prefix(PICTURE_ORIGINS_COOKIE))
        .flat_map(|origins| origins.split('|'))
        .take(MAX_VIEWER_ORIGINS)
        .filter(|origin| validate_origin("cookie", origin).is_ok())
        .collect()
}

fn content_security_policy(gateway: &Gateway, request_headers: &HeaderMap) -> HeaderValue {
    let mut image_sources = vec!["'self'", "data:"];
    image_sources.extend(gateway.settings().console_image_origins.iter().map(String::as_str));
    image_sources.extend(viewer_picture_origins(request_headers));
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self'; font-src 'self'; connect-src {}; img-src {}; \
         manifest-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        connect_sources(gateway),
        image_sources.join(" ")
    );
    HeaderValue::try_from(policy).expect("the origins were validated")
}

/// One file with the headers of its responses.
struct StaticFile {
    contents: &'static [u8],
    /// The contents in gzip format, compressed on first use.
    compressed: OnceLock<Bytes>,
    /// The entity tag in quotes. It is sent as a weak one, because it stands for both encodings.
    entity_tag: String,
    headers: HeaderMap,
}

impl StaticFile {
    fn new(path: &str, contents: &'static [u8]) -> StaticFile {
        let entity_tag = format!("\"{}\"", &blake3::hash(contents).to_hex()[..32]);
        let is_hashed = path.starts_with(HASHED_FILES_FOLDER);
        let cache_control = if is_hashed { "public, max-age=31536000, immutable" } else { "no-cache" };

        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type(path)));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(cache_control));
        headers.insert(header::ETAG, format!("W/{entity_tag}").try_into().expect("the tag is ASCII"));
        headers.insert(header::VARY, header::ACCEPT_ENCODING.into());
        for (name, value) in PROTECTIVE_HEADERS {
            headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        if path == ROW_SCRIPT {
            headers.insert("cross-origin-resource-policy", HeaderValue::from_static("cross-origin"));
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
            // Without this, each of a shop's page views would ask the node for the script.
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("public, max-age=3600"));
        }
        StaticFile { contents, compressed: OnceLock::new(), entity_tag, headers }
    }

    fn respond(&self, gateway: &Gateway, request_headers: &HeaderMap) -> Response {
        let mut headers = self.headers.clone();
        headers.insert(header::CONTENT_SECURITY_POLICY, content_security_policy(gateway, request_headers));
        let cached_tags = request_headers.get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
        if cached_tags.is_some_and(|tags| tags.contains(&self.entity_tag)) {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        if !accepts_gzip(request_headers) {
            return (headers, self.contents).into_response();
        }

        let is_first_use = self.compressed.get().is_none();
        let compressed = block_in_place_if(is_first_use, || self.compressed.get_or_init(|| compress(self.contents)));
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        (headers, compressed.clone()).into_response()
    }
}

fn compress(contents: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(contents).and_then(|()| encoder.finish()).expect("writing to a vector cannot fail").into()
}

/// Returns the media type of a file. Anything unknown, such as a licence, is served as text, which no browser runs.
fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        Some("ico") => "image/x-icon",
        Some("woff2") => "font/woff2",
        Some("json") => "application/json",
        Some("webmanifest") => "application/manifest+json",
        _ => "text/plain; charset=utf-8",
    }
}
