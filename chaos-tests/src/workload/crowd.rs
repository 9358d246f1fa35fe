//! Extra load in the chaos phase: a growing catalogue, and clients that barely read their responses.

use super::{Clients, GIVE_UP, RETRY, SEED_BATCH, is_acked};
use anyhow::{Result, ensure};
use docent_trial::history::Call;
use socket2::SockRef;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// Events of each newcomer: enough for a place in the next model.
const EVENTS_EACH: u32 = 5;
/// Questions that a slow reader asks at once: their answers are more than any socket buffer holds.
const QUESTIONS: usize = 500;
/// Bytes that it takes a second.
const SIP: usize = 1 << 10;
/// Bytes that somebody in a hurry takes at once.
const GULP: usize = 1 << 16;

impl Clients<'_> {
    /// Gives every newcomer its events, once the chaos phase has begun.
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

    /// Events of items that nobody has seen before, behind those of the workload.
    fn newcomer(&self, number: u32) -> Call {
        let (item, round) = (number / EVENTS_EACH, number % EVENTS_EACH);
        self.named(Call::Event {
            event_id: format!("grown-{number}"),
            user: format!("u{}", (item + round * 10) % self.workload.users),
            item: format!("i{}", self.workload.items + item),
            event_type: "like".to_owned(),
        })
    }

    /// One client that asks for hundreds of long lists at once, from the beginning of the chaos phase to its end, and hardly reads them where it
    /// `is_slow`.
    pub(super) fn swamp(&self, number: usize, is_slow: bool) -> Result<()> {
        if !self.is_chaos_awaited() {
            return Ok(());
        }
        let question = "GET /v1/popular?n=200 HTTP/1.1\r\nhost: localhost\r\n\r\n".repeat(QUESTIONS);
        while !self.reads.is_over() {
            let Ok((_, gateway)) = self.gates.pick(number) else { continue };
            // A node that dies or cuts it off ends the connection: then there is another.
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
        // Until nothing comes any more: all is answered, or the node is gone.
        while !self.reads.is_over() && stream.read(&mut gulp)? > 0 {}
        Ok(())
    }

    fn sip(&self, addr: &str, question: &[u8]) -> std::io::Result<()> {
        let mut stream = TcpStream::connect(addr)?;
        // Else the kernel takes megabytes for it, and what slows the others is a flood of questions.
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

    /// Waits for the chaos phase; `false` where the run ends before it.
    fn is_chaos_awaited(&self) -> bool {
        while !self.reads.is_chaos() && !self.reads.is_over() {
            std::thread::sleep(RETRY); // the phases are another thread's
        }
        self.reads.is_chaos()
    }
}
