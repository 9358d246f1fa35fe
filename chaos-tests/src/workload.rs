//! The clients of a chaos run. They send the calls that [`docent_checker::Workload`] generates to all live nodes, in an
//! open loop, and record every call with its outcome in the history.
//!
//! | module | responsibility |
//! |---|---|
//! | [`call`] | converting a call to an HTTP request, and the response to an outcome |
//! | `extra_load` | additional load: new items and clients that flood a node |
//! | `feedback` | impressions and clicks on lists, and the comparison of the nodes' click rates |
//! | [`pacer`] | deciding when each request is due |

pub mod call;
mod extra_load;
mod feedback;
pub mod pacer;

use crate::client::NodeClient;
use crate::load;
use crate::run::gateway_tracker::GatewayTracker;
use crate::run::history_writer::HistoryWriter;
use anyhow::{Context, Result, anyhow};
use docent_checker::history::{
    CallOutcome, CallResponse, ClientCall, ClientOperation, RecordedEventOutcome, UserListKind,
};
use docent_checker::workload::CRAWLER_USER_ID;
use docent_checker::{GroupName, MemberName, Workload};
use pacer::RequestPacer;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

/// The maximum number of reads, and separately of writes, in flight. At the default rates this covers three seconds in
/// which no shard has a leader, with a margin.
const MAX_CONCURRENT_REQUESTS: usize = 320;
/// The maximum number of queries in flight for the crawler, which is a simulated user with a very long history.
const MAX_CONCURRENT_CRAWLS: usize = 16;
/// The pause before an unacknowledged event is sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long an event is retried before its outcome is left unknown. An outage that lasts longer should appear in the
/// report.
const RETRY_TIMEOUT: Duration = Duration::from_secs(45);
/// The number of events per request when the initial data is written.
const SEED_BATCH_SIZE: usize = 200;

/// A logical client in the history. It has at most one request in flight.
#[derive(Debug)]
struct WorkloadClient {
    id: u32,
    /// The session token of this client's latest recommendation response.
    session: Option<String>,
}

/// Generates the load of one collection and owns all of its clients.
#[derive(Debug)]
pub struct WorkloadRunner<'a> {
    pub(crate) history_writer: &'a HistoryWriter,
    gateway_tracker: &'a GatewayTracker,
    pub(crate) workload: &'a Workload,
    seed: u64,
    /// The prefix of every user, item and event id, which keeps a drill from touching real data.
    prefix: String,
    idle_clients: Mutex<Vec<WorkloadClient>>,
    next_client_id: AtomicU32,
    write_pacer: RequestPacer,
    read_pacer: RequestPacer,
    /// Paces the queries for the crawler, which is a simulated user with a very long history.
    crawl_pacer: RequestPacer,
    /// The time of each group's latest acknowledged event, in microseconds since the start of the run.
    last_ack_us: Mutex<BTreeMap<GroupName, u64>>,
    /// The model versions that responses have named.
    seen_versions: Mutex<BTreeSet<u64>>,
    is_adding_items: AtomicBool,
    /// Whether any flooding client has received a list.
    was_flood_served: AtomicBool,
}

impl<'a> WorkloadRunner<'a> {
    /// Creates a runner. No request is sent until one of its methods is called.
    pub fn new(
        history_writer: &'a HistoryWriter,
        gateway_tracker: &'a GatewayTracker,
        workload: &'a Workload,
        seed: u64,
        prefix: &str,
    ) -> WorkloadRunner<'a> {
        WorkloadRunner {
            history_writer,
            gateway_tracker,
            workload,
            seed,
            prefix: prefix.to_owned(),
            idle_clients: Mutex::default(),
            next_client_id: AtomicU32::new(1),
            write_pacer: RequestPacer::new(workload.writes_per_s, workload),
            read_pacer: RequestPacer::new(workload.reads_per_s, workload),
            crawl_pacer: RequestPacer::new(workload.crawler.map_or(0.0, |crawler| crawler.reads_per_s), workload),
            last_ack_us: Mutex::default(),
            seen_versions: Mutex::default(),
            is_adding_items: AtomicBool::new(workload.new_items > 0),
            was_flood_served: AtomicBool::new(false),
        }
    }

    /// Marks the start of the chaos phase, from which the workload's surges are timed.
    pub fn start_chaos(&self) {
        self.pacers().into_iter().for_each(RequestPacer::start_chaos);
    }

    /// Stops sending new requests. [`WorkloadRunner::run`] returns once the requests in flight have finished.
    pub fn stop(&self) {
        self.pacers().into_iter().for_each(RequestPacer::stop);
    }

    fn pacers(&self) -> [&RequestPacer; 3] {
        [&self.write_pacer, &self.read_pacer, &self.crawl_pacer]
    }

    /// Returns the time of each group's latest acknowledged event, in microseconds since the start of the run.
    pub fn last_ack_us(&self) -> BTreeMap<GroupName, u64> {
        self.last_ack_us.lock().clone()
    }

    /// Returns the number of different model versions that responses have named.
    pub fn seen_version_count(&self) -> u64 {
        self.seen_versions.lock().len() as u64
    }

    /// Returns true until the events of all of the workload's new items have been acknowledged.
    pub fn is_adding_items(&self) -> bool {
        self.is_adding_items.load(Ordering::SeqCst)
    }

    /// Writes `events_per_user` initial events per user, so that a model has data to train on and every item is known.
    ///
    /// # Errors
    /// Fails if a batch is not acknowledged within the retry timeout.
    pub fn seed_events(&self, events_per_user: u32) -> Result<()> {
        let crawled_item_count = self.workload.crawler.map_or(0, |crawler| crawler.items);
        let user_events = (0..self.workload.users * events_per_user).map(|number| self.seed_event(number));
        let calls: Vec<ClientCall> =
            user_events.chain((0..crawled_item_count).map(|number| self.crawler_event(number))).collect();
        self.send_until_acked(&calls)
    }

    /// Sends events in batches, and repeats each batch until it is acknowledged.
    pub(crate) fn send_until_acked(&self, calls: &[ClientCall]) -> Result<()> {
        for (number, batch) in calls.chunks(SEED_BATCH_SIZE).enumerate() {
            let start = Instant::now();
            while !self.send(number, batch, None).iter().all(is_acked) {
                anyhow::ensure!(
                    start.elapsed() < RETRY_TIMEOUT,
                    "a batch of events was not acked in {RETRY_TIMEOUT:?}"
                );
                std::thread::sleep(RETRY_PAUSE);
            }
        }
        Ok(())
    }

    /// Builds one initial event. Users and items fall into ten taste groups, and users like items of their own group.
    fn seed_event(&self, number: u32) -> ClientCall {
        const TASTE_GROUPS: u32 = 10;
        let user = number % self.workload.users;
        let round = number / self.workload.users;
        let item = (round.wrapping_mul(7) + user / TASTE_GROUPS) * TASTE_GROUPS + user % TASTE_GROUPS;
        self.with_prefix(ClientCall::Event {
            event_id: format!("sown-{number}"),
            user: format!("u{user}"),
            item: format!("i{}", item % self.workload.items),
            event_type: self.workload.event_type().to_owned(),
        })
    }

    /// Builds the crawler's event for item `number`. The crawler likes every item once.
    fn crawler_event(&self, number: u32) -> ClientCall {
        self.with_prefix(ClientCall::Event {
            event_id: format!("crawled-{number}"),
            user: CRAWLER_USER_ID.to_owned(),
            item: format!("i{number}"),
            event_type: "like".to_owned(),
        })
    }

    /// Sends requests until [`WorkloadRunner::stop`] is called.
    ///
    /// # Errors
    /// Fails if a client thread panicked or the events of new items were not acknowledged.
    pub fn run(&self) -> Result<()> {
        std::thread::scope(|scope| {
            let writers = scope.spawn(|| {
                load::send_on_schedule(
                    MAX_CONCURRENT_REQUESTS,
                    || self.write_pacer.wait_for_next(),
                    |number| self.write(number),
                )
            });
            let crawlers = scope.spawn(|| {
                load::send_on_schedule(
                    MAX_CONCURRENT_CRAWLS,
                    || self.crawl_pacer.wait_for_next(),
                    |number| self.crawl(number),
                )
            });
            let new_item_writer = scope.spawn(|| self.add_new_items());
            let slow_count = self.workload.slow_readers as usize;
            let fast_count = self.workload.greedy_readers as usize;
            let flooders: Vec<_> = (0..slow_count + fast_count)
                .map(|number| scope.spawn(move || self.flood_with_requests(number, number < slow_count)))
                .collect();
            let read_result = load::send_on_schedule(
                MAX_CONCURRENT_REQUESTS,
                || self.read_pacer.wait_for_next(),
                |number| self.read(number),
            );

            let write_result = writers.join().map_err(|_| anyhow!("a writer thread panicked"))?;
            let crawl_result = crawlers.join().map_err(|_| anyhow!("a crawler thread panicked"))?;
            let new_items_result = new_item_writer.join().map_err(|_| anyhow!("the writer of new items panicked"))?;
            for flooder in flooders {
                flooder.join().map_err(|_| anyhow!("a flooding client panicked"))??;
            }
            read_result.and(write_result).and(crawl_result).and(new_items_result).context("the workload failed")
        })
    }

    fn write(&self, number: usize) -> Result<()> {
        let call = self.with_prefix(self.workload.generate_write(self.seed, "w", number as u64));
        if !matches!(call, ClientCall::Event { .. }) {
            let outcome = self.send_one(number, &call);
            if matches!(outcome, CallOutcome::Ok(_)) {
                self.query_after_write(number, &call);
            }
            if let (ClientCall::EraseUser { user }, CallOutcome::Ok(_)) = (&call, &outcome) {
                self.resend_erased_event(number, user);
            }
            return Ok(());
        }
        let start = Instant::now();
        for attempt in 0.. {
            if is_acked(&self.send_one(number + attempt, &call))
                || start.elapsed() > RETRY_TIMEOUT
                || self.write_pacer.is_stopped()
            {
                break;
            }
            std::thread::sleep(RETRY_PAUSE);
        }
        if self.workload.should_resend(self.seed, number as u64) {
            self.send_one(number + 1, &call);
        }
        if let ClientCall::Event { event_id, user, .. } = call
            && self.workload.should_delete_event(self.seed, number as u64)
        {
            self.send_one(number + 2, &ClientCall::DeleteEvent { event_id, user });
        }
        Ok(())
    }

    /// Sends the first event of an erased user again, as a late import does.
    fn resend_erased_event(&self, number: usize, user: &str) {
        let user = user.strip_prefix(&self.prefix).and_then(|user| user.strip_prefix('u'));
        if let Some(user) = user.and_then(|user| user.parse().ok()) {
            self.send_one(number + 2, &self.seed_event(user));
        }
    }

    /// Follows a write acknowledged by one node with an immediate query through the next node.
    fn query_after_write(&self, number: usize, acked: &ClientCall) {
        let user = acked
            .user()
            .map(str::to_owned)
            .unwrap_or_else(|| format!("{}u{}", self.prefix, number as u32 % self.workload.users));
        self.send_one(
            number + 1,
            &ClientCall::Recommend { user, n: self.workload.n, exclude: [].into(), session: None },
        );
    }

    fn crawl(&self, number: usize) -> Result<()> {
        if self.crawl_pacer.has_chaos_started() {
            let user = CRAWLER_USER_ID.to_owned();
            let n = self.workload.n;
            self.send_one(
                number,
                &self.with_prefix(ClientCall::Recommend { user, n, exclude: [].into(), session: None }),
            );
        }
        Ok(())
    }

    fn read(&self, number: usize) -> Result<()> {
        let mut calls = self.workload.generate_user_lists(self.seed, number as u64);
        if calls.is_empty() {
            calls.push(self.workload.generate_read(self.seed, number as u64));
        }
        let calls: Vec<ClientCall> = calls.into_iter().map(|call| self.with_prefix(call)).collect();
        if self.workload.sends_feedback
            && let [query @ ClientCall::Recommend { user, .. }] = calls.as_slice()
        {
            self.query_and_send_feedback(number, user, query);
        } else {
            self.send(number, &calls, None);
        }
        Ok(())
    }

    /// Sends one call through the gateway that `number` selects round-robin, records it and returns its outcome.
    pub fn send_one(&self, number: usize, call: &ClientCall) -> CallOutcome {
        let outcomes = self.send(number, std::slice::from_ref(call), None);
        outcomes
            .into_iter()
            .next()
            .unwrap_or_else(|| CallOutcome::Rejected(docent_checker::history::CallError::new("none", "")))
    }

    /// Sends calls in one request, records them and returns their outcomes, or an empty list if no gateway is usable.
    ///
    /// `through` selects a specific node in place of round-robin. Several calls must be all events, or the
    /// rows of one page.
    pub fn send(&self, number: usize, calls: &[ClientCall], through: Option<MemberName>) -> Vec<CallOutcome> {
        self.send_with(number, calls, through, |client, calls| match calls {
            [call] => vec![call::execute(client, call)],
            rows @ [ClientCall::UserList(_), ..] => call::send_rows(client, rows),
            batch => call::send_events(client, batch),
        })
    }

    /// Like [`WorkloadRunner::send`], but `execute` makes the request.
    fn send_with(
        &self,
        number: usize,
        calls: &[ClientCall],
        through: Option<MemberName>,
        execute: impl FnOnce(&NodeClient, &[ClientCall]) -> Vec<CallOutcome>,
    ) -> Vec<CallOutcome> {
        let selected = match through {
            Some(member) => self.gateway_tracker.usable().into_iter().find(|(name, _)| *name == member),
            None => self.gateway_tracker.pick(number).ok(),
        };
        let Some((member, gateway)) = selected else {
            // No gateway is usable. Pause, so that callers that retry do not spin.
            std::thread::sleep(RETRY_PAUSE);
            return Vec::new();
        };
        let mut client = self.acquire_client();
        let calls: Vec<ClientCall> = calls.iter().map(|call| with_session(call, number, &client)).collect();
        let called_us = self.history_writer.now_us();
        let outcomes = execute(&self.history_writer.collection.client(&gateway.client), &calls);
        for (call, outcome) in calls.into_iter().zip(&outcomes) {
            self.record_outcome(outcome, &mut client);
            self.history_writer.record_operation(client.id, member, call, called_us, outcome.clone());
        }
        self.idle_clients.lock().push(client);
        outcomes
    }

    fn record_outcome(&self, outcome: &CallOutcome, client: &mut WorkloadClient) {
        match outcome {
            CallOutcome::Ok(CallResponse::Event {
                outcome: RecordedEventOutcome::Accepted,
                position: Some(position),
            }) => {
                self.last_ack_us.lock().insert(position.group, self.history_writer.now_us());
            }
            CallOutcome::Ok(CallResponse::Recommendations(recommendation)) => {
                self.seen_versions.lock().extend(recommendation.version.filter(|version| *version > 0));
                client.session.clone_from(&recommendation.session)
            }
            _ => {}
        }
    }

    fn acquire_client(&self) -> WorkloadClient {
        let idle_client = self.idle_clients.lock().pop();
        idle_client.unwrap_or_else(|| WorkloadClient {
            id: self.next_client_id.fetch_add(1, Ordering::Relaxed),
            session: None,
        })
    }

    /// Returns the call with this run's prefix added to every id.
    pub fn with_prefix(&self, mut call: ClientCall) -> ClientCall {
        if self.prefix.is_empty() {
            return call;
        }
        let add_prefix = |id: &mut String| id.insert_str(0, &self.prefix);
        match &mut call {
            ClientCall::Event { event_id, user, item, .. } => [event_id, user, item].into_iter().for_each(add_prefix),
            ClientCall::DeleteEvent { event_id, user } => [event_id, user].into_iter().for_each(add_prefix),
            ClientCall::SetBlocks { user, items } => {
                add_prefix(user);
                *items = items.iter().map(|item| format!("{}{item}", self.prefix)).collect();
            }
            ClientCall::SetConsent { user, .. }
            | ClientCall::ReadConsent { user }
            | ClientCall::ReadBlocks { user } => add_prefix(user),
            ClientCall::PutUser { user, .. } | ClientCall::ReadUser { user } | ClientCall::EraseUser { user } => {
                add_prefix(user)
            }
            ClientCall::Recommend { user, .. } => add_prefix(user),
            ClientCall::UserList(call) => {
                add_prefix(&mut call.user);
                match &mut call.list {
                    UserListKind::BuyAgain {} | UserListKind::WithFormula {} => {}
                    UserListKind::BoughtTogether { item } => add_prefix(item),
                    UserListKind::WithReserve { items } | UserListKind::Search { items } => {
                        *items = items.iter().map(|item| format!("{}{item}", self.prefix)).collect();
                    }
                }
            }
            ClientCall::PutItem { item, .. } | ClientCall::ReadItem { item } | ClientCall::DeleteItem { item } => {
                add_prefix(item)
            }
            ClientCall::TakeDown { item } | ClientCall::Restore { item } | ClientCall::Similar { item, .. } => {
                add_prefix(item)
            }
            ClientCall::Popular { .. }
            | ClientCall::Trending { .. }
            | ClientCall::FindItems { .. }
            | ClientCall::ReadMetadata {}
            | ClientCall::SetSchema { .. }
            | ClientCall::ReadSchema {}
            | ClientCall::Activate { .. }
            | ClientCall::RollBack {}
            | ClientCall::Train {} => {}
        }
        call
    }
}

/// Adds the client's latest session token to every second recommendation request.
fn with_session(call: &ClientCall, number: usize, client: &WorkloadClient) -> ClientCall {
    let mut call = call.clone();
    if let ClientCall::Recommend { session, .. } = &mut call
        && number.is_multiple_of(2)
    {
        session.clone_from(&client.session);
    }
    call
}

/// Returns true if the cluster acknowledged the event, either by storing it or by reporting that it need not be stored.
fn is_acked(outcome: &CallOutcome) -> bool {
    matches!(outcome, CallOutcome::Ok(_))
}

/// Returns true if the operation is a query that failed although its gateway was healthy.
pub fn is_failed_query(operation: &ClientOperation) -> bool {
    match &operation.outcome {
        CallOutcome::Ok(_) => false,
        CallOutcome::Rejected(error) | CallOutcome::Unknown(error) => {
            operation.call.is_query() && !error.is_gateway_down
        }
    }
}
