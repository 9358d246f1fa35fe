//! Delays and merges the replication messages of a busy group that no proposal is waiting for.
//!
//! For each entry, openraft sends every follower the entry and then the new commit index. A proposal waits only for a
//! majority to get the entry. The commit indexes, and the entries for [standbys](crate::standby), are *flushed* once in
//! each window of time instead, so that a follower syncs and applies many entries at once.
//!
//! To Raft this is a slow network. No response is made up, and openraft dates a lease from the time at which it built a
//! request, which is before the merged message is sent.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::log_store::estimated_entry_bytes;
use crate::type_config::{EntryPayload, LogId};
use crate::wire::AppendRequest;

/// Messages wait only after a window that ends with this many recent entries. With fewer, there is little to merge.
const MIN_BUSY_ENTRIES: usize = 4;
/// The most recent entries that outlast a window, so that a group is quiet again ten windows after any burst.
const MAX_RECENT_ENTRIES: usize = 12;
/// This many entries are flushed early, so that a standby still counts as caught up for a leadership transfer.
const MAX_UNFLUSHED_ENTRIES: usize = 48;
/// Entries of this total size are flushed early. They cost much more than their message does.
const MAX_UNFLUSHED_BYTES: u64 = 64 << 10;
/// A standby gets its entries once the others have committed nothing for the window divided by this number.
const STALL_DIVISOR: u32 = 4;

/// The pacing that the links of one group share.
#[derive(Clone)]
pub(crate) struct AppendPacing {
    /// The start of the first window. It is the same for all groups of a process, so that their flushes share wake-ups,
    /// network writes and syncs.
    pub(crate) origin: Instant,
    /// The length of a window, which is not zero.
    pub(crate) window: Duration,
    /// The replica ids of the current standbys.
    pub(crate) standbys: watch::Receiver<Vec<u64>>,
}

impl AppendPacing {
    /// Turns openraft's requests for the replica `target` into the messages to send. The caller must report each
    /// message's response to openraft before it asks for the next message.
    pub(crate) fn pace(
        &self,
        target: u64,
        requests: BoxStream<'static, AppendRequest>,
    ) -> BoxStream<'static, AppendRequest> {
        let pacer = AppendPacer {
            pacing: self.clone(),
            target,
            requests,
            has_ended: false,
            window_end: self.window_end(Instant::now()),
            recent_entry_count: 0,
            is_busy: false,
            unflushed: UnflushedEntries::default(),
        };
        let messages = futures::stream::unfold(pacer, |mut pacer| async move {
            let message = pacer.next_message().await?;
            Some((message, pacer))
        });
        messages.boxed()
    }

    fn window_end(&self, now: Instant) -> Instant {
        let elapsed_ns = now.saturating_duration_since(self.origin).as_nanos() % self.window.as_nanos();
        now + (self.window - Duration::from_nanos(elapsed_ns as u64))
    }
}

/// The entries since the last flush, whether they are waiting or were sent without a commit index.
#[derive(Default)]
struct UnflushedEntries {
    count: usize,
    bytes: u64,
    /// True if one of them is a membership or a new leader's first entry.
    has_raft_entry: bool,
}

/// Paces one stream of requests to one follower.
struct AppendPacer {
    pacing: AppendPacing,
    target: u64,
    requests: BoxStream<'static, AppendRequest>,
    has_ended: bool,
    window_end: Instant,
    /// A leaky bucket that loses one entry in each window. A group thus stays busy while it averages more than that,
    /// although entries arrive at random and some windows have none.
    recent_entry_count: usize,
    is_busy: bool,
    unflushed: UnflushedEntries,
}

impl AppendPacer {
    /// Merges requests into a message until that has to be sent.
    async fn next_message(&mut self) -> Option<AppendRequest> {
        if self.has_ended {
            return None;
        }
        let mut message = self.requests.next().await?;
        self.count_entries(&message);
        let stall_timeout = self.pacing.window / STALL_DIVISOR;
        let mut stalled_at = Instant::now() + stall_timeout;

        loop {
            let now = Instant::now();
            let is_new_window = self.advance_window(now);
            if is_new_window || self.should_flush_early() {
                self.unflushed = UnflushedEntries::default();
                return Some(message);
            }

            let is_uncommitted = has_uncommitted_entry(&message);
            let is_standby = self.pacing.standbys.borrow_and_update().contains(&self.target);
            let has_entries = !message.entries.is_empty();
            let is_stalled = is_uncommitted && now >= stalled_at;
            if has_entries && (!is_standby || is_stalled) {
                if is_uncommitted {
                    // The commit of these entries brings a newer index. An older one in place of `None` would make the
                    // follower believe that it is up to date.
                    message.leader_commit = None;
                }
                return Some(message);
            }

            let wake_at = if is_uncommitted { stalled_at.min(self.window_end) } else { self.window_end };
            let next = tokio::select! {
                biased;
                next = self.requests.next() => next,
                Ok(()) = self.pacing.standbys.changed(), if has_entries => continue,
                () = sleep_until(wake_at) => continue, // Bounds the delay of the message.
            };
            match next {
                Some(next) if next.vote == message.vote && next.prev_log_id == last_log_id(&message) => {
                    if !is_uncommitted || next.leader_commit > message.leader_commit {
                        stalled_at = Instant::now() + stall_timeout;
                    }
                    self.count_entries(&next);
                    message.entries.extend(next.entries);
                    message.leader_commit = next.leader_commit;
                }
                // openraft starts a new stream after the last acknowledged entry.
                _ => self.has_ended = true,
            }
        }
    }

    fn count_entries(&mut self, request: &AppendRequest) {
        self.recent_entry_count += request.entries.len();
        self.unflushed.count += request.entries.len();
        for entry in &request.entries {
            self.unflushed.bytes += estimated_entry_bytes(entry);
            self.unflushed.has_raft_entry |= !matches!(entry.payload, EntryPayload::Normal(_));
        }
    }

    /// Starts a new window and returns true if the current one has ended.
    fn advance_window(&mut self, now: Instant) -> bool {
        if now < self.window_end {
            return false;
        }
        let skipped_window_count = ((now - self.window_end).as_nanos() / self.pacing.window.as_nanos()) as usize;
        let entry_count = self.recent_entry_count.min(MAX_RECENT_ENTRIES).saturating_sub(skipped_window_count);
        self.is_busy = entry_count >= MIN_BUSY_ENTRIES;
        self.recent_entry_count = entry_count.saturating_sub(1);
        self.window_end = self.pacing.window_end(now);
        true
    }

    fn should_flush_early(&self) -> bool {
        !self.is_busy
            || self.has_ended
            || self.unflushed.has_raft_entry
            || self.unflushed.count >= MAX_UNFLUSHED_ENTRIES
            || self.unflushed.bytes >= MAX_UNFLUSHED_BYTES
    }
}

fn last_log_id(request: &AppendRequest) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

fn has_uncommitted_entry(request: &AppendRequest) -> bool {
    request.entries.last().is_some_and(|entry| Some(entry.log_id) > request.leader_commit)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use futures::FutureExt;
    use futures::channel::mpsc;
    use tokio::time::advance;

    use super::*;
    use crate::type_config::{Entry, LeaderId, OpaquePayload, Vote};

    const WINDOW: Duration = Duration::from_millis(100);
    const TARGET: u64 = 2;

    fn log_id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 1, node_id: 1 }, index)
    }

    fn request(indexes: Range<u64>, commit_index: u64) -> AppendRequest {
        let payload = EntryPayload::Normal(OpaquePayload::default());
        AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(indexes.start - 1)),
            entries: indexes.map(|index| Entry { log_id: log_id(index), payload: payload.clone() }).collect(),
            leader_commit: Some(log_id(commit_index)),
        }
    }

    /// The indexes of a message's entries, and its commit index.
    type SentMessage = (Range<u64>, Option<u64>);

    struct PacedLink {
        requests: mpsc::Sender<AppendRequest>,
        messages: BoxStream<'static, AppendRequest>,
        standbys: watch::Sender<Vec<u64>>,
    }

    impl PacedLink {
        /// Returns a link at the start of a busy window, with entries up to index 9 sent and committed.
        async fn busy(standbys: Vec<u64>) -> PacedLink {
            let standbys = watch::Sender::new(standbys);
            let pacing = AppendPacing { origin: Instant::now(), window: WINDOW, standbys: standbys.subscribe() };
            let (requests, receiver) = mpsc::channel(8);
            let mut link = PacedLink { requests, messages: pacing.pace(TARGET, receiver.boxed()), standbys };
            assert_eq!(link.offer(request(1..10, 0)), Some((1..10, Some(0))));
            advance(WINDOW).await;
            assert_eq!(link.offer(request(10..10, 9)), Some((10..10, Some(9))));
            link
        }

        fn offer(&mut self, request: AppendRequest) -> Option<SentMessage> {
            self.requests.try_send(request).unwrap();
            self.sent()
        }

        fn sent(&mut self) -> Option<SentMessage> {
            let message = self.messages.next().now_or_never()??;
            let start = message.prev_log_id.unwrap().index + 1;
            Some((start..start + message.entries.len() as u64, message.leader_commit.map(|id| id.index)))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_majority_gets_each_entry_at_once_and_the_commit_index_once_in_a_window() {
        let mut link = PacedLink::busy(Vec::new()).await;
        for index in 10..20 {
            assert_eq!(link.offer(request(index..index + 1, index - 1)), Some((index..index + 1, None)));
            assert_eq!(link.offer(request(index + 1..index + 1, index)), None);
        }
        advance(WINDOW).await;
        assert_eq!(link.sent(), Some((20..20, Some(19))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_standby_gets_one_message_in_a_window_until_the_group_is_quiet() {
        let mut link = PacedLink::busy(vec![TARGET]).await;
        for index in 10..20 {
            assert_eq!(link.offer(request(index..index + 1, index - 1)), None);
            advance(WINDOW / 10).await;
        }
        assert_eq!(link.sent(), Some((10..20, Some(18))));

        advance(10 * WINDOW).await;
        assert_eq!(link.offer(request(20..21, 19)), Some((20..21, Some(19))));
        assert_eq!(link.offer(request(21..21, 20)), Some((21..21, Some(20))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_stays_busy_with_two_entries_in_a_window() {
        let mut link = PacedLink::busy(vec![TARGET]).await;
        for index in (10..50).step_by(2) {
            assert_eq!(link.offer(request(index..index + 1, index)), None);
            assert_eq!(link.offer(request(index + 1..index + 2, index + 1)), None);
            advance(WINDOW).await;
            assert_eq!(link.sent(), Some((index..index + 2, Some(index + 1))));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_standby_gets_its_entries_when_a_commit_needs_it() {
        let mut link = PacedLink::busy(vec![TARGET]).await;
        assert_eq!(link.offer(request(10..11, 9)), None);
        advance(WINDOW / 5).await;
        assert_eq!(link.offer(request(11..12, 9)), None);
        advance(WINDOW / 5).await;
        assert_eq!(link.sent(), Some((10..12, None)));

        assert_eq!(link.offer(request(12..13, 11)), None);
        link.standbys.send_replace(Vec::new());
        assert_eq!(link.sent(), Some((12..13, None)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_backlog_and_the_entries_of_raft_itself_never_wait() {
        let mut link = PacedLink::busy(vec![TARGET]).await;
        assert_eq!(link.offer(request(10..60, 9)), Some((10..60, Some(9))));
        let large = EntryPayload::Normal(OpaquePayload(vec![0; MAX_UNFLUSHED_BYTES as usize].into()));
        for (index, payload) in [(60, large), (61, EntryPayload::Blank)] {
            let mut urgent = request(index..index + 1, 9);
            urgent.entries[0].payload = payload;
            assert_eq!(link.offer(urgent), Some((index..index + 1, Some(9))));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_with_a_gap_between_them_are_not_merged() {
        let mut link = PacedLink::busy(vec![TARGET]).await;
        assert_eq!(link.offer(request(10..11, 9)), None);
        assert_eq!(link.offer(request(12..13, 10)), Some((10..11, Some(9))));
        assert!(link.messages.next().await.is_none());
    }
}
