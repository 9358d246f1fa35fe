//! The client workload: a mix of all calls that Docent gives guarantees for, over few users and items so that calls
//! conflict.

use crate::chance::Chance;
use crate::http::{self, NoAnswer};
use crate::links::{Links, Machine};
use crate::net::SimNet;
use crate::reading;
use crate::recorder::Recorder;
use docent_trial::Member;
use docent_trial::history::{Answer, Call, Consent, EventOutcome, Outcome, Refusal};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

/// The number of users, which all clients share.
const USERS: u64 = 10;
pub const ITEMS: u64 = 16;
/// The timeout of a call. It is longer than an election and shorter than a gateway's write deadline.
const PATIENCE: Duration = Duration::from_millis(4_000);
/// The range of a client's pause between two calls, in milliseconds.
const PAUSE_MS: (u64, u64) = (30, 150);
/// The size of a long attribute, just below the limit of 2,048 bytes.
const NOTE_BYTES: usize = 2_000;
/// The percentage of calls that write a profile with long attributes, in runs that use them.
const NOTES_PERCENT: u8 = 10;
/// The random draw, out of 100, that selects a profile write.
const PUT_USER: u64 = 86;
/// The number of times that an event is resent, with the same id, after a rejection or an unknown outcome.
const REPEATS: u32 = 3;
/// The number of acknowledged events that a client remembers in order to resend them much later.
const REMEMBERED: usize = 40;

/// A simulated client that makes random calls and records them in the history.
pub struct Client {
    pub number: u32,
    /// The client's own address.
    pub here: IpAddr,
    /// The nodes that the client may call, with their query addresses.
    pub gateways: Vec<(Member, String)>,
    pub links: Links,
    pub recorder: Recorder,
    pub chance: Chance,
    /// The number of long attributes in each profile that the client writes, in addition to one short attribute.
    pub notes: usize,
    /// The client stops when this is set.
    pub is_over: Rc<Cell<bool>>,
    /// The most recently acknowledged events, oldest first.
    pub acked: VecDeque<Call>,
}

/// Returns the id of the user with this number.
pub fn user(number: u64) -> String {
    format!("u{number}")
}

/// Returns the id of the item with this number.
pub fn item(number: u64) -> String {
    format!("i{number}")
}

/// Returns the ids of all users of this workload.
pub fn users() -> impl Iterator<Item = String> {
    (0..USERS).map(user)
}

impl Client {
    /// Enables the recommendation store and creates the items. One client calls this at the start of a run.
    pub async fn prepare(&mut self) {
        let items =
            (0..ITEMS).map(|number| Call::PutItem { item: item(number), title: format!("item {number} first") });
        for call in std::iter::once(Call::SetSchema { weight: 1 }).chain(items) {
            for _ in 0..20 {
                if matches!(self.call(call.clone()).await, Outcome::Ok(_)) {
                    break;
                }
            }
        }
    }

    /// Makes random calls until the client is asked to stop.
    pub async fn run(mut self) {
        let mut sent = 0;
        let mut session = None;
        while !self.is_over.get() {
            let pause = PAUSE_MS.0 + self.chance.below(PAUSE_MS.1 - PAUSE_MS.0);
            tokio::time::sleep(Duration::from_millis(pause)).await; // simulated: a client thinks
            let die =
                if self.notes > 0 && self.chance.percent(NOTES_PERCENT) { PUT_USER } else { self.chance.below(100) };
            match die {
                0..=1 => self.send_old(None).await,
                2..=3 => self.take_back().await,
                4..=54 => {
                    let batch = 1 + self.chance.below(3);
                    let calls = (0..batch).map(|_| self.draw_event(&mut sent)).collect();
                    self.send_events(calls).await;
                }
                55..=67 => {
                    let with = if self.chance.percent(50) { session.take() } else { None };
                    let (user, n) = (user(self.chance.below(USERS)), 5);
                    let call = Call::Recommend { user, n, exclude: BTreeSet::new(), session: with };
                    let outcome = self.call(call).await;
                    if let Outcome::Ok(Answer::Listing(listing)) = outcome {
                        session = listing.session;
                    }
                }
                die => {
                    let call = self.draw_other(die);
                    let outcome = self.call(call.clone()).await;
                    if let (Call::EraseUser { user }, Outcome::Ok(_)) = (&call, outcome) {
                        self.send_old(Some(user)).await;
                    }
                }
            }
        }
    }

    /// Resends up to ten acknowledged events, as a late import would. If a user is given, only their events are resent.
    async fn send_old(&mut self, of: Option<&str>) {
        let is_wanted = |call: &&Call| of.is_none() || call.user() == of;
        let old: Vec<Call> = self.acked.iter().filter(is_wanted).take(10).cloned().collect();
        if !old.is_empty() {
            self.send_events(old).await;
        }
    }

    /// Deletes a random acknowledged event.
    async fn take_back(&mut self) {
        if self.acked.is_empty() {
            return;
        }
        let place = self.chance.below(self.acked.len() as u64) as usize;
        if let Some(Call::Event { event_id, user, .. }) = self.acked.remove(place) {
            self.call(Call::TakeBack { event_id, user }).await;
        }
    }

    fn draw_event(&mut self, sent: &mut u64) -> Call {
        *sent += 1;
        Call::Event {
            event_id: format!("c{}-{sent}", self.number),
            user: user(self.chance.below(USERS)),
            item: item(self.chance.below(ITEMS)),
            event_type: "like".to_owned(),
        }
    }

    fn draw_other(&mut self, die: u64) -> Call {
        let (user, item) = (user(self.chance.below(USERS)), item(self.chance.below(ITEMS)));
        match die {
            68 => Call::ReadSchema {},
            69 => Call::SetSchema { weight: 1 + self.chance.below(9) as u32 },
            70..=73 => Call::SetConsent {
                user,
                consent: Consent {
                    collect: self.chance.percent(80),
                    recommend: self.chance.percent(60),
                    train: self.chance.percent(50),
                },
            },
            74..=77 => Call::ReadConsent { user },
            78..=81 => {
                let count = self.chance.below(4);
                let items = (0..count).map(|_| self::item(self.chance.below(ITEMS))).collect();
                Call::SetBlocks { user, items }
            }
            82..=85 => Call::ReadBlocks { user },
            87 => Call::DeleteItem { item },
            PUT_USER => {
                let value = self.chance.below(1_000_000).to_string();
                let notes =
                    (0..self.notes).map(|number| (format!("note-{number}"), value.repeat(NOTE_BYTES / value.len())));
                let attributes = notes.chain([("mark".to_owned(), value.clone())]).collect();
                Call::PutUser { user, attributes }
            }
            88..=91 => Call::ReadUser { user },
            92 => Call::EraseUser { user },
            93 => Call::TakeDown { item },
            94..=95 => Call::Restore { item },
            96..=97 => Call::PutItem { item, title: format!("title {}", self.chance.below(1_000_000)) },
            98 => Call::ReadItem { item },
            _ => Call::Popular { n: 5 },
        }
    }

    fn draw_gateway(&mut self) -> (Member, String) {
        let place = self.chance.below(self.gateways.len() as u64) as usize;
        self.gateways[place].clone()
    }

    /// Makes one call through a random gateway, and records it in the history.
    pub async fn call(&mut self, call: Call) -> Outcome {
        let (gateway, addr) = self.draw_gateway();
        let (method, path, body) = request(&call);
        let id = self.recorder.called(self.number, gateway, call.clone());
        let is_up = self.is_up(&addr);
        let answered = self.ask(&addr, method, &path, body.as_ref()).await;
        let outcome = match answered {
            Ok(answer) => reading::outcome(&call, &answer),
            Err(none) => self.no_answer(&none, is_up && self.is_up(&addr)),
        };
        self.recorder.returned(id, outcome.clone());
        outcome
    }

    /// Sends a batch of events, and retries those that were rejected or whose outcome is unknown.
    async fn send_events(&mut self, mut calls: Vec<Call>) {
        for _ in 0..=REPEATS {
            let outcomes = self.post_events(&calls).await;
            let is_new = |outcome: &Outcome| {
                matches!(outcome, Outcome::Ok(Answer::Event { outcome: EventOutcome::Accepted, .. }))
            };
            let new = calls.iter().zip(&outcomes).filter(|(_, outcome)| is_new(outcome));
            self.acked.extend(new.map(|(call, _)| call.clone()));
            self.acked.drain(..self.acked.len().saturating_sub(REMEMBERED));
            let is_open = |outcome: &Outcome| !matches!(outcome, Outcome::Ok(_));
            let left = calls.into_iter().zip(&outcomes).filter(|(_, outcome)| is_open(outcome));
            calls = left.map(|(call, _)| call).collect();
            if calls.is_empty() || self.is_over.get() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50 + self.chance.below(200))).await; // simulated: before the same is sent again
        }
    }

    async fn post_events(&mut self, calls: &[Call]) -> Vec<Outcome> {
        let (gateway, addr) = self.draw_gateway();
        let body = json!({ "events": calls.iter().filter_map(event).collect::<Vec<Value>>() });
        let ids: Vec<u64> = calls.iter().map(|call| self.recorder.called(self.number, gateway, call.clone())).collect();
        let is_up = self.is_up(&addr);
        let outcomes = match self.ask(&addr, "POST", "/v1/events", Some(&body)).await {
            Ok(answer) => reading::event_outcomes(calls.len(), &answer),
            Err(none) => vec![self.no_answer(&none, is_up && self.is_up(&addr)); calls.len()],
        };
        for (id, outcome) in ids.into_iter().zip(&outcomes) {
            self.recorder.returned(id, outcome.clone());
        }
        outcomes
    }

    async fn ask(&self, addr: &str, method: &str, path: &str, body: Option<&Value>) -> Result<http::Answer, NoAnswer> {
        let net = SimNet::new(self.here, self.links.clone());
        http::ask(&net, addr, method, path, body, PATIENCE).await
    }

    /// Returns true if a process is listening at this address.
    fn is_up(&self, addr: &str) -> bool {
        let host = addr.split(':').next().and_then(|host| host.parse().ok());
        host.is_some_and(|host: IpAddr| self.links.machine(host) == Machine::Up)
    }

    fn no_answer(&self, none: &NoAnswer, was_up: bool) -> Outcome {
        let refusal = Refusal { is_of_gateway: !was_up, ..Refusal::new(none.kind, "") };
        if none.is_unsent { Outcome::Rejected(refusal) } else { Outcome::Unknown(refusal) }
    }
}

fn event(call: &Call) -> Option<Value> {
    match call {
        Call::Event { event_id, user, item, event_type } => {
            Some(json!({ "event_id": event_id, "user_id": user, "item_id": item, "type": event_type }))
        }
        _ => None,
    }
}

/// Encodes a call as HTTP method, path and body.
fn request(call: &Call) -> (&'static str, String, Option<Value>) {
    match call {
        Call::Event { .. } => ("POST", "/v1/events".to_owned(), Some(json!({ "events": [event(call)] }))),
        Call::SetConsent { user, consent } => {
            let Consent { collect, recommend, train } = consent;
            let body = json!({ "collect": collect, "recommend": recommend, "train": train });
            ("PUT", format!("/v1/users/{user}/consent"), Some(body))
        }
        Call::TakeBack { event_id, user } => ("DELETE", format!("/v1/users/{user}/events/{event_id}"), None),
        Call::SetSchema { weight } => {
            let like = json!({ "meaning": "positive", "weight": weight, "hides": "always" });
            // Fatigue is off, because the checkers expect the items of a response to be sorted by score.
            let store = json!({ "keep_days": 30, "fatigue": 0 });
            ("PUT", "/v1/schema".to_owned(), Some(json!({ "types": { "like": like }, "recommendations": store })))
        }
        Call::ReadSchema {} => ("GET", "/v1/schema".to_owned(), None),
        Call::ReadConsent { user } => ("GET", format!("/v1/users/{user}/consent"), None),
        Call::SetBlocks { user, items } => {
            ("PUT", format!("/v1/users/{user}/blocks"), Some(json!({ "item_ids": items })))
        }
        Call::ReadBlocks { user } => ("GET", format!("/v1/users/{user}/blocks"), None),
        Call::PutUser { user, attributes } => {
            ("PUT", format!("/v1/users/{user}"), Some(json!({ "attributes": attributes })))
        }
        Call::ReadUser { user } => ("GET", format!("/v1/users/{user}"), None),
        Call::EraseUser { user } => ("DELETE", format!("/v1/users/{user}"), None),
        Call::PutItem { item, title } => ("PUT", format!("/v1/items/{item}"), Some(json!({ "title": title }))),
        Call::ReadItem { item } => ("GET", format!("/v1/items/{item}"), None),
        Call::DeleteItem { item } => ("DELETE", format!("/v1/items/{item}"), None),
        Call::TakeDown { item } => ("POST", format!("/v1/items/{item}:take-down"), None),
        Call::Restore { item } => ("POST", format!("/v1/items/{item}:restore"), None),
        Call::Recommend { user, n, exclude, session } => {
            let mut body = json!({ "user_id": user, "n": n, "exclude_ids": exclude });
            if let Some(session) = session {
                body["session"] = json!(session);
            }
            ("POST", "/v1/recommend".to_owned(), Some(body))
        }
        Call::Similar { item, n } => ("GET", format!("/v1/items/{item}/similar?n={n}"), None),
        Call::Popular { n } => ("GET", format!("/v1/popular?n={n}"), None),
        Call::ReadCatalog {} => ("GET", "/v1/cluster".to_owned(), None),
        Call::Activate { version } => ("POST", format!("/v1/models/{version}:activate"), Some(json!({}))),
        Call::RollBack {} => ("POST", "/v1/models:rollback".to_owned(), Some(json!({}))),
        Call::Train {} => ("POST", "/v1/jobs".to_owned(), Some(json!({}))),
    }
}
