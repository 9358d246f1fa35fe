//! A minimal HTTP/1.1 client that opens one connection per request and exchanges JSON bodies.

use crate::net::SimNet;
use docent_runtime::net::NetworkProvider;
use docent_types::collection::{COLLECTION_HEADER, DEFAULT_COLLECTION_NAME};
use serde_json::Value;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// An HTTP response with a JSON body.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The parsed body, or null if it is not valid JSON.
    pub body: Value,
}

/// The reason a request got no response.
#[derive(Clone, Debug)]
pub struct HttpFailure {
    /// One of `refused`, `reset` and `timeout`.
    pub kind: &'static str,
    /// True if the request was definitely not sent, so it cannot have taken effect.
    pub is_unsent: bool,
}

/// A client's access to the network, with the API key that it presents.
#[derive(Clone)]
pub struct HttpClient {
    pub net: SimNet,
    pub key: String,
    /// The collection that requests name, unless it is the default one.
    pub collection: &'static str,
}

/// Sends a request to `addr` and waits for the response. The timeout includes connecting.
///
/// # Errors
/// Fails if the connection is refused or reset, or if the timeout expires.
pub async fn send_request(
    client: &HttpClient,
    addr: &str,
    method: &str,
    path: &str,
    body: Option<&Value>,
    timeout: Duration,
) -> Result<HttpResponse, HttpFailure> {
    let deadline = tokio::time::Instant::now() + timeout;
    let mut stream = match tokio::time::timeout_at(deadline, client.net.connect(addr)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(_)) => return Err(HttpFailure { kind: "refused", is_unsent: true }),
        Err(_) => return Err(HttpFailure { kind: "timeout", is_unsent: true }),
    };
    let body = body.map_or_else(String::new, Value::to_string);
    let collection_header = match client.collection {
        DEFAULT_COLLECTION_NAME => String::new(),
        name => format!("{COLLECTION_HEADER}: {name}\r\n"),
    };
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: {addr}\r\nauthorization: Bearer {}\r\n{collection_header}connection: close\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        client.key,
        body.len()
    );
    let exchange = async {
        stream.write_all(request.as_bytes()).await?;
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes).await?;
        Ok::<_, std::io::Error>(bytes)
    };
    match tokio::time::timeout_at(deadline, exchange).await {
        Ok(Ok(bytes)) => parse_response(&bytes).ok_or(HttpFailure { kind: "reset", is_unsent: false }),
        Ok(Err(_)) => Err(HttpFailure { kind: "reset", is_unsent: false }),
        Err(_) => Err(HttpFailure { kind: "timeout", is_unsent: false }),
    }
}

/// Parses an HTTP response. Returns `None` if it is incomplete or malformed.
fn parse_response(bytes: &[u8]) -> Option<HttpResponse> {
    let head_end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&bytes[..head_end]).ok()?;
    let raw_body = &bytes[head_end + 4..];
    let status_line = head.lines().next()?;
    let status = status_line.split(' ').nth(1)?.parse().ok()?;

    let content_length = header_value(head, "content-length").and_then(|length| length.parse::<usize>().ok());
    let is_chunked =
        header_value(head, "transfer-encoding").is_some_and(|coding| coding.eq_ignore_ascii_case("chunked"));
    let body = match content_length {
        Some(length) => raw_body.get(..length)?.to_vec(),
        None if is_chunked => decode_chunked(raw_body)?,
        None => raw_body.to_vec(),
    };
    Some(HttpResponse { status, body: serde_json::from_slice(&body).unwrap_or(Value::Null) })
}

fn header_value<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    Some(value.trim())
}

/// Decodes a body in chunked transfer encoding. Returns `None` if it is incomplete or malformed.
fn decode_chunked(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let line_end = bytes.windows(2).position(|window| window == b"\r\n")?;
        let size_line = std::str::from_utf8(&bytes[..line_end]).ok()?;
        let size = usize::from_str_radix(size_line.trim(), 16).ok()?;
        bytes = &bytes[line_end + 2..];
        if size == 0 {
            return Some(body);
        }
        body.extend_from_slice(bytes.get(..size)?);
        bytes = bytes.get(size + 2..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_response_is_rejected() {
        let complete = b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n{\"a\": 1}";
        let response = parse_response(complete).unwrap();
        assert_eq!((response.status, response.body["a"].as_u64()), (200, Some(1)));
        assert!(parse_response(&complete[..complete.len() - 1]).is_none());
        let chunks = b"HTTP/1.1 503 No\r\ntransfer-encoding: chunked\r\n\r\n2\r\n[1\r\n1\r\n]\r\n0\r\n\r\n";
        assert_eq!(parse_response(chunks).unwrap().body[0], 1);
        assert!(parse_response(&chunks[..chunks.len() - 9]).is_none());
    }
}
