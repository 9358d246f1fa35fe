//! The client workload: a mix of all calls that Docent gives guarantees for, over few users and items so that calls
//! conflict.

use crate::http::{self, HttpFailure};
use crate::links::{MachineState, NetworkLinks};
use crate::recorder::HistoryRecorder;
use crate::response_decoder;
use crate::rng::SimRng;
use docent_checker::MemberName;
use docent_checker::history::{
    CallError, CallOutcome, CallResponse, ClientCall, RecordedConsent, RecordedEventOutcome, UserListCall, UserListKind,
};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

/// The number of users, which all clients share.
const USER_COUNT: u64 = 10;
pub const ITEM_COUNT: u64 = 16;
/// The timeout of a call. It is longer than an election and shorter than a gateway's write deadline.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_millis(4_000);
/// The range of a client's pause between two calls, in milliseconds.
const PAUSE_MS: (u64, u64) = (30, 150);
/// The size of a long attribute, which every format accepts.
const LONG_ATTRIBUTE_BYTES: usize = 2_000;
/// The percentage of calls that write a profile with long attributes, in runs that use them.
const LONG_PROFILE_PERCENT: u8 = 10;
/// The random draw, out of 100, that selects a profile write.
const PUT_USER: u64 = 86;
/// The number of times that an event is resent, with the same id, after a rejection or an unknown outcome.
const MAX_RESENDS: u32 = 3;
/// The number of acknowledged events that a client remembers in order to resend them much later.
const MAX_REMEMBERED_EVENTS: usize = 40;
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The time from the start of a pause to its take-down, which is longer than a heartbeat interval.
const TAKE_DOWN_DELAY: Duration = Duration::from_millis(400);
/// The time for which a node is queried after a pause.
const CATCH_UP_TIME: Duration = Duration::from_millis(500);

/// A simulated client that makes random calls and records them in the history.
pub struct SimClient {
    pub number: u32,
    pub http_client: http::HttpClient,
    /// The nodes that the client may call, with their query addresses.
    pub gateways: Vec<(MemberName, String)>,
    /// The nodes that are gone for good and get no more calls, as behind a load balancer. Empty until healing.
    pub lost_nodes: Rc<RefCell<Vec<MemberName>>>,
    pub links: NetworkLinks,
    pub recorder: HistoryRecorder,
    pub rng: SimRng,
    /// The number of long attributes in each profile that the client writes, in addition to one short attribute.
    pub long_attribute_count: usize,
    /// The client stops when this is set.
    pub should_stop: Rc<Cell<bool>>,
    /// The most recently acknowledged events, oldest first.
    pub acked: VecDeque<ClientCall>,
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
    (0..USER_COUNT).map(user)
}

impl SimClient {
    /// Enables the recommendation store and creates the items. One client calls this at the start of a run.
    pub async fn prepare(&mut self) {
        let items = (0..ITEM_COUNT)
            .map(|number| ClientCall::PutItem { item: item(number), title: format!("item {number} first") });
        for call in std::iter::once(ClientCall::SetSchema { weight: 1 }).chain(items) {
            for _ in 0..20 {
                if matches!(self.call(call.clone()).await, CallOutcome::Ok(_)) {
                    break;
                }
            }
        }
    }

    /// Makes random calls until the client is asked to stop.
    pub async fn run(mut self) {
        let mut sent_count = 0;
        let mut session = None;
        while !self.should_stop.get() {
            let pause = PAUSE_MS.0 + self.rng.below(PAUSE_MS.1 - PAUSE_MS.0);
            tokio::time::sleep(Duration::from_millis(pause)).await; // simulated: the client's think time
            let draw = if self.long_attribute_count > 0 && self.rng.with_probability_percent(LONG_PROFILE_PERCENT) {
                PUT_USER
            } else {
                self.rng.below(100)
            };
            match draw {
                0..=1 => self.resend_acked_events(None).await,
                2..=3 => self.delete_acked_event().await,
                4..=48 => {
                    let batch = 1 + self.rng.below(3);
                    let calls = (0..batch).map(|_| self.random_event(&mut sent_count)).collect();
                    self.send_events(calls).await;
                }
                49..=54 => self.request_user_lists(&mut sent_count).await,
                55..=67 => {
                    let session_token = if self.rng.with_probability_percent(50) { session.take() } else { None };
                    let user = user(self.rng.below(USER_COUNT));
                    let n = 5;
                    let call = ClientCall::Recommend { user, n, exclude: BTreeSet::new(), session: session_token };
                    let outcome = self.call(call).await;
                    if let CallOutcome::Ok(CallResponse::Recommendations(recommendation)) = outcome {
                        session = recommendation.session;
                    }
                }
                draw => {
                    let call = self.random_other_call(draw);
                    let outcome = self.call(call.clone()).await;
                    if let (ClientCall::EraseUser { user }, CallOutcome::Ok(_)) = (&call, outcome) {
                        self.resend_acked_events(Some(user)).await;
                    }
                }
            }
        }
    }

    /// Takes an item down whenever a node is paused, and asks that node for the whole catalog as soon as it resumes.
    pub async fn take_down_during_pauses(mut self) {
        let all_gateways = self.gateways.clone();
        let mut items = Vec::from_iter((ITEM_COUNT..).map(item).take(all_gateways.len()));
        for item in &items {
            self.call(ClientCall::PutItem { item: item.clone(), title: item.clone() }).await;
        }
        while !self.should_stop.get() {
            tokio::time::sleep(PAUSE_POLL_INTERVAL).await; // simulated: until a node is paused
            let Some(paused) = all_gateways.iter().find(|(_, addr)| !self.is_up(addr)) else { continue };
            let Some(item) = items.pop() else { return };
            tokio::time::sleep(TAKE_DOWN_DELAY).await; // simulated: older heartbeats pile up
            self.gateways = all_gateways.iter().filter(|gateway| *gateway != paused).cloned().collect();
            self.call(ClientCall::TakeDown { item }).await;

            self.gateways = vec![paused.clone()];
            let popular = ClientCall::Popular { n: 2 * ITEM_COUNT as u32 };
            // The first request waits in the node's socket.
            self.call(popular.clone()).await;
            let resumed_at = tokio::time::Instant::now();
            while resumed_at.elapsed() < CATCH_UP_TIME {
                self.call(popular.clone()).await;
                tokio::time::sleep(PAUSE_POLL_INTERVAL).await; // simulated: the client's think time
            }
        }
    }

    /// Requests items to buy again, items bought together or a list with reserved positions, or a page of several.
    async fn request_user_lists(&mut self, sent_count: &mut u64) {
        *sent_count += 1;
        let page_id = format!("c{}-{sent_count}", self.number);
        let user = user(self.rng.below(USER_COUNT));
        let all_lists = [
            UserListKind::BuyAgain {},
            UserListKind::BoughtTogether { item: item(self.rng.below(ITEM_COUNT)) },
            UserListKind::WithReserve { items: (0..4).map(|_| item(self.rng.below(ITEM_COUNT))).collect() },
            // This list is requested only as the last row of a page.
            UserListKind::Search { items: (0..ITEM_COUNT).step_by(2).map(item).collect() },
        ];
        let lists = match self.rng.below(4) as usize {
            3 => &all_lists[..],
            index => &all_lists[index..=index],
        };
        let rows = UserListCall::for_request(&user, lists, 4, &page_id);
        let calls: Vec<ClientCall> = rows.iter().cloned().map(ClientCall::UserList).collect();
        if let [call] = &calls[..] {
            self.call(call.clone()).await;
        } else {
            let body = UserListCall::page_body(&Vec::from_iter(&rows));
            let decode = |response: &_| response_decoder::decode_row_outcomes(&calls, response);
            self.post_batch(&calls, "/v1/recommend:rows", &body, decode).await;
        }
    }

    /// Resends up to ten acknowledged events, as a late import would. If a user is given, only their events are resent.
    async fn resend_acked_events(&mut self, only_user: Option<&str>) {
        let is_wanted = |call: &&ClientCall| only_user.is_none() || call.user() == only_user;
        let old: Vec<ClientCall> = self.acked.iter().filter(is_wanted).take(10).cloned().collect();
        if !old.is_empty() {
            self.send_events(old).await;
        }
    }

    /// Deletes a random acknowledged event.
    async fn delete_acked_event(&mut self) {
        if self.acked.is_empty() {
            return;
        }
        let index = self.rng.below(self.acked.len() as u64) as usize;
        if let Some(ClientCall::Event { event_id, user, .. }) = self.acked.remove(index) {
            self.call(ClientCall::DeleteEvent { event_id, user }).await;
        }
    }

    pub(crate) fn random_event(&mut self, sent_count: &mut u64) -> ClientCall {
        *sent_count += 1;
        ClientCall::Event {
            event_id: format!("c{}-{sent_count}", self.number),
            user: user(self.rng.below(USER_COUNT)),
            item: item(self.rng.below(ITEM_COUNT)),
            event_type: "like".to_owned(),
        }
    }

    fn random_other_call(&mut self, draw: u64) -> ClientCall {
        let user = user(self.rng.below(USER_COUNT));
        let item = item(self.rng.below(ITEM_COUNT));
        match draw {
            68 => ClientCall::ReadSchema {},
            69 => ClientCall::SetSchema { weight: 1 + self.rng.below(9) as u32 },
            70..=73 => ClientCall::SetConsent {
                user,
                consent: RecordedConsent {
                    collect: self.rng.with_probability_percent(80),
                    recommend: self.rng.with_probability_percent(60),
                    train: self.rng.with_probability_percent(50),
                },
            },
            74..=77 => ClientCall::ReadConsent { user },
            78..=81 => {
                let count = self.rng.below(4);
                let items = (0..count).map(|_| self::item(self.rng.below(ITEM_COUNT))).collect();
                ClientCall::SetBlocks { user, items }
            }
            82..=85 => ClientCall::ReadBlocks { user },
            87 => ClientCall::DeleteItem { item },
            PUT_USER => {
                let value = self.rng.below(1_000_000).to_string();
                let notes = (0..self.long_attribute_count)
                    .map(|number| (format!("note-{number}"), value.repeat(LONG_ATTRIBUTE_BYTES / value.len())));
                let attributes = notes.chain([("mark".to_owned(), value.clone())]).collect();
                ClientCall::PutUser { user, attributes }
            }
            88..=91 => ClientCall::ReadUser { user },
            92 => ClientCall::EraseUser { user },
            93 => ClientCall::TakeDown { item },
            94..=95 => ClientCall::Restore { item },
            96..=97 => ClientCall::PutItem { item, title: format!("title {}", self.rng.below(1_000_000)) },
            98 => ClientCall::ReadItem { item },
            _ => ClientCall::Popular { n: 5 },
        }
    }

    fn random_gateway(&mut self) -> (MemberName, String) {
        self.gateways.retain(|(member, _)| !self.lost_nodes.borrow().contains(member));
        let index = self.rng.below(self.gateways.len() as u64) as usize;
        self.gateways[index].clone()
    }

    /// Makes one call through a random gateway, and records it in the history.
    pub async fn call(&mut self, call: ClientCall) -> CallOutcome {
        let (gateway, addr) = self.random_gateway();
        let (method, path, body) = encode_request(&call);
        let id = self.recorder.record_call(self.number, gateway, call.clone());
        let is_up = self.is_up(&addr);
        let result = self.send_request(&addr, method, &path, body.as_ref()).await;
        let outcome = match result {
            Ok(response) => response_decoder::decode_outcome(&call, &response),
            Err(failure) => self.failure_outcome(&failure, is_up && self.is_up(&addr)),
        };
        self.recorder.record_return(id, outcome.clone());
        outcome
    }

    /// Sends a batch of events, and retries those that were rejected or whose outcome is unknown.
    pub(crate) async fn send_events(&mut self, mut calls: Vec<ClientCall>) {
        for _ in 0..=MAX_RESENDS {
            let outcomes = self.post_events(&calls).await;
            let is_new = |outcome: &CallOutcome| {
                matches!(outcome, CallOutcome::Ok(CallResponse::Event { outcome: RecordedEventOutcome::Accepted, .. }))
            };
            let new = calls.iter().zip(&outcomes).filter(|(_, outcome)| is_new(outcome));
            self.acked.extend(new.map(|(call, _)| call.clone()));
            self.acked.drain(..self.acked.len().saturating_sub(MAX_REMEMBERED_EVENTS));
            let needs_retry = |outcome: &CallOutcome| !matches!(outcome, CallOutcome::Ok(_));
            let unacked = calls.into_iter().zip(&outcomes).filter(|(_, outcome)| needs_retry(outcome));
            calls = unacked.map(|(call, _)| call).collect();
            if calls.is_empty() || self.should_stop.get() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50 + self.rng.below(200))).await; // simulated: retry backoff
        }
    }

    async fn post_events(&mut self, calls: &[ClientCall]) -> Vec<CallOutcome> {
        // Few requests are deferred, because each stops its client for up to a second.
        let defer = matches!(calls.first(), Some(ClientCall::Event { event_id, .. }) if event_id.ends_with("37"));
        let body = json!({ "events": calls.iter().filter_map(event_json).collect::<Vec<Value>>(), "defer": defer });
        let decode = |response: &_| response_decoder::decode_event_outcomes(calls.len(), response);
        self.post_batch(calls, "/v1/events", &body, decode).await
    }

    /// Makes several calls in one request through a random gateway, and records each in the history.
    async fn post_batch(
        &mut self,
        calls: &[ClientCall],
        path: &str,
        body: &Value,
        decode: impl Fn(&http::HttpResponse) -> Vec<CallOutcome>,
    ) -> Vec<CallOutcome> {
        let (gateway, addr) = self.random_gateway();
        let ids: Vec<u64> =
            calls.iter().map(|call| self.recorder.record_call(self.number, gateway, call.clone())).collect();
        let is_up = self.is_up(&addr);
        let outcomes = match self.send_request(&addr, "POST", path, Some(body)).await {
            Ok(response) => decode(&response),
            Err(failure) => vec![self.failure_outcome(&failure, is_up && self.is_up(&addr)); calls.len()],
        };
        for (id, outcome) in ids.into_iter().zip(&outcomes) {
            self.recorder.record_return(id, outcome.clone());
        }
        outcomes
    }

    /// Sends a request without recording it, and returns the response's body if it succeeded.
    pub(crate) async fn send(
        &self,
        addr: &str,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, String> {
        match self.send_request(addr, method, path, body.as_ref()).await {
            Ok(response) if response.status == 200 => Ok(response.body),
            Ok(response) => Err(format!("{method} {path} on {addr}: {} {}", response.status, response.body)),
            Err(failure) => Err(format!("{method} {path} on {addr}: {}", failure.kind)),
        }
    }

    async fn send_request(
        &self,
        addr: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<http::HttpResponse, HttpFailure> {
        http::send_request(&self.http_client, addr, method, path, body, CALL_TIMEOUT).await
    }

    /// Returns true if a process is listening at this address.
    fn is_up(&self, addr: &str) -> bool {
        let host = addr.split(':').next().and_then(|host| host.parse().ok());
        host.is_some_and(|host: IpAddr| self.links.machine(host) == MachineState::Up)
    }

    fn failure_outcome(&self, failure: &HttpFailure, was_up: bool) -> CallOutcome {
        let error = CallError { is_gateway_down: !was_up, ..CallError::new(failure.kind, "") };
        if failure.is_unsent { CallOutcome::Rejected(error) } else { CallOutcome::Unknown(error) }
    }
}

fn event_json(call: &ClientCall) -> Option<Value> {
    match call {
        ClientCall::Event { event_id, user, item, event_type } => {
            Some(json!({ "event_id": event_id, "user_id": user, "item_id": item, "type": event_type }))
        }
        _ => None,
    }
}

/// Encodes a call as HTTP method, path and body.
fn encode_request(call: &ClientCall) -> (&'static str, String, Option<Value>) {
    match call {
        ClientCall::Event { .. } => ("POST", "/v1/events".to_owned(), Some(json!({ "events": [event_json(call)] }))),
        ClientCall::SetConsent { user, consent } => {
            let RecordedConsent { collect, recommend, train } = consent;
            let body = json!({ "collect": collect, "recommend": recommend, "train": train });
            ("PUT", format!("/v1/users/{user}/consent"), Some(body))
        }
        ClientCall::DeleteEvent { event_id, user } => ("DELETE", format!("/v1/users/{user}/events/{event_id}"), None),
        ClientCall::SetSchema { weight } => {
            let like = json!({ "meaning": "positive", "weight": weight, "hides": "always" });
            // Fatigue stays off, because the checkers expect the items of a response to be sorted by score.
            // Likes count as purchases, so that there are items to buy again.
            let store = json!({ "keep_days": 30, "fatigue": 0, "purchases": ["like"] });
            // No event has this type. It makes the leaders scan for expired events, which must not delete any others.
            let glance = json!({ "meaning": "neutral", "keep_days": 1 });
            let schema = json!({ "types": { "like": like, "glance": glance }, "recommendations": store });
            ("PUT", "/v1/schema".to_owned(), Some(schema))
        }
        ClientCall::ReadSchema {} => ("GET", "/v1/schema".to_owned(), None),
        ClientCall::ReadConsent { user } => ("GET", format!("/v1/users/{user}/consent"), None),
        ClientCall::SetBlocks { user, items } => {
            ("PUT", format!("/v1/users/{user}/blocks"), Some(json!({ "item_ids": items })))
        }
        ClientCall::ReadBlocks { user } => ("GET", format!("/v1/users/{user}/blocks"), None),
        ClientCall::PutUser { user, attributes } => {
            ("PUT", format!("/v1/users/{user}"), Some(json!({ "attributes": attributes })))
        }
        ClientCall::ReadUser { user } => ("GET", format!("/v1/users/{user}"), None),
        ClientCall::EraseUser { user } => ("DELETE", format!("/v1/users/{user}"), None),
        ClientCall::PutItem { item, title } => ("PUT", format!("/v1/items/{item}"), Some(json!({ "title": title }))),
        ClientCall::FindItems { title } => ("GET", format!("/v1/items?title={title}"), None),
        ClientCall::ReadItem { item } => ("GET", format!("/v1/items/{item}"), None),
        ClientCall::DeleteItem { item } => ("DELETE", format!("/v1/items/{item}"), None),
        ClientCall::TakeDown { item } => ("POST", format!("/v1/items/{item}:take-down"), None),
        ClientCall::Restore { item } => ("POST", format!("/v1/items/{item}:restore"), None),
        ClientCall::Recommend { user, n, exclude, session } => {
            let mut body = json!({ "user_id": user, "n": n, "exclude_ids": exclude });
            if let Some(session) = session {
                body["session"] = json!(session);
            }
            ("POST", "/v1/recommend".to_owned(), Some(body))
        }
        ClientCall::Similar { item, n } => ("GET", format!("/v1/items/{item}/similar?n={n}"), None),
        ClientCall::Popular { n } => ("GET", format!("/v1/popular?n={n}"), None),
        ClientCall::Trending { n } => ("GET", format!("/v1/trending?n={n}"), None),
        ClientCall::UserList(call) => ("POST", "/v1/recommend".to_owned(), Some(call.request_body())),
        ClientCall::ReadMetadata {} => ("GET", "/v1/cluster".to_owned(), None),
        ClientCall::Activate { version } => ("POST", format!("/v1/models/{version}:activate"), Some(json!({}))),
        ClientCall::RollBack {} => ("POST", "/v1/models:rollback".to_owned(), Some(json!({}))),
        ClientCall::Train {} => ("POST", "/v1/jobs".to_owned(), Some(json!({}))),
    }
}
