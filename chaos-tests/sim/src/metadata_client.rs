//! The client that changes the cluster metadata before, during and after a disaster. It creates and removes keys and
//! scenarios, imports events, and changes the schema.

use crate::collections;
use crate::member::{HostTask, MemberHandle, in_collection};
use crate::recorder::HistoryRecorder;
use crate::workload::{self, CALL_TIMEOUT, SimClient};
use docent_checker::MemberName;
use docent_checker::collections::DEFAULT_COLLECTION;
use docent_checker::history::{CallOutcome, CallResponse, ClientCall, Observation, RecordedEventOutcome};
use docent_gateway::Gateway;
use docent_gateway::data::events::{EventIngester, EventInput, IngestOutcome};
use docent_handlers::imports::ImportHandlers;
use docent_types::import::ImportEntry;
use futures::FutureExt;
use serde_json::json;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The longest pause between two changes, in milliseconds.
const MAX_PAUSE_MS: u64 = 300;
/// The most objects that a run creates, which keeps it below the limits on keys, scenarios and listed imports.
const MAX_OBJECTS: u64 = 100;

/// A key or a scenario whose creation was acknowledged.
struct RemovableObject {
    name: String,
    /// The path to which its `DELETE` request goes.
    path: String,
}

/// Makes random changes of the cluster metadata, and records them in the history.
pub struct MetadataClient {
    client: SimClient,
    /// The nodes, in whose processes imports run.
    nodes: Vec<MemberHandle>,
    /// Oldest first, so that removals tend to hit what an old copy still has.
    removable: VecDeque<RemovableObject>,
    object_count: u64,
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

impl MetadataClient {
    pub fn new(client: SimClient, nodes: Vec<MemberHandle>) -> MetadataClient {
        MetadataClient { client, nodes, removable: VecDeque::new(), object_count: 0 }
    }

    /// Makes changes until the client is asked to stop.
    pub async fn run(mut self) {
        while !self.client.should_stop.get() && self.object_count < MAX_OBJECTS {
            let (_, addr) = self.client.rng.pick(&self.client.gateways).clone();
            match self.client.rng.below(10) {
                0..=2 => self.create_key(&addr).await,
                3..=4 => self.create_scenario(&addr).await,
                5..=6 => self.remove_oldest(&addr).await,
                7..=8 => self.start_import(),
                _ => {
                    let weight = 1 + self.client.rng.below(9) as u32;
                    self.client.call(ClientCall::SetSchema { weight }).await;
                }
            }
            let pause = Duration::from_millis(self.client.rng.below(MAX_PAUSE_MS));
            tokio::time::sleep(pause).await; // simulated: the client's think time
        }
    }

    fn next_name(&mut self, kind: &str) -> String {
        self.object_count += 1;
        format!("{kind}-{}", self.object_count)
    }

    async fn create_key(&mut self, addr: &str) {
        // A cluster key lists the keys of all collections, so their names must differ.
        let name = self.next_name(&format!("{}-key", self.client.http_client.collection));
        let body = json!({ "name": name, "roles": ["query"] });
        if let Ok(response) = self.client.send(addr, "POST", "/v1/keys", Some(body)).await {
            let path = format!("/v1/keys/{}", response["key"]["id"].as_str().unwrap_or_default());
            self.record_creation(RemovableObject { name, path });
        }
    }

    async fn create_scenario(&mut self, addr: &str) {
        let name = self.next_name("scenario");
        let path = format!("/v1/scenarios/{name}");
        if self.client.send(addr, "PUT", &path, Some(json!({ "n": 5 }))).await.is_ok() {
            self.record_creation(RemovableObject { name, path });
        }
    }

    fn record_creation(&mut self, object: RemovableObject) {
        let created = Observation::MetadataCreated { object: object.name.clone(), import_number: None };
        self.client.recorder.observe(now(), created);
        self.removable.push_back(object);
    }

    async fn remove_oldest(&mut self, addr: &str) {
        let Some(RemovableObject { name, path }) = self.removable.pop_front() else { return };
        let is_acked = self.client.send(addr, "DELETE", &path, None).await.is_ok();
        self.client.recorder.observe(now(), Observation::MetadataRemoved { object: name, is_acked });
    }

    fn start_import(&mut self) {
        let name = self.next_name("import");
        let node = self.client.rng.pick(&self.nodes);
        let import =
            EventImport { name, node: node.member, client: self.client.number, recorder: self.client.recorder.clone() };
        node.send_task(in_collection(self.client.http_client.collection, import.into_task()));
    }
}

/// An import of one event. The import's name also serves as the ids of the event and of its user.
struct EventImport {
    name: String,
    node: MemberName,
    client: u32,
    recorder: HistoryRecorder,
}

impl EventImport {
    fn into_task(self) -> HostTask {
        // An import that fails or times out promises nothing, and the outcome of its event stays unknown.
        Box::new(move |gateway| tokio::time::timeout(CALL_TIMEOUT, self.run(gateway)).map(drop).boxed())
    }

    async fn run(self, gateway: Gateway) -> docent_types::Result<()> {
        let EventImport { name, node, client, recorder } = self;
        let started_ms = gateway.clock().now_ms();
        let entry = ImportEntry { source: name.clone(), started_ms, ..ImportEntry::default() };
        let import_number = Some(ImportHandlers::new(&gateway).record_import(entry).await?.number);
        recorder.observe(now(), Observation::MetadataCreated { object: name.clone(), import_number });

        let item = workload::item(0);
        let event_type = "like".to_owned();
        let event = EventInput {
            event_id: Some(name.clone()),
            user_id: name.clone(),
            item_id: item.clone(),
            event_type: Some(event_type.clone()),
            import: import_number,
            ..EventInput::default()
        };
        let call = ClientCall::Event { event_id: name.clone(), user: name, item, event_type };
        let operation = recorder.record_call(client, node, call);
        let response = EventIngester::new(&gateway).ingest_events(vec![event], true).await?;
        if response.results.first().is_some_and(|result| result.outcome == IngestOutcome::Accepted) {
            let accepted = CallResponse::Event { outcome: RecordedEventOutcome::Accepted, position: None };
            recorder.record_return(operation, CallOutcome::Ok(accepted));
        }
        Ok(())
    }
}

/// Records the schema and the objects of each of the client's gateways, and then makes one change through each.
///
/// # Errors
/// Returns the first request that failed.
pub async fn audit(mut client: SimClient) -> Result<(), String> {
    let gateways = client.gateways.clone();
    for (member, addr) in &gateways {
        let objects = list_objects(&client, addr).await?;
        client.recorder.observe(now(), Observation::MetadataListed { member: *member, objects });
        client.gateways = vec![(*member, addr.clone())];
        client.call(ClientCall::ReadSchema {}).await;
    }
    for (member, addr) in &gateways {
        let path = format!("/v1/scenarios/audit-of-{member}");
        client.send(addr, "PUT", &path, Some(json!({ "n": 5 }))).await?;
        client.send(addr, "GET", &path, None).await?;
    }
    Ok(())
}

/// Returns the names of a node's active keys, scenarios, imports and temporary collections.
async fn list_objects(client: &SimClient, addr: &str) -> Result<BTreeSet<String>, String> {
    let keys = client.send(addr, "GET", "/v1/keys", None).await?;
    let scenarios = client.send(addr, "GET", "/v1/scenarios", None).await?;
    let imports = client.send(addr, "GET", "/v1/imports", None).await?;

    let mut names = BTreeSet::new();
    if client.http_client.collection == DEFAULT_COLLECTION {
        names = collections::list_temporary_collections(client, addr).await?;
    }
    for key in keys["keys"].as_array().into_iter().flatten().filter(|key| key["state"] == "active") {
        names.extend(key["name"].as_str().map(str::to_owned));
    }
    if let Some(scenarios) = scenarios["scenarios"].as_object() {
        names.extend(scenarios.keys().cloned());
    }
    for import in imports["imports"].as_array().into_iter().flatten() {
        names.extend(import["source"].as_str().map(str::to_owned));
    }
    Ok(names)
}
