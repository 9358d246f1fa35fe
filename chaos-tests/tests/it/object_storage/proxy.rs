//! A proxy in front of an S3 server that fails or holds up chosen requests, so that a test can stop a transfer at an
//! exact point.

use super::http::{self, HttpRequest, HttpResponse};
use crate::support::eventually;
use parking_lot::Mutex;
use std::io::{self, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// What the proxy does with a request.
pub(super) enum ProxyAction {
    Forward,
    /// Responds with this status and error code itself.
    Fail(u16, &'static str),
    /// Closes the connection without a response.
    Disconnect,
    /// Waits until [`HeldRequests::release`] is called, and then forwards the request.
    Hold(HeldRequests),
}

/// Chooses an action by the first line of a request.
type ProxyRule = Box<dyn FnMut(&str) -> ProxyAction + Send>;

#[derive(Clone, Default)]
pub(super) struct HeldRequests {
    has_arrived: Arc<AtomicBool>,
    is_released: Arc<AtomicBool>,
}

impl HeldRequests {
    /// Waits until a request is being held.
    pub(super) fn wait(&self) {
        eventually("the proxy holds a request", || self.has_arrived.load(Ordering::SeqCst));
    }

    pub(super) fn release(&self) {
        self.is_released.store(true, Ordering::SeqCst);
    }

    fn hold(&self) {
        self.has_arrived.store(true, Ordering::SeqCst);
        while !self.is_released.load(Ordering::SeqCst) {
            std::thread::sleep(std::time::Duration::from_millis(20)); // between looks at the flag
        }
    }
}

pub(super) struct FaultProxy {
    endpoint: String,
    rule: Arc<Mutex<ProxyRule>>,
}

impl FaultProxy {
    pub(super) fn start(server_url: &str) -> FaultProxy {
        let server = server_url.strip_prefix("http://").unwrap().to_owned();
        let rule: Arc<Mutex<ProxyRule>> = Arc::new(Mutex::new(Box::new(|_| ProxyAction::Forward)));
        let shared_rule = rule.clone();
        let endpoint = http::serve(move |client| {
            let server = TcpStream::connect(&server)?;
            let result = relay(client, &server, &shared_rule);
            server.shutdown(Shutdown::Both)?;
            result
        });
        FaultProxy { endpoint, rule }
    }

    pub(super) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    pub(super) fn set_rule(&self, rule: impl FnMut(&str) -> ProxyAction + Send + 'static) {
        *self.rule.lock() = Box::new(rule);
    }

    /// Forwards all further requests. Those that are being held stay so.
    pub(super) fn forward_all(&self) {
        self.set_rule(|_| ProxyAction::Forward);
    }

    /// Holds every request whose first line contains all of `fragments`.
    pub(super) fn hold_requests(&self, fragments: &[&str]) -> HeldRequests {
        let fragments: Vec<String> = fragments.iter().map(|fragment| (*fragment).to_owned()).collect();
        let held = HeldRequests::default();
        let shared = held.clone();
        self.set_rule(move |line| {
            let is_match = fragments.iter().all(|fragment| line.contains(fragment));
            if is_match { ProxyAction::Hold(shared.clone()) } else { ProxyAction::Forward }
        });
        held
    }

    /// Refuses every request whose first line contains `fragment`, as a bucket's policy would.
    pub(super) fn deny_requests(&self, fragment: &'static str) {
        self.set_rule(move |line| {
            if line.contains(fragment) { ProxyAction::Fail(403, "AccessDenied") } else { ProxyAction::Forward }
        });
    }
}

fn relay(mut client: BufReader<TcpStream>, mut server: &TcpStream, rule: &Mutex<ProxyRule>) -> io::Result<()> {
    server.set_nodelay(true)?;
    let mut responses = server.try_clone()?;
    let mut response_target = client.get_ref().try_clone()?;
    std::thread::spawn(move || {
        io::copy(&mut responses, &mut response_target).ok();
        response_target.shutdown(Shutdown::Both)
    });
    loop {
        let request = HttpRequest::read(&mut client)?;
        let action = rule.lock()(request.first_line());
        match action {
            ProxyAction::Forward => {}
            ProxyAction::Hold(held) => held.hold(),
            ProxyAction::Disconnect => return Ok(()),
            ProxyAction::Fail(status, code) => {
                HttpResponse::s3_error(status, code).send(&request, client.get_ref())?;
                continue;
            }
        }
        server.write_all(&[request.head.as_bytes(), &request.body].concat())?;
    }
}
