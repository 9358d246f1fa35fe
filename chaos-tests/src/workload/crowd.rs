//! Extra load in the chaos phase: a growing catalog, and clients that flood a node with requests.

use super::{Clients, GIVE_UP, RETRY, SEED_BATCH, is_acked};
use anyhow::{Result, ensure};
use docent_trial::history::Call;
use socket2::SockRef;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// The number of events per new item, which is enough for the next model to include the item.
const EVENTS_EACH: u32 = 5;
/// The number of requests that a flooding client pipelines. Their responses exceed any socket buffer.
const QUESTIONS: usize = 500;
/// The number of bytes that a slow client reads per second.
const SIP: usize = 1 << 10;
/// The size of a fast client's read buffer.
const GULP: usize = 1 << 16;

impl Clients<'_> {
    /// Waits for the chaos phase, then writes the events of all new items.
    pub(super) fn grow(&self) -> Result<()> {
        let events: Vec<Call> =
            (0..self.workload.newcomers * EVENTS_EACH).map(|number| self.newcomer(number)).collect();
        if events.is_empty() || !self.is_chaos_awaited() {
            return Ok(());
        }
        for (number, batch) in events.chunks(SEED_BATCH).enumerate() {
            let start = Instant::now();
            while !self.send(number, batch, None).iter().all(is_acked) {
                ensure!(start.elapsed() < GIVE_UP, "the newcomers' events were not acked in {GIVE_UP:?}");
                std::thread::sleep(RETRY); // a client's pause before it tries again
            }
        }
        Ok(())
    }

    /// Builds an event for a new item. New items are numbered after the workload's regular items.
    fn newcomer(&self, number: u32) -> Call {
        let (item, round) = (number / EVENTS_EACH, number % EVENTS_EACH);
        self.named(Call::Event {
            event_id: format!("grown-{number}"),
            user: format!("u{}", (item + round * 10) % self.workload.users),
            item: format!("i{}", self.workload.items + item),
            event_type: "like".to_owned(),
        })
    }

    /// Pipelines hundreds of requests for long lists, from the start of the chaos phase until the load stops. If
    /// `is_slow` is set, the responses are read very slowly.
    pub(super) fn swamp(&self, number: usize, is_slow: bool) -> Result<()> {
        if !self.is_chaos_awaited() {
            return Ok(());
        }
        let question = "GET /v1/popular?n=200 HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(QUESTIONS);
        while !self.reads.is_over() {
            let Ok((_, gateway)) = self.gates.pick(number) else { continue };
            // The connection ends if the node dies or evicts this client. The next iteration reconnects.
            let read = if is_slow { Self::sip } else { Self::gulp };
            let _ended = read(self, &gateway.addr, question.as_bytes());
            std::thread::sleep(RETRY); // a client's pause before it tries again
        }
        Ok(())
    }

    fn gulp(&self, addr: &str, question: &[u8]) -> std::io::Result<()> {
        let mut stream = TcpStream::connect(addr)?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.write_all(question)?;
        let mut gulp = vec![0; GULP];
        // Read until all responses have arrived and the read times out, or the node closes the connection.
        while !self.reads.is_over() && stream.read(&mut gulp)? > 0 {}
        Ok(())
    }

    fn sip(&self, addr: &str, question: &[u8]) -> std::io::Result<()> {
        let mut stream = TcpStream::connect(addr)?;
        // Without a small buffer the kernel would accept megabytes, and the node would see a flood of requests instead
        // of a slow reader.
        SockRef::from(&stream).set_recv_buffer_size(SIP)?;
        stream.set_read_timeout(Some(Duration::from_secs(1)))?;
        stream.write_all(question)?;
        let mut sip = [0; SIP];
        while !self.reads.is_over() {
            match stream.read(&mut sip) {
                Ok(0) => break,
                Ok(_) => std::thread::sleep(Duration::from_secs(1)), // this is what it is for
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Waits for the chaos phase to start. Returns false if the run stops first.
    fn is_chaos_awaited(&self) -> bool {
        while !self.reads.is_chaos() && !self.reads.is_over() {
            std::thread::sleep(RETRY); // the phases are another thread's
        }
        self.reads.is_chaos()
    }
}
