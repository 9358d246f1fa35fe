//! Tests the ingestion of events: their order and outcomes, stubs for new items, and the number of proposals.

use crate::fake_cluster::*;
use docent_api::events::ListImpressions;
use docent_gateway::data::events::{EventInput, EventResult};
use docent_gateway::data::write_queue;
use docent_gateway::state::known_items::LocalItems;
use docent_gateway::{Gateway, GatewaySettings};
use docent_proto::internal::shard::ShardRequest;
use docent_transport::HandlerGroups;
use docent_types::command::{ItemCommand, UserCommand, UserOutcome};
use docent_types::*;
use futures::future::join_all;
use std::sync::Arc;

const FORMATS: [u8; 2] = [codec::MIN_PEER_FORMAT, codec::FORMAT_VERSION];

fn event(user: &str, item: &str, id: &str) -> EventInput {
    EventInput {
        event_id: Some(id.to_owned()),
        user_id: user.to_owned(),
        item_id: item.to_owned(),
        ..EventInput::default()
    }
}

async fn ingest(gateway: &Gateway, events: Vec<EventInput>) -> Vec<EventResult> {
    gateway.events().ingest_events(events, false).await.unwrap().results
}

fn outcome_names(results: &[EventResult]) -> Vec<&'static str> {
    results.iter().map(|result| result.outcome.name()).collect()
}

/// Returns the shard and the number of events of each append that the cluster received.
fn append_sizes(fake: &FakeCluster) -> Vec<(ShardId, usize)> {
    let append = |request: &ShardRequest| match request {
        ShardRequest::WriteUsers { shard, command } => match command.innermost() {
            UserCommand::AppendEvents { events, .. } => Some((*shard, events.event_count())),
            UserCommand::Append { events, .. } | UserCommand::ReplaceEvents { events } => Some((*shard, events.len())),
            _ => None,
        },
        _ => None,
    };
    fake.requests(append).into_iter().map(|(_, append)| append).collect()
}

fn requested_stub_count(fake: &FakeCluster) -> usize {
    let stub_count = |request: &ShardRequest| match request {
        ShardRequest::WriteItems { command: ItemCommand::CreateStubs { item_ids, .. }, .. } => Some(item_ids.len()),
        _ => None,
    };
    fake.requests(stub_count).into_iter().map(|(_, count)| count).sum()
}

#[tokio::test]
async fn a_bad_event_rejects_only_itself_and_results_keep_the_order() {
    let fake = FakeCluster::new();
    let batch = vec![
        event("ann", "i1", "a"),
        event("", "i1", "b"),
        event("ann", "i1", "a"),
        EventInput { value: Some(f32::INFINITY), ..event("bob", "i1", "c") },
        EventInput { timestamp_ms: Some(i64::MAX), ..event("bob", "i1", "d") },
        EventInput { event_id: None, ..event("bob", "new item", "") },
    ];
    let results = ingest(&fake.gateway(), batch).await;
    assert_eq!(outcome_names(&results), ["accepted", "rejected", "duplicate", "rejected", "rejected", "accepted"]);
    let field = |i: usize| results[i].outcome.error().and_then(|error| error.field.clone()).unwrap();
    assert_eq!([field(1), field(3), field(4)], ["events[1].user_id", "events[3].value", "events[4].timestamp"]);
    assert_eq!(results[0].log_position.unwrap().shard, shard_for_id(Keyspace::Users, "ann"));
    assert!(results[1].log_position.is_none());
    assert!(
        fake.state().items.contains_key(&item_id("new item")),
        "the gateway should create a stub for the unknown item"
    );
}

#[tokio::test(start_paused = true)]
async fn a_full_batch_takes_one_proposal_per_shard_and_known_items_get_no_second_stub() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let batch = || (0..10_000).map(|i| event(&format!("u{i}"), &format!("i{}", i % 90), "e")).collect::<Vec<_>>();
    let results = ingest(&gateway, batch()).await;
    assert!(results.iter().all(|result| result.outcome.name() == "accepted"));
    let appends = append_sizes(&fake);
    assert_eq!(appends.len(), 8);
    assert_eq!(appends.iter().map(|(_, events)| events).sum::<usize>(), 10_000);
    assert_eq!(requested_stub_count(&fake), 90);
    let results = ingest(&gateway, batch()).await;
    assert!(results.iter().all(|result| result.outcome.name() == "duplicate"));
    assert_eq!(requested_stub_count(&fake), 90);
}

#[tokio::test(start_paused = true)]
async fn no_stub_is_requested_for_an_item_that_a_local_replica_knows() {
    struct ReplicasWithLamp;

    impl LocalItems for ReplicasWithLamp {
        fn knows_all(&self, _: ShardId, item_ids: &[ItemId]) -> bool {
            item_ids.iter().all(|item_id| item_id.as_str() == "lamp")
        }
    }

    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let replicas = Arc::new(ReplicasWithLamp);
    gateway.set_local_items(&replicas);
    ingest(&gateway, vec![event("ann", "lamp", "a")]).await;
    assert_eq!(requested_stub_count(&fake), 0);
    ingest(&gateway, vec![event("ann", "desk", "b")]).await;
    assert_eq!(requested_stub_count(&fake), 1);
}

#[tokio::test]
async fn a_batch_over_the_limit_is_rejected_entirely() {
    let fake = FakeCluster::new();
    let error = fake.gateway().events().ingest_events(vec![event("u", "i", "e"); 10_001], false).await.unwrap_err();
    assert_eq!((error.kind, error.field.as_deref()), (ErrorKind::Invalid, Some("events")));
    assert!(fake.state().request_log.is_empty());
}

#[tokio::test]
async fn an_append_whose_response_is_lost_is_retried_and_deduplicated() {
    let fake = FakeCluster::new();
    fake.state().lose_next_response.insert(shard_for_id(Keyspace::Users, "ann"));
    let results = ingest(&fake.gateway(), vec![event("ann", "i1", "a")]).await;
    assert_eq!(
        outcome_names(&results),
        ["duplicate"],
        "the retry should be a duplicate, because the first attempt stored the event"
    );
    assert_eq!(fake.state().stored_events.len(), 1);
}

/// Returns two users on different shards.
fn two_users() -> (String, String) {
    let first_shard = shard_for_id(Keyspace::Users, "u0");
    let other = (1..).map(|i| format!("u{i}")).find(|id| shard_for_id(Keyspace::Users, id) != first_shard);
    ("u0".to_owned(), other.unwrap())
}

#[tokio::test]
async fn a_failing_shard_does_not_affect_the_events_of_other_shards() {
    let fake = FakeCluster::new();
    let (failing_user, healthy_user) = two_users();
    let shard = shard_for_id(Keyspace::Users, &failing_user);
    fake.state().leaders.remove(&shard);
    let results = ingest(&fake.gateway(), vec![event(&failing_user, "i1", "x"), event(&healthy_user, "i1", "x")]).await;
    assert_eq!(outcome_names(&results), ["rejected", "accepted"]);
    assert_eq!(results[0].outcome.error().unwrap().kind, ErrorKind::Unavailable);
}

#[tokio::test]
async fn an_append_to_a_hanging_shard_ends_as_unknown() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    gateway.events().ingest_events(vec![event("ann", "i1", "warm")], false).await.unwrap();
    fake.state().hanging.extend((1..=5).map(NodeId));
    let results = ingest(&gateway, vec![event("ann", "i1", "a")]).await;
    assert_eq!(outcome_names(&results), ["unknown"]);
    assert_eq!(results[0].outcome.error().unwrap().kind, ErrorKind::Unknown);
}

#[tokio::test]
async fn the_request_fails_as_overloaded_if_every_event_does() {
    let fake = FakeCluster::new();
    let shards: Vec<ShardId> = fake
        .state()
        .metadata
        .collections
        .default_collection()
        .shards_in_keyspace(Keyspace::Users)
        .map(|shard| shard.id)
        .collect();
    fake.state().write_errors = shards.into_iter().map(|shard| (shard, Error::overloaded("full", 70))).collect();
    let batch = (0..20).map(|i| event(&format!("u{i}"), "i1", "e")).collect();
    let error = fake.gateway().events().ingest_events(batch, false).await.unwrap_err();
    assert_eq!((error.kind, error.retry_after_ms), (ErrorKind::Overloaded, Some(70)));
}

#[tokio::test]
async fn an_event_is_stored_even_if_its_stub_cannot_be_created() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Items, "new item");
    fake.state().leaders.remove(&shard);
    let gateway = fake.gateway();
    let other = (0..).map(|i| format!("n{i}")).find(|id| shard_for_id(Keyspace::Items, id) != shard).unwrap();
    let results = ingest(&gateway, vec![event("ann", "new item", "a"), event("ann", &other, "b")]).await;
    assert_eq!(outcome_names(&results), ["accepted", "accepted"]);
    assert!(fake.state().items.contains_key(&item_id(&other)));
    fake.state().leaders = FakeCluster::new().state().leaders.clone();
    gateway.events().ingest_events(vec![event("ann", "new item", "c")], false).await.unwrap();
    assert!(fake.state().items.contains_key(&item_id("new item")), "the next event should retry creating the stub");
}

#[tokio::test]
async fn an_event_that_is_not_stored_creates_no_stub() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    gateway.events().ingest_events(vec![event("ann", "i1", "a")], false).await.unwrap();
    let stubs_before = requested_stub_count(&fake);
    assert_eq!(outcome_names(&ingest(&gateway, vec![event("ann", "a duplicate's", "a")]).await), ["duplicate"]);
    fake.state().users.get_mut(&user_id("ann")).unwrap().consent.collect = false;
    assert_eq!(
        outcome_names(&ingest(&gateway, vec![event("ann", "an opted-out user's", "a")]).await),
        ["not_collected"]
    );
    gateway.users().delete_user(user_id("ann")).await.unwrap();
    let old = EventInput { timestamp_ms: Some(1), ..event("ann", "an erased user's", "a") };
    assert_eq!(outcome_names(&ingest(&gateway, vec![old]).await), ["erased"]);
    assert_eq!(requested_stub_count(&fake), stubs_before);
}

#[tokio::test]
async fn an_erased_user_does_not_come_back_with_old_events() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let old = EventInput { timestamp_ms: Some(1_600_000_000_000), ..event("ann", "i1", "a") };
    assert_eq!(outcome_names(&ingest(&gateway, vec![old.clone()]).await), ["accepted"]);
    gateway.users().delete_user(user_id("ann")).await.unwrap();
    assert_eq!(outcome_names(&ingest(&gateway, vec![old]).await), ["erased"]);
    assert!(fake.state().stored_events.is_empty());
}

#[tokio::test]
async fn events_too_large_for_one_proposal_are_split_and_results_keep_their_order() {
    let fake = FakeCluster::new();
    let context = || (0..5).map(|i| (format!("k{i}"), "v".repeat(2_000))).collect();
    let large = |i: u32| EventInput { context: context(), ..event("ann", "i1", &format!("e{}", i % 599)) };
    // The last event repeats the id of the first, and goes into another proposal.
    let results = ingest(&fake.gateway(), (0..600).map(large).collect()).await;
    assert!(results[..599].iter().all(|result| result.outcome.name() == "accepted"));
    assert_eq!(results[599].outcome.name(), "duplicate");
    assert!(results.is_sorted_by_key(|result| result.log_position.unwrap().index));
    let bytes = |request: &ShardRequest| match request {
        ShardRequest::WriteUsers { .. } => Some(codec::encode(request).len()),
        _ => None,
    };
    let proposals: Vec<usize> = fake.requests(bytes).into_iter().map(|(_, bytes)| bytes).collect();
    assert_eq!(proposals.len(), 3, "6 MB: {proposals:?}");
    assert!(proposals.iter().all(|bytes| *bytes <= MAX_PROPOSAL_BYTES), "{proposals:?}");
}

#[tokio::test]
async fn impressions_are_packed_in_hundreds() {
    for format in FORMATS {
        let fake = FakeCluster::new();
        fake.state().metadata.upgrade.finalized_format = Some(format);
        let list = ListImpressions {
            user_id: "ann".to_owned(),
            recommendation_id: "list".to_owned(),
            item_ids: (0..150).map(|number| format!("i{number}")).collect(),
            ..ListImpressions::default()
        };
        let lists = vec![
            ListImpressions { positions: vec![1], ..list.clone() },
            ListImpressions { user_id: String::new(), ..list.clone() },
            list,
        ];
        let results = fake.gateway().events().ingest_with_impressions(Vec::new(), lists, false).await.unwrap().results;
        assert_eq!(outcome_names(&results), ["rejected", "rejected", "accepted"]);
        let fields = Vec::from_iter(results.iter().filter_map(|result| result.outcome.error()?.field.as_deref()));
        assert_eq!(fields, ["impressions[0].positions", "impressions[1].user_id"]);
        assert_eq!(append_sizes(&fake).iter().map(|(_, count)| count).sum::<usize>(), 2);
    }
}

fn imported_events() -> Vec<EventInput> {
    let imported = |id| EventInput { import: Some(1), timestamp_ms: Some(1_600_000_000_000), ..event("ann", "i1", id) };
    ["a", "b", "a"].map(imported).to_vec()
}

/// Sends the batch through a new gateway, as a client's retry may.
async fn import(fake: &FakeCluster, batch_key: u64, events: Vec<EventInput>) -> Vec<&'static str> {
    let gateway = fake.gateway();
    outcome_names(&gateway.events().with_batch_key(batch_key).ingest_events(events, true).await.unwrap().results)
}

#[tokio::test]
async fn an_import_takes_one_round_and_only_its_own_retry_gets_the_first_outcomes() {
    for format in FORMATS {
        let fake = FakeCluster::new();
        fake.state().metadata.upgrade.finalized_format = Some(format);
        for _ in 0..2 {
            assert_eq!(import(&fake, 7, imported_events()).await, ["accepted", "accepted", "duplicate"]);
        }
        assert_eq!(import(&fake, 8, imported_events()).await, ["duplicate"; 3]);
        assert_eq!(import(&fake, 7, imported_events().split_off(1)).await, ["duplicate"; 2]);
        assert_eq!(fake.state().user_write_outcomes.len(), 3, "a duplicate should not be sent again");
    }
}

#[tokio::test]
async fn a_remembered_failure_does_not_block_the_retry_of_a_batch() {
    for failure in [UserOutcome::Superseded, UserOutcome::Events(Vec::new())] {
        let fake = FakeCluster::new();
        import(&fake, 7, imported_events()).await;
        fake.state().stored_events.clear();
        fake.state().user_write_outcomes.values_mut().for_each(|outcome| *outcome = failure.clone());
        assert_eq!(import(&fake, 7, imported_events()).await, ["accepted", "accepted", "duplicate"]);
    }
}

#[tokio::test]
async fn before_an_upgrade_is_finalized_undated_rows_are_first_sent_as_those_of_a_source() {
    let mut events = imported_events();
    events[0].context.insert(legacy::reserved_keys::UNDATED_KEY.to_owned(), "1".to_owned());
    assert_first_sent_as_rows(events).await;
}

#[tokio::test]
async fn before_an_upgrade_is_finalized_the_shard_sees_the_own_times_of_a_clients_replacements() {
    let events = imported_events().into_iter().map(|event| EventInput { import: None, ..event });
    assert_first_sent_as_rows(events.collect()).await;
}

async fn assert_first_sent_as_rows(events: Vec<EventInput>) {
    let fake = FakeCluster::new();
    fake.state().metadata.upgrade.finalized_format = Some(codec::MIN_PEER_FORMAT);
    assert_eq!(import(&fake, 7, events).await, ["accepted", "accepted", "duplicate"]);
    let source_appends = fake.requests(|request| match request {
        ShardRequest::WriteUsers { command, .. } => match command.innermost() {
            UserCommand::Append { received_ms, .. } => Some(*received_ms),
            _ => None,
        },
        _ => None,
    });
    assert_eq!(source_appends[0].1, legacy::SOURCE_APPEND_RECEIVED_MS);
    assert_eq!(append_sizes(&fake).last().unwrap().1, 1, "the duplicate may be a correction");
}

#[tokio::test]
async fn a_long_event_id_waits_for_the_upgrade_to_be_finalized() {
    for (format, outcome) in [(codec::MIN_PEER_FORMAT, "rejected"), (codec::FORMAT_VERSION, "accepted")] {
        let fake = FakeCluster::new();
        fake.state().metadata.upgrade.finalized_format = Some(format);
        let mut events = imported_events();
        events.truncate(2);
        events[0].event_id = Some("e".repeat(65));
        assert_eq!(import(&fake, 7, events).await, [outcome, "accepted"]);
    }
}

async fn ingest_deferred(gateway: &Gateway, events: Vec<EventInput>) -> Vec<EventResult> {
    gateway.events().with_deferral(true).ingest_events(events, false).await.unwrap().results
}

#[tokio::test(start_paused = true)]
async fn deferred_requests_hold_no_slot_share_an_entry_and_get_their_own_outcomes() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway_with(GatewaySettings { writes_in_flight_max: 1, ..open_port_settings() });
    let batches = [["a", "b"], ["b", "c"], ["d", "urgent"]].map(|ids| ids.map(|id| event("ann", "i1", id)).to_vec());
    let deferred = join_all(batches.map(|events| ingest_deferred(&gateway, events)));
    let overtake_and_flush = async {
        tokio::time::sleep(std::time::Duration::from_millis(1)).await; // The clock is paused.
        assert!(append_sizes(&fake).is_empty());
        assert_eq!(outcome_names(&ingest(&gateway, vec![event("ann", "i1", "urgent")]).await), ["accepted"]);
        gateway.drain();
        write_queue::flush(&gateway).await;
    };
    let (results, ()) = tokio::join!(deferred, overtake_and_flush);
    let outcomes: Vec<_> = results.iter().map(|results| outcome_names(results)).collect();
    assert_eq!(outcomes, [["accepted", "accepted"], ["duplicate", "accepted"], ["accepted", "duplicate"]]);
    assert_eq!(append_sizes(&fake).last().unwrap().1, 6);
}

/// No writer runs here, so an event that was queued would get the outcome `unknown`.
#[tokio::test(start_paused = true)]
async fn events_are_not_deferred_near_their_deadline_or_by_a_stopping_node() {
    for (write_deadline_ms, is_draining) in [(1_500, false), (10_000, true)] {
        let fake = FakeCluster::new();
        let gateway = fake.gateway_with(GatewaySettings { write_deadline_ms, ..settings() });
        if is_draining {
            gateway.drain();
        }
        assert_eq!(outcome_names(&ingest_deferred(&gateway, vec![event("ann", "i1", "a")]).await), ["accepted"]);
    }
}
