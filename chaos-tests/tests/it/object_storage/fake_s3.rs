//! An S3 server with one bucket in memory, for machines without a real one. It does not check signatures.
//!
//! Its listings have tiny pages and are in reverse order, so that a client that relies on either fails. Like a
//! bucket with Object Lock, it requires checksums.

use super::ACCESS_KEY;
use super::http::{self, HttpRequest, HttpResponse};
use docent_runtime::{Clock, SystemClock};
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const MAX_PAGE_ENTRIES: usize = 3;
/// S3 refuses an upload in which a part other than the last is smaller.
const MIN_PART_BYTES: usize = 5 << 20;

const CHECKSUM_HEADER: &str = "x-amz-checksum-sha256";

/// How the server treats the checksums of uploads.
#[derive(Clone, Copy, Default)]
pub(super) enum ChecksumRule {
    /// Objects and parts need one, and the end of a multipart upload must repeat those of its parts.
    #[default]
    Required,
    /// A request with a header that starts like this fails with this status.
    Refused { header: &'static str, status: u16 },
}

/// Starts a server and returns its URL.
pub(super) fn start(checksum_rule: ChecksumRule) -> String {
    let state = Arc::new(Mutex::new(FakeS3 { checksum_rule, ..FakeS3::default() }));
    http::serve(move |mut connection| {
        loop {
            let request = HttpRequest::read(&mut connection)?;
            let response = state.lock().respond(&request);
            response.send(&request, connection.get_ref())?;
        }
    })
}

struct FakeObject {
    content: Vec<u8>,
    version: u64,
    modified: Timestamp,
}

struct FakeUpload {
    key: String,
    parts: BTreeMap<u32, Vec<u8>>,
    checksums: Vec<String>,
}

#[derive(Default)]
struct FakeS3 {
    checksum_rule: ChecksumRule,
    bucket: Option<String>,
    objects: BTreeMap<String, FakeObject>,
    uploads: BTreeMap<String, FakeUpload>,
    /// The source of versions and of the ids of uploads.
    request_count: u64,
}

impl FakeS3 {
    fn respond(&mut self, request: &HttpRequest) -> HttpResponse {
        self.request_count += 1;
        let [method, target, _] = request.first_line().split(' ').collect::<Vec<_>>()[..] else { panic!("not HTTP") };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query: BTreeMap<String, String> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        let path = percent_encoding::percent_decode_str(&path[1..]).decode_utf8().unwrap();
        let (bucket, key) = path.split_once('/').unwrap_or((&path, ""));

        if !request.header("authorization").is_some_and(|text| text.contains(&format!("Credential={ACCESS_KEY}/"))) {
            return HttpResponse::s3_error(403, "InvalidAccessKeyId");
        }
        if method == "PUT" && key.is_empty() {
            self.bucket = Some(bucket.to_owned());
            return HttpResponse::new(200, "");
        }
        if self.bucket.as_deref() != Some(bucket) {
            return HttpResponse::s3_error(404, "NoSuchBucket");
        }
        if let Some(refusal) = self.check_checksum(method, &query, request) {
            return refusal;
        }
        if let Some(id) = query.get("uploadId") {
            return self.continue_upload(method, id, &query, request);
        }
        match method {
            "GET" if query.contains_key("uploads") => self.list_uploads(&query["prefix"]),
            "GET" if key.is_empty() => self.list(&query),
            "GET" | "HEAD" => self.get(key, request.header("range")),
            "PUT" if request.header("if-none-match").is_some() && self.objects.contains_key(key) => {
                HttpResponse::s3_error(412, "PreconditionFailed")
            }
            "PUT" => self.put(key, request.body.clone()),
            "POST" => self.start_upload(key),
            "DELETE" => {
                self.objects.remove(key);
                HttpResponse::new(204, "")
            }
            _ => HttpResponse::s3_error(501, "NotImplemented"),
        }
    }

    fn check_checksum(
        &self,
        method: &str,
        query: &BTreeMap<String, String>,
        request: &HttpRequest,
    ) -> Option<HttpResponse> {
        if let ChecksumRule::Refused { header, status } = self.checksum_rule {
            let has_header = request.head.lines().any(|line| line.starts_with(header));
            let error = format!("<Error><Code>Unsupported</Code><Message>Unknown header {header}</Message></Error>");
            return has_header.then(|| HttpResponse::new(status, error));
        }
        let required_header = match method {
            "PUT" => CHECKSUM_HEADER,
            "POST" if query.contains_key("uploads") => "x-amz-checksum-algorithm",
            _ => return None,
        };
        request.header(required_header).is_none().then(|| HttpResponse::s3_error(400, "InvalidRequest"))
    }

    fn success_with_e_tag(&self) -> HttpResponse {
        HttpResponse { headers: format!("etag: \"{}\"\r\n", self.request_count), ..HttpResponse::new(200, "") }
    }

    fn put(&mut self, key: &str, content: Vec<u8>) -> HttpResponse {
        let modified = Timestamp::from_millisecond(SystemClock::default().now_ms()).unwrap();
        self.objects.insert(key.to_owned(), FakeObject { content, version: self.request_count, modified });
        self.success_with_e_tag()
    }

    fn get(&self, key: &str, range: Option<&str>) -> HttpResponse {
        let Some(FakeObject { content, version, modified }) = self.objects.get(key) else {
            return HttpResponse::s3_error(404, "NoSuchKey");
        };
        let headers = format!("etag: \"{version}\"\r\nlast-modified: {}\r\n", modified.strftime("%a, %d %b %Y %T GMT"));
        let Some((first, last)) = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) else {
            return HttpResponse { status: 200, headers, body: content.clone() };
        };
        let first: usize = first.parse().unwrap();
        if first >= content.len() {
            return HttpResponse::s3_error(416, "InvalidRange");
        }
        let last = last.parse::<usize>().unwrap().min(content.len() - 1);
        let headers = format!("{headers}content-range: bytes {first}-{last}/{}\r\n", content.len());
        HttpResponse { status: 206, headers, body: content[first..=last].to_vec() }
    }

    fn list(&self, query: &BTreeMap<String, String>) -> HttpResponse {
        let prefix = query.get("prefix").map_or("", String::as_str);
        let mut names = BTreeSet::new();
        for key in self.objects.keys().filter(|key| key.starts_with(prefix)) {
            let slash = key[prefix.len()..].find('/').filter(|_| query.contains_key("delimiter"));
            names.insert(slash.map_or(key.as_str(), |slash| &key[..=prefix.len() + slash]));
        }
        names.retain(|name| query.get("continuation-token").is_none_or(|token| *name > token.as_str()));
        let page: Vec<&str> = names.iter().copied().take(MAX_PAGE_ENTRIES).collect();

        let mut xml = String::new();
        for key in page.iter().rev().filter(|name| !name.ends_with('/')) {
            let FakeObject { content, modified, .. } = &self.objects[*key];
            let size = content.len();
            xml += &format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{modified}</LastModified></Contents>"
            );
        }
        for folder in page.iter().rev().filter(|name| name.ends_with('/')) {
            xml += &format!("<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>");
        }
        if names.len() > page.len() {
            xml += &format!("<NextContinuationToken>{}</NextContinuationToken>", page[page.len() - 1]);
        }
        HttpResponse::new(200, format!("<ListBucketResult>{xml}</ListBucketResult>"))
    }

    fn start_upload(&mut self, key: &str) -> HttpResponse {
        let id = self.request_count.to_string();
        self.uploads
            .insert(id.clone(), FakeUpload { key: key.to_owned(), parts: BTreeMap::new(), checksums: Vec::new() });
        HttpResponse::new(200, format!("<Result><UploadId>{id}</UploadId></Result>"))
    }

    fn continue_upload(
        &mut self,
        method: &str,
        id: &str,
        query: &BTreeMap<String, String>,
        request: &HttpRequest,
    ) -> HttpResponse {
        let Some(mut upload) = self.uploads.remove(id) else { return HttpResponse::s3_error(404, "NoSuchUpload") };
        match method {
            "PUT" => {
                upload.parts.insert(query["partNumber"].parse().unwrap(), request.body.clone());
                let mut response = self.success_with_e_tag();
                if let Some(checksum) = request.header(CHECKSUM_HEADER) {
                    upload.checksums.push(checksum.to_owned());
                    response.headers += &format!("{CHECKSUM_HEADER}: {checksum}\r\n");
                }
                self.uploads.insert(id.to_owned(), upload);
                response
            }
            "POST" if upload.checksums.iter().any(|sum| !String::from_utf8_lossy(&request.body).contains(sum)) => {
                HttpResponse::s3_error(400, "InvalidRequest")
            }
            "POST" if upload.parts.values().rev().skip(1).any(|part| part.len() < MIN_PART_BYTES) => {
                HttpResponse::s3_error(400, "EntityTooSmall")
            }
            "POST" => {
                self.put(&upload.key, upload.parts.into_values().collect::<Vec<_>>().concat());
                HttpResponse::new(200, format!("<Result><ETag>\"{}\"</ETag></Result>", self.request_count))
            }
            _ => HttpResponse::new(204, ""),
        }
    }

    fn list_uploads(&self, prefix: &str) -> HttpResponse {
        let uploads = self.uploads.iter().filter(|(_, upload)| upload.key.starts_with(prefix));
        HttpResponse::new(200, uploads.map(|(id, _)| format!("<UploadId>{id}</UploadId>")).collect::<String>())
    }
}
