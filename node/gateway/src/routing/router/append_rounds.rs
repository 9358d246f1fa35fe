//! Sends the small appends of a busy gateway in rounds, with one call to each shard in a round.
//!
//! Replication costs about the same for one event as for dozens. The appends of one call are replicated and applied
//! together, and the calls of one round share wake-ups, network writes and syncs. Each append remains a log entry of
//! its own, with its own result and retries.

use bytes::Bytes;
use docent_proto::internal::shard::{MAX_BATCHED_APPENDS, ShardRequest, ShardResponse};
use docent_rpc::PeerClient;
use docent_runtime::{Deadline, OnExit, Supervisor};
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// The size of the largest encoded request that may wait for a round.
pub(super) const MAX_SMALL_APPEND_BYTES: usize = 2 << 10;
/// A collection becomes busy with more unfinished small appends than this. With fewer, few would share a shard.
const MAX_QUIET_APPENDS: usize = 8;
/// The time for which it then stays busy, because at the end of a round hardly any append is unfinished.
const BUSY_PERIOD: Duration = Duration::from_millis(100);
/// The pause before a round, in which the clients of the previous one can send their next events.
const LINGER: Duration = Duration::from_millis(1);
/// The longest wait for a round to finish, and so the most by which a slow shard delays the others.
const MAX_ROUND_WAIT: Duration = Duration::from_millis(20);
/// Appends beyond this many are sent on their own.
const MAX_QUEUED_APPENDS: usize = 1_024;

/// The queue for the next round, which all collections share.
#[derive(Default)]
pub(crate) struct AppendRounds {
    queue: OnceLock<mpsc::Sender<QueuedAppend>>,
}

/// Decides whether one collection's appends wait for rounds. Those of a quiet one never wait behind another's.
#[derive(Default)]
pub(crate) struct AppendLoad(Mutex<AppendLoadState>);

#[derive(Default)]
struct AppendLoadState {
    unfinished_count: usize,
    busy_until: Option<Deadline>,
}

/// A guard that counts one small append towards its collection's load until the guard is dropped.
pub(super) struct UnfinishedAppend<'a> {
    load: &'a AppendLoad,
    /// True if the collection is busy, so that the append should wait for a round.
    pub(super) should_queue: bool,
}

impl AppendLoad {
    pub(super) fn start_append(&self) -> UnfinishedAppend<'_> {
        let mut load = self.0.lock();
        load.unfinished_count += 1;
        if load.unfinished_count > MAX_QUIET_APPENDS {
            load.busy_until = Some(Deadline::after(BUSY_PERIOD));
        }
        UnfinishedAppend { load: self, should_queue: load.busy_until.is_some_and(|end| !end.has_passed()) }
    }
}

impl Drop for UnfinishedAppend<'_> {
    fn drop(&mut self) {
        self.load.0.lock().unfinished_count -= 1;
    }
}

struct QueuedAppend {
    node: NodeId,
    shard: ShardId,
    body: Bytes,
    deadline: Deadline,
    result_sender: oneshot::Sender<Result<ShardResponse>>,
}

impl AppendRounds {
    /// Spawns the task that sends the rounds. Only the first call has an effect.
    pub(super) fn spawn(&self, peer_client: Arc<dyn PeerClient>, supervisor: &Supervisor) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_APPENDS);
        if self.queue.set(sender).is_ok() {
            let task = send_rounds(receiver, peer_client, supervisor.clone());
            supervisor.spawn_cancellable("append rounds", OnExit::FatalIfFailed, task);
        }
    }

    /// Queues an encoded append, and returns a future of its result. The caller must enforce the deadline. Returns
    /// `None` if the queue is full or its task is not running.
    pub(super) fn enqueue(
        &self,
        node: NodeId,
        shard: ShardId,
        body: Bytes,
        deadline: Deadline,
    ) -> Option<BoxFuture<'static, Result<ShardResponse>>> {
        let (result_sender, result) = oneshot::channel();
        self.queue.get()?.try_send(QueuedAppend { node, shard, body, deadline, result_sender }).ok()?;
        Some(Box::pin(async move {
            result.await.unwrap_or_else(|_| Err(Error::new(ErrorKind::Unknown, "a batch of writes was interrupted")))
        }))
    }
}

async fn send_rounds(
    mut queue: mpsc::Receiver<QueuedAppend>,
    peer_client: Arc<dyn PeerClient>,
    supervisor: Supervisor,
) -> Result<()> {
    while let Some(first) = queue.recv().await {
        if queue.len() < MAX_BATCHED_APPENDS {
            tokio::time::sleep(LINGER).await; // Lets more appends join the round.
        }
        let mut appends = vec![first];
        while appends.len() < MAX_QUEUED_APPENDS
            && let Ok(append) = queue.try_recv()
        {
            appends.push(append);
        }

        let round = watch::Sender::new(());
        for batch in group_into_batches(appends) {
            let call_guard = round.subscribe();
            let peer_client = peer_client.clone();
            supervisor.spawn_cancellable("append batch", OnExit::Log, async move {
                send_batch(&*peer_client, batch).await;
                drop(call_guard);
                Ok(())
            });
        }
        // Calls that take longer continue beside the next round.
        let _ = tokio::time::timeout(MAX_ROUND_WAIT, round.closed()).await;
    }
    Ok(())
}

/// Groups appends by node and shard. A batch has one response, so with several shards in it, one without a quorum would
/// fail the writes of the others.
fn group_into_batches(appends: Vec<QueuedAppend>) -> Vec<Vec<QueuedAppend>> {
    let mut batches = Vec::new();
    let mut open_batches: BTreeMap<(NodeId, ShardId), Vec<QueuedAppend>> = BTreeMap::new();
    for append in appends {
        // A write must not start after its caller has given up, for example when the process was paused.
        if append.result_sender.is_closed() || append.deadline.has_passed() {
            continue;
        }
        let batch = open_batches.entry((append.node, append.shard)).or_default();
        if batch.len() == MAX_BATCHED_APPENDS {
            batches.push(std::mem::take(batch));
        }
        batch.push(append);
    }
    batches.extend(open_batches.into_values());
    batches
}

async fn send_batch(peer_client: &dyn PeerClient, batch: Vec<QueuedAppend>) {
    let Some(&QueuedAppend { node, shard, deadline, .. }) = batch.iter().max_by_key(|append| append.deadline) else {
        return;
    };
    let body = ShardRequest::AppendBatch(batch.iter().map(|append| append.body.to_vec()).collect()).encode();
    let results = match peer_client.call_shard(node, body, deadline).await {
        Ok(ShardResponse::Appended(results)) if results.len() == batch.len() => results,
        Ok(_) => {
            let message = format!("shard {shard} sent a response that does not match the batch of writes");
            vec![Err(Error::new(ErrorKind::Unknown, message)); batch.len()]
        }
        Err(error) => vec![Err(error); batch.len()],
    };
    for (append, result) in batch.into_iter().zip(results) {
        let response = result.map(|(position, outcome)| ShardResponse::WroteUsers { position, outcome });
        // Sending fails if the caller has stopped waiting.
        let _ = append.result_sender.send(response);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_proto::internal::ServiceId;
    use docent_rpc::peer_client::{BulkResponse, ChunkStream};
    use docent_types::command::UserOutcome;
    use docent_types::{Keyspace, LogPosition};
    use futures::future::{join_all, pending, ready};

    const HEALTHY_NODE: NodeId = NodeId(101);
    const HUNG_NODE: NodeId = NodeId(102);
    const SHARD: ShardId = ShardId::in_default_collection(Keyspace::Users, 0);
    const REJECTED_BODY: u8 = 7;

    /// Leaders that commit each append, which is one byte, at the log index of that byte.
    #[derive(Default)]
    struct FakeLeaders {
        batch_sizes: Mutex<Vec<usize>>,
    }

    impl PeerClient for FakeLeaders {
        fn call(&self, to: NodeId, _: ServiceId, body: Bytes, _: Deadline) -> BoxFuture<'static, Result<Bytes>> {
            let Ok(ShardRequest::AppendBatch(bodies)) = ShardRequest::decode(&body) else { panic!("not a batch") };
            self.batch_sizes.lock().push(bodies.len());
            if to == HUNG_NODE {
                return Box::pin(pending());
            }
            let results = bodies.iter().map(|body| match body[0] {
                REJECTED_BODY => Err(Error::overloaded("too many writes", 1)),
                index => Ok((LogPosition { shard: SHARD, index: index.into() }, UserOutcome::Events(Vec::new()))),
            });
            Box::pin(ready(Ok(ShardResponse::Appended(results.collect()).encode())))
        }

        fn fetch(&self, _: NodeId, _: ServiceId, _: Bytes, _: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
            Box::pin(pending())
        }

        fn read_bulk(
            &self,
            _: NodeId,
            _: ServiceId,
            _: Bytes,
            _: Deadline,
        ) -> BoxFuture<'static, Result<BulkResponse>> {
            Box::pin(pending())
        }
    }

    fn start() -> (AppendRounds, Arc<FakeLeaders>) {
        let rounds = AppendRounds::default();
        let leaders = Arc::new(FakeLeaders::default());
        rounds.spawn(leaders.clone(), &Supervisor::new());
        (rounds, leaders)
    }

    fn enqueue(rounds: &AppendRounds, node: NodeId, body: u8) -> BoxFuture<'static, Result<ShardResponse>> {
        rounds.enqueue(node, SHARD, vec![body].into(), Deadline::after(Duration::from_secs(5))).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn appends_share_calls_and_each_gets_its_own_result() {
        let (rounds, leaders) = start();
        let results = join_all((0..100).map(|body| enqueue(&rounds, HEALTHY_NODE, body))).await;
        for (body, result) in (0_u8..).zip(results) {
            match result {
                Ok(ShardResponse::WroteUsers { position, .. }) => assert_eq!(position.index, u64::from(body)),
                other => assert_eq!((body, other.unwrap_err().kind), (REJECTED_BODY, ErrorKind::Overloaded)),
            }
        }
        assert_eq!(*leaders.batch_sizes.lock(), [MAX_BATCHED_APPENDS, 100 - MAX_BATCHED_APPENDS]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_leader_blocks_neither_its_round_nor_the_next() {
        let (rounds, _) = start();
        let _hung = enqueue(&rounds, HUNG_NODE, 0);
        for body in 1..3 {
            tokio::time::timeout(2 * MAX_ROUND_WAIT, enqueue(&rounds, HEALTHY_NODE, body)).await.unwrap().unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_append_whose_caller_has_given_up_is_not_sent() {
        let (rounds, leaders) = start();
        drop(enqueue(&rounds, HEALTHY_NODE, 0));
        let _expired = rounds.enqueue(HEALTHY_NODE, SHARD, vec![1].into(), Deadline::after(Duration::ZERO));
        enqueue(&rounds, HEALTHY_NODE, 2).await.unwrap();
        assert_eq!(*leaders.batch_sizes.lock(), [1]);
    }

    #[tokio::test(start_paused = true)]
    async fn appends_wait_for_a_round_only_while_the_gateway_is_busy() {
        let load = AppendLoad::default();
        let few: Vec<_> = (0..MAX_QUIET_APPENDS).map(|_| load.start_append()).collect();
        assert!(few.iter().all(|append| !append.should_queue));
        assert!(load.start_append().should_queue);
        drop(few);
        assert!(load.start_append().should_queue);
        tokio::time::advance(BUSY_PERIOD).await;
        assert!(!load.start_append().should_queue);
    }
}
