//! A closed-loop HTTP/1.1 load on one thread: each client sends its next request as soon as it has a response.
//!
//! The load shares the machine with the cluster, so it must be cheap. A thread for each of a thousand clients would take
//! much of the processor time whose use is being measured.

use anyhow::{Context, Result, ensure};
use futures::TryStreamExt;
use futures::stream::FuturesUnordered;
use std::cell::RefCell;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// How long the last responses may take after the end of the load.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// A load of `POST` requests with JSON bodies.
pub(super) struct ClosedLoopLoad<'a> {
    pub(super) addr: &'a str,
    pub(super) path: &'a str,
    pub(super) client_count: usize,
    /// Returns the body of the request with this number.
    pub(super) build_body: &'a dyn Fn(usize) -> String,
    /// Judges the body of a response with the status 200.
    pub(super) is_good: fn(&str) -> bool,
}

/// The responses to a load.
#[derive(Default)]
pub(super) struct ClosedLoopResult {
    /// The latency of each good response.
    pub(super) latencies_ms: Vec<f64>,
    /// The rate until the last request was sent. The time after it has fewer clients, and does not count.
    pub(super) good_per_second: f64,
    pub(super) bad_count: usize,
    pub(super) first_bad_response: Option<String>,
}

/// The state that the clients share.
struct LoadProgress {
    numbers: Range<usize>,
    started_at: Instant,
    duration: Duration,
    result: ClosedLoopResult,
}

impl LoadProgress {
    fn next_number(&mut self) -> Option<usize> {
        let elapsed = self.started_at.elapsed();
        if self.numbers.is_empty() {
            return None;
        }
        self.result.good_per_second = self.result.latencies_ms.len() as f64 / elapsed.as_secs_f64();
        if elapsed >= self.duration {
            self.numbers = Range::default();
        }
        self.numbers.next()
    }
}

impl ClosedLoopLoad<'_> {
    /// Sends a request for each of `numbers`, or as many as fit into `duration`. Fails if a connection breaks.
    pub(super) fn run(&self, numbers: Range<usize>, duration: Duration) -> Result<ClosedLoopResult> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut sockets = Vec::new();
            for _ in 0..self.client_count {
                let socket = TcpStream::connect(self.addr).await;
                sockets.push(socket.with_context(|| format!("cannot open {} connections", self.client_count))?);
            }
            let result = ClosedLoopResult::default();
            let progress = RefCell::new(LoadProgress { numbers, started_at: Instant::now(), duration, result });
            let clients: FuturesUnordered<_> =
                sockets.into_iter().map(|socket| self.run_client(socket, &progress)).collect();
            // All clients are one task, whose budget for cooperative scheduling would cause needless polls.
            let all_clients = tokio::task::unconstrained(clients.try_collect::<()>());
            tokio::time::timeout(duration + DRAIN_TIMEOUT, all_clients)
                .await
                .context("a request got no response")??;
            Ok(progress.into_inner().result)
        })
    }

    async fn run_client(&self, socket: TcpStream, progress: &RefCell<LoadProgress>) -> Result<()> {
        let mut socket = BufReader::new(socket);
        let mut head =
            format!("POST {} HTTP/1.1\r\nhost: {}\r\ncontent-type: application/json\r\n", self.path, self.addr);
        if let Some(name) = docent_chaos::credentials::for_address(self.addr).collection {
            head += &format!("docent-collection: {name}\r\n");
        }
        loop {
            let Some(number) = progress.borrow_mut().next_number() else { return Ok(()) };
            let body = (self.build_body)(number);
            let request = format!("{head}content-length: {}\r\n\r\n{body}", body.len());
            let sent_at = Instant::now();
            socket.write_all(request.as_bytes()).await?;
            let (is_ok, response) = read_response(&mut socket).await?;

            let result = &mut progress.borrow_mut().result;
            if is_ok && (self.is_good)(&response) {
                result.latencies_ms.push(sent_at.elapsed().as_secs_f64() * 1e3);
            } else {
                result.bad_count += 1;
                result.first_bad_response.get_or_insert(response);
            }
        }
    }
}

/// Returns whether the status is 200, and the body.
async fn read_response(socket: &mut BufReader<TcpStream>) -> Result<(bool, String)> {
    let mut line = String::new();
    socket.read_line(&mut line).await?;
    let is_ok = line.starts_with("HTTP/1.1 200");
    let mut length = None;
    while line != "\r\n" {
        line.clear();
        ensure!(socket.read_line(&mut line).await? > 0, "the server closed a connection");
        if let Some((name, value)) = line.split_once(':')
            && name.eq_ignore_ascii_case("content-length")
        {
            length = Some(value.trim().parse()?);
        }
    }
    let mut body = vec![0; length.context("a response has no Content-Length")?];
    socket.read_exact(&mut body).await?;
    Ok((is_ok, String::from_utf8(body)?))
}
