//! The clients of a chaos run. They send the calls that [`docent_trial::Workload`] generates to all live nodes, in an
//! open loop, and record every call with its outcome in the history.
//!
//! | module | responsibility |
//! |---|---|
//! | [`call`] | converting a call to an HTTP request, and the response to an outcome |
//! | `extra_load` | additional load: new items and clients that flood a node |
//! | [`pacer`] | deciding when each request is due |

pub mod call;
mod crowd;
pub mod pace;

use crate::load;
use crate::run::gates::Gates;
use crate::run::tape::Tape;
use anyhow::{Context, Result, anyhow};
use docent_trial::history::{Answer, Call, EventOutcome, Operation, Outcome};
use docent_trial::workload::CRAWLER;
use docent_trial::{Group, Member, Workload};
use pace::Pace;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The maximum number of reads, and separately of writes, in flight. At the default rates this covers three seconds in
/// which no shard has a leader, with a margin.
const WORKERS: usize = 320;
/// The maximum number of the crawler's queries in flight.
const CRAWLS: usize = 16;
/// The pause before an unacknowledged event is sent again.
const RETRY: Duration = Duration::from_millis(100);
/// How long an event is retried before its outcome is left unknown. An outage that lasts longer should appear in the
/// report.
const GIVE_UP: Duration = Duration::from_secs(45);
/// The number of events per request when the initial data is written.
const SEED_BATCH: usize = 200;

/// A logical client in the history. It has at most one request in flight.
#[derive(Debug)]
struct Seat {
    client: u32,
    /// The session token of this client's latest recommendation response.
    session: Option<String>,
}

/// Generates the load of a run and owns all of its clients.
#[derive(Debug)]
pub struct Clients<'a> {
    tape: &'a Tape,
    gates: &'a Gates,
    workload: &'a Workload,
    seed: u64,
    /// The prefix of every user, item and event id, which keeps a drill from touching real data.
    prefix: String,
    seats: Mutex<Vec<Seat>>,
    seats_made: AtomicU32,
    writes: Pace,
    reads: Pace,
    /// Queries for the workload's crawler.
    crawls: Pace,
    /// The time of each group's latest acked event, in microseconds since the start of the run.
    acked: Mutex<BTreeMap<Group, u64>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<'a> Clients<'a> {
    /// Creates a runner. No request is sent until one of its methods is called.
    pub fn new(tape: &'a Tape, gates: &'a Gates, workload: &'a Workload, seed: u64, prefix: &str) -> Clients<'a> {
        Clients {
            tape,
            gates,
            workload,
            seed,
            prefix: prefix.to_owned(),
            seats: Mutex::default(),
            seats_made: AtomicU32::new(1),
            writes: Pace::new(workload.writes_per_s, workload),
            reads: Pace::new(workload.reads_per_s, workload),
            crawls: Pace::new(workload.crawler.map_or(0.0, |crawler| crawler.reads_per_s), workload),
            acked: Mutex::default(),
        }
    }

    /// Marks the start of the chaos phase, from which the workload's surges are timed.
    pub fn begin_chaos(&self) {
        self.paces().into_iter().for_each(Pace::begin_chaos);
    }

    /// Stops sending new requests. [`WorkloadRunner::run`] returns once the requests in flight have finished.
    pub fn stop(&self) {
        self.paces().into_iter().for_each(Pace::stop);
    }

    fn paces(&self) -> [&Pace; 3] {
        [&self.writes, &self.reads, &self.crawls]
    }

    /// Returns the time of each group's latest acknowledged event, in microseconds since the start of the run.
    pub fn acked(&self) -> BTreeMap<Group, u64> {
        locked(&self.acked).clone()
    }

    /// Writes `each` initial events per user, so that a model has data to train on and every item is known.
    ///
    /// # Errors
    /// Fails if a batch is not acknowledged within the retry timeout.
    pub fn sow(&self, each: u32) -> Result<()> {
        let crawled = self.workload.crawler.map_or(0, |crawler| crawler.items);
        let of_people = (0..self.workload.users * each).map(|number| self.sown(number));
        let calls: Vec<Call> = of_people.chain((0..crawled).map(|number| self.crawled(number))).collect();
        for (number, batch) in calls.chunks(SEED_BATCH).enumerate() {
            let start = Instant::now();
            while !self.send(number, batch, None).iter().all(is_acked) {
                anyhow::ensure!(start.elapsed() < GIVE_UP, "the first events were not acked in {GIVE_UP:?}");
                std::thread::sleep(RETRY); // a client's pause before it tries again
            }
        }
        Ok(())
    }

    /// Builds one initial event. Users and items fall into ten taste groups, and users like items of their own group.
    fn sown(&self, number: u32) -> Call {
        const KINDS: u32 = 10;
        let (user, round) = (number % self.workload.users, number / self.workload.users);
        let item = (round.wrapping_mul(7) + user / KINDS) * KINDS + user % KINDS;
        self.named(Call::Event {
            event_id: format!("sown-{number}"),
            user: format!("u{user}"),
            item: format!("i{}", item % self.workload.items),
            event_type: "like".to_owned(),
        })
    }

    /// Builds the crawler's event for item `number`. The crawler likes every item once.
    fn crawled(&self, number: u32) -> Call {
        self.named(Call::Event {
            event_id: format!("crawled-{number}"),
            user: CRAWLER.to_owned(),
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
            let writers = scope.spawn(|| load::drive(WORKERS, || self.writes.next(), |number| self.write(number)));
            let crawlers = scope.spawn(|| load::drive(CRAWLS, || self.crawls.next(), |number| self.crawl(number)));
            let growth = scope.spawn(|| self.grow());
            let (slow, greedy) = (self.workload.slow_readers as usize, self.workload.greedy_readers as usize);
            let swamp = |number| scope.spawn(move || self.swamp(number, number < slow));
            let swamps: Vec<_> = (0..slow + greedy).map(swamp).collect();
            let readers = load::drive(WORKERS, || self.reads.next(), |number| self.read(number));
            let writers = writers.join().map_err(|_| anyhow!("the writers panicked"))?;
            let crawlers = crawlers.join().map_err(|_| anyhow!("the crawlers panicked"))?;
            let growth = growth.join().map_err(|_| anyhow!("whoever brings new items panicked"))?;
            for reader in swamps {
                reader.join().map_err(|_| anyhow!("a client that asks for too much panicked"))??;
            }
            readers.and(writers).and(crawlers).map(drop).and(growth).context("the clients of the run")
        })
    }

    fn write(&self, number: usize) -> Result<()> {
        let call = self.named(self.workload.write(self.seed, "w", number as u64));
        if !matches!(call, Call::Event { .. }) {
            let outcome = self.one(number, &call);
            if matches!(outcome, Outcome::Ok(_)) {
                self.race(number, &call);
            }
            if let (Call::EraseUser { user }, Outcome::Ok(_)) = (&call, &outcome) {
                self.send_old(number, user);
            }
            return Ok(());
        }
        let start = Instant::now();
        for attempt in 0.. {
            if is_acked(&self.one(number + attempt, &call)) || start.elapsed() > GIVE_UP || self.writes.is_over() {
                break;
            }
            std::thread::sleep(RETRY); // a client's pause before it tries again
        }
        if self.workload.repeats(self.seed, number as u64) {
            self.one(number + 1, &call);
        }
        if let Call::Event { event_id, user, .. } = call
            && self.workload.takes_back(self.seed, number as u64)
        {
            self.one(number + 2, &Call::TakeBack { event_id, user });
        }
        Ok(())
    }

    /// Sends the first event of an erased user again, as a late import does.
    fn send_old(&self, number: usize, user: &str) {
        let user = user.strip_prefix(&self.prefix).and_then(|user| user.strip_prefix('u'));
        if let Some(user) = user.and_then(|user| user.parse().ok()) {
            self.one(number + 2, &self.sown(user));
        }
    }

    /// Follows a write acked by one node with an immediate query through the next node.
    fn race(&self, number: usize, acked: &Call) {
        let user = acked
            .user()
            .map(str::to_owned)
            .unwrap_or_else(|| format!("{}u{}", self.prefix, number as u32 % self.workload.users));
        self.one(number + 1, &Call::Recommend { user, n: self.workload.n, exclude: [].into(), session: None });
    }

    fn crawl(&self, number: usize) -> Result<()> {
        if self.crawls.is_chaos() {
            let (user, n) = (CRAWLER.to_owned(), self.workload.n);
            self.one(number, &self.named(Call::Recommend { user, n, exclude: [].into(), session: None }));
        }
        Ok(())
    }

    fn read(&self, number: usize) -> Result<()> {
        let call = self.named(self.workload.read(self.seed, number as u64));
        self.one(number, &call);
        Ok(())
    }

    /// Sends one call through the gateway that `number` selects round-robin, records it and returns its outcome.
    pub fn one(&self, number: usize, call: &Call) -> Outcome {
        let outcomes = self.send(number, std::slice::from_ref(call), None);
        outcomes
            .into_iter()
            .next()
            .unwrap_or_else(|| Outcome::Rejected(docent_trial::history::Refusal::new("none", "")))
    }

    /// Sends calls in one request, records them and returns their outcomes, or an empty list if no gateway is usable.
    ///
    /// `through` selects a specific node in place of round-robin. A batch of several calls must contain only events.
    pub fn send(&self, number: usize, calls: &[Call], through: Option<Member>) -> Vec<Outcome> {
        let chosen = match through {
            Some(member) => self.gates.usable().into_iter().find(|(one, _)| *one == member),
            None => self.gates.pick(number).ok(),
        };
        let Some((member, gateway)) = chosen else {
            std::thread::sleep(RETRY); // nobody can be asked
            return Vec::new();
        };
        let mut seat = self.take_seat();
        let calls: Vec<Call> = calls.iter().map(|call| with_session(call, number, &seat)).collect();
        let called_us = self.tape.now_us();
        let outcomes = match calls.as_slice() {
            [call] => vec![call::make(&gateway.client, call)],
            batch => call::events(&gateway.client, batch),
        };
        for (call, outcome) in calls.into_iter().zip(&outcomes) {
            self.note(outcome, &mut seat);
            self.tape.operation(seat.client, member, call, called_us, outcome.clone());
        }
        locked(&self.seats).push(seat);
        outcomes
    }

    fn note(&self, outcome: &Outcome, seat: &mut Seat) {
        match outcome {
            Outcome::Ok(Answer::Event { outcome: EventOutcome::Accepted, position: Some(position) }) => {
                locked(&self.acked).insert(position.group, self.tape.now_us());
            }
            Outcome::Ok(Answer::Listing(listing)) => seat.session.clone_from(&listing.session),
            _ => {}
        }
    }

    fn take_seat(&self) -> Seat {
        let free = locked(&self.seats).pop();
        free.unwrap_or_else(|| Seat { client: self.seats_made.fetch_add(1, Ordering::Relaxed), session: None })
    }

    /// Returns the call with this run's prefix added to every id.
    pub fn named(&self, mut call: Call) -> Call {
        if self.prefix.is_empty() {
            return call;
        }
        let put = |id: &mut String| id.insert_str(0, &self.prefix);
        match &mut call {
            Call::Event { event_id, user, item, .. } => [event_id, user, item].into_iter().for_each(put),
            Call::TakeBack { event_id, user } => [event_id, user].into_iter().for_each(put),
            Call::SetBlocks { user, items } => {
                put(user);
                *items = items.iter().map(|item| format!("{}{item}", self.prefix)).collect();
            }
            Call::SetConsent { user, .. } | Call::ReadConsent { user } | Call::ReadBlocks { user } => put(user),
            Call::PutUser { user, .. } | Call::ReadUser { user } | Call::EraseUser { user } => put(user),
            Call::Recommend { user, .. } => put(user),
            Call::PutItem { item, .. } | Call::ReadItem { item } | Call::DeleteItem { item } => put(item),
            Call::TakeDown { item } | Call::Restore { item } | Call::Similar { item, .. } => put(item),
            Call::Popular { .. }
            | Call::ReadCatalog {}
            | Call::SetSchema { .. }
            | Call::ReadSchema {}
            | Call::Activate { .. }
            | Call::RollBack {}
            | Call::Train {} => {}
        }
        call
    }
}

/// Adds the client's latest session token to every second recommendation request.
fn with_session(call: &Call, number: usize, seat: &Seat) -> Call {
    let mut call = call.clone();
    if let Call::Recommend { session, .. } = &mut call
        && number.is_multiple_of(2)
    {
        session.clone_from(&seat.session);
    }
    call
}

/// Returns true if the cluster acknowledged the event, either by storing it or by reporting that it need not be stored.
fn is_acked(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Ok(_))
}

/// Returns true if the operation is a query that failed although its gateway was healthy.
pub fn is_failed_query(operation: &Operation) -> bool {
    let is_failed = |refusal: &docent_trial::history::Refusal| !refusal.is_of_gateway;
    operation.call.is_query()
        && matches!(&operation.outcome, Outcome::Rejected(refusal) | Outcome::Unknown(refusal) if is_failed(refusal))
}
