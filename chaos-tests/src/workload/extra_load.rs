//! Extra load in the chaos phase: a growing catalog, and clients that flood a node with requests.

use super::{RETRY_PAUSE, RETRY_TIMEOUT, SEED_BATCH_SIZE, WorkloadRunner, is_acked};
use crate::credentials;
use anyhow::{Result, ensure};
use docent_checker::history::ClientCall;
use docent_runtime::BlockingExecutor;
use socket2::SockRef;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The number of events per new item, which is enough for the next model to include the item.
const EVENTS_PER_NEW_ITEM: u32 = 5;
/// The number of requests that a flooding client pipelines. Their responses exceed any socket buffer.
const PIPELINED_REQUESTS: usize = 500;
/// Flooding clients stand for other machines. At the normal priority, their own half of a hundred TLS handshakes would
/// take the processors from the nodes. Their requests are pipelined, so they need little time to keep the nodes busy.
const FLOODER_NICENESS: u8 = 19;
/// The number of bytes that a slow client reads per second.
const SLOW_READ_BYTES: usize = 1 << 10;
/// The size of a fast client's read buffer.
const FAST_READ_BYTES: usize = 1 << 16;
/// The first bytes of an HTTP/1.1 response with status 200.
const OK_STATUS_LINE: &[u8] = b"HTTP/1.1 200 ";

impl WorkloadRunner<'_> {
    /// Waits for the chaos phase, then writes the events of all new items.
    pub(super) fn add_new_items(&self) -> Result<()> {
        let events: Vec<ClientCall> =
            (0..self.workload.new_items * EVENTS_PER_NEW_ITEM).map(|number| self.new_item_event(number)).collect();
        if events.is_empty() || !self.wait_for_chaos() {
            return Ok(());
        }
        for (number, batch) in events.chunks(SEED_BATCH_SIZE).enumerate() {
            let start = Instant::now();
            while !self.send(number, batch, None).iter().all(is_acked) {
                ensure!(start.elapsed() < RETRY_TIMEOUT, "events of new items were not acked in {RETRY_TIMEOUT:?}");
                std::thread::sleep(RETRY_PAUSE);
            }
        }
        self.is_adding_items.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Builds an event for a new item. New items are numbered after the workload's regular items.
    ///
    /// Each round goes through all items. If an item's events came together, the users' latest likes would be of items
    /// that have no earlier ones, and a model that is evaluated on those would beat popularity only by luck.
    fn new_item_event(&self, number: u32) -> ClientCall {
        let item = number % self.workload.new_items;
        let round = number / self.workload.new_items;
        self.with_prefix(ClientCall::Event {
            event_id: format!("grown-{number}"),
            user: format!("u{}", (item + round * 10) % self.workload.users),
            item: format!("i{}", self.workload.items + item),
            event_type: "like".to_owned(),
        })
    }

    /// Pipelines hundreds of requests for long lists, from the start of the chaos phase until the load stops. If
    /// `is_slow` is set, the responses are read very slowly.
    pub(super) fn flood_with_requests(&self, number: usize, is_slow: bool) -> Result<()> {
        BlockingExecutor::Os.lower_priority(FLOODER_NICENESS)?;
        if !self.wait_for_chaos() {
            return Ok(());
        }
        while !self.read_pacer.is_stopped() {
            let Ok((_, gateway)) = self.gateway_tracker.pick(number) else { continue };
            let key = credentials::for_address(&gateway.addr).key;
            let authorization = key.map(|key| format!("authorization: Bearer {key}\r\n")).unwrap_or_default();
            let request = format!("GET /v1/popular?n=200 HTTP/1.1\r\nhost: localhost\r\n{authorization}\r\n");
            let requests = request.repeat(PIPELINED_REQUESTS);
            // The connection ends if the node dies or evicts this client. The next iteration reconnects.
            let read = if is_slow { Self::read_slowly } else { Self::read_fast };
            let _ended = read(self, &gateway.addr, requests.as_bytes());
            std::thread::sleep(RETRY_PAUSE);
        }
        Ok(())
    }

    fn read_fast(&self, addr: &str, requests: &[u8]) -> std::io::Result<()> {
        let socket = TcpStream::connect(addr)?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        let mut stream = credentials::for_address(addr).wrap(socket, addr)?;
        stream.write_all(requests)?;
        let mut buffer = vec![0; FAST_READ_BYTES];
        // Read until all responses have arrived and the read times out, or the node closes the connection.
        while !self.read_pacer.is_stopped() {
            match stream.read(&mut buffer)? {
                0 => break,
                length => self.record_flood_response(&buffer[..length]),
            }
        }
        Ok(())
    }

    fn read_slowly(&self, addr: &str, requests: &[u8]) -> std::io::Result<()> {
        let socket = TcpStream::connect(addr)?;
        // Without a small buffer the kernel would accept megabytes, and the node would see a flood of requests instead
        // of a slow reader.
        SockRef::from(&socket).set_recv_buffer_size(SLOW_READ_BYTES)?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        let mut stream = credentials::for_address(addr).wrap(socket, addr)?;
        stream.write_all(requests)?;
        let mut buffer = [0; SLOW_READ_BYTES];
        while !self.read_pacer.is_stopped() {
            match stream.read(&mut buffer) {
                Ok(0) => break,
                Ok(length) => {
                    self.record_flood_response(&buffer[..length]);
                    std::thread::sleep(Duration::from_secs(1));
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn record_flood_response(&self, received: &[u8]) {
        if received.starts_with(OK_STATUS_LINE) {
            self.was_flood_served.store(true, Ordering::SeqCst);
        }
    }

    /// Fails if a flood has run without getting a single list, because such a run would pass without testing anything.
    pub(crate) fn check_flood_was_served(&self) -> Result<()> {
        if self.workload.slow_readers > 0 || self.workload.greedy_readers > 0 {
            ensure!(self.was_flood_served.load(Ordering::SeqCst), "no flooding client got a list from /v1/popular");
        }
        Ok(())
    }

    /// Waits for the chaos phase to start. Returns false if the run stops first.
    fn wait_for_chaos(&self) -> bool {
        while !self.read_pacer.has_chaos_started() && !self.read_pacer.is_stopped() {
            std::thread::sleep(RETRY_PAUSE);
        }
        self.read_pacer.has_chaos_started()
    }
}
