//! The little of HTTP/1.1 that the fake server and the proxy need. S3 clients always send a body's length.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

pub(super) struct HttpRequest {
    /// The request line and the headers, with the empty line that ends them.
    pub(super) head: String,
    pub(super) body: Vec<u8>,
}

impl HttpRequest {
    /// Reads the next request. Fails once the client has closed the connection.
    pub(super) fn read(connection: &mut BufReader<TcpStream>) -> io::Result<HttpRequest> {
        let mut request = HttpRequest { head: String::new(), body: Vec::new() };
        while !request.head.ends_with("\r\n\r\n") {
            if connection.read_line(&mut request.head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        request.body = vec![0; request.header("content-length").map_or(0, |length| length.parse().unwrap())];
        connection.read_exact(&mut request.body)?;
        Ok(request)
    }

    pub(super) fn first_line(&self) -> &str {
        self.head.lines().next().unwrap()
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        headers.find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }
}

pub(super) struct HttpResponse {
    pub(super) status: u16,
    /// Lines that each end with a line break.
    pub(super) headers: String,
    pub(super) body: Vec<u8>,
}

impl HttpResponse {
    pub(super) fn new(status: u16, body: impl Into<Vec<u8>>) -> HttpResponse {
        HttpResponse { status, headers: String::new(), body: body.into() }
    }

    pub(super) fn s3_error(status: u16, code: &str) -> HttpResponse {
        HttpResponse::new(status, format!("<Error><Code>{code}</Code><Message>Refused.</Message></Error>"))
    }

    pub(super) fn send(&self, request: &HttpRequest, mut connection: &TcpStream) -> io::Result<()> {
        let head = format!("HTTP/1.1 {} -\r\ncontent-length: {}\r\n{}\r\n", self.status, self.body.len(), self.headers);
        let body: &[u8] = if request.head.starts_with("HEAD") { &[] } else { &self.body };
        connection.write_all(&[head.as_bytes(), body].concat())
    }
}

/// Serves each connection to a new port on a thread of its own, until the process ends. Returns the port's URL.
pub(super) fn serve(handle: impl Fn(BufReader<TcpStream>) -> io::Result<()> + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            connection.set_nodelay(true).unwrap();
            let handle = handle.clone();
            std::thread::spawn(move || handle(BufReader::new(connection)));
        }
    });
    url
}
