//! Ingestion of events: their order and outcomes, stubs for new items, and the number of proposals.

use crate::world::*;
use docent_gateway::data::events::{EventInput, EventResult};
use docent_proto::internal::shard::ShardRequest;
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::*;

fn draft(user: &str, item: &str, id: &str) -> EventInput {
    EventInput {
        event_id: Some(id.to_owned()),
        user_id: user.to_owned(),
        item_id: item.to_owned(),
        ..EventInput::default()
    }
}

fn names(results: &[EventResult]) -> Vec<&'static str> {
    results.iter().map(|result| result.outcome.name()).collect()
}

fn appends(fake: &FakeCluster) -> Vec<(ShardId, usize)> {
    let append = |request: &ShardRequest| match request {
        ShardRequest::WriteUsers { shard, command: UserCommand::Append { events, .. } } => Some((*shard, events.len())),
        _ => None,
    };
    fake.requests(append).into_iter().map(|(_, append)| append).collect()
}

fn ensures(fake: &FakeCluster) -> usize {
    let ensure = |request: &ShardRequest| match request {
        ShardRequest::WriteItems { command: ItemCommand::CreateStubs { item_ids, .. }, .. } => Some(item_ids.len()),
        _ => None,
    };
    fake.requests(ensure).into_iter().map(|(_, count)| count).sum()
}

#[tokio::test]
async fn a_bad_event_rejects_only_itself_and_results_keep_the_order() {
    let fake = FakeCluster::new();
    let batch = vec![
        draft("ann", "i1", "a"),
        draft("", "i1", "b"),
        draft("ann", "i1", "a"),
        EventInput { value: Some(f32::INFINITY), ..draft("bob", "i1", "c") },
        EventInput { timestamp_ms: Some(i64::MAX), ..draft("bob", "i1", "d") },
        EventInput { event_id: None, ..draft("bob", "new item", "") },
    ];
    let results = fake.gateway().ingest_events(batch, false).await.unwrap().results;
    assert_eq!(names(&results), ["accepted", "rejected", "duplicate", "rejected", "rejected", "accepted"]);
    let field = |i: usize| results[i].outcome.error().and_then(|error| error.field.clone()).unwrap();
    assert_eq!([field(1), field(3), field(4)], ["events[1].user_id", "events[3].value", "events[4].timestamp"]);
    assert_eq!(results[0].log_position.unwrap().shard, shard_for_id(Keyspace::Users, "ann"));
    assert!(results[1].log_position.is_none());
    assert!(fake.state().things.contains_key(&item_id("new item")), "a stub was made");
}

#[tokio::test]
async fn a_full_batch_takes_one_proposal_per_shard_and_known_items_get_no_second_stub() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let batch = || (0..10_000).map(|i| draft(&format!("u{i}"), &format!("i{}", i % 90), "e")).collect::<Vec<_>>();
    assert!(
        gateway
            .ingest_events(batch(), false)
            .await
            .unwrap()
            .results
            .iter()
            .all(|result| result.outcome.name() == "accepted")
    );
    let appends = appends(&fake);
    assert_eq!(appends.len(), 8);
    assert_eq!(appends.iter().map(|(_, events)| events).sum::<usize>(), 10_000);
    assert_eq!(ensures(&fake), 90);
    assert!(
        gateway
            .ingest_events(batch(), false)
            .await
            .unwrap()
            .results
            .iter()
            .all(|result| result.outcome.name() == "duplicate")
    );
    assert_eq!(ensures(&fake), 90);
}

#[tokio::test]
async fn a_batch_over_the_limit_is_rejected_entirely() {
    let fake = FakeCluster::new();
    let error = fake.gateway().ingest_events(vec![draft("u", "i", "e"); 10_001], false).await.unwrap_err();
    assert_eq!((error.kind, error.field.as_deref()), (ErrorKind::Invalid, Some("events")));
    assert!(fake.state().log.is_empty());
}

#[tokio::test]
async fn an_append_whose_response_is_lost_is_retried_and_deduplicated() {
    let fake = FakeCluster::new();
    fake.state().lose_answer.insert(shard_for_id(Keyspace::Users, "ann"));
    let results = fake.gateway().ingest_events(vec![draft("ann", "i1", "a")], false).await.unwrap().results;
    assert_eq!(names(&results), ["duplicate"], "it is kept, once");
    assert_eq!(fake.state().kept.len(), 1);
}

/// Returns two users on different shards.
fn two_users() -> (String, String) {
    let of = |i: u32| format!("u{i}");
    let other = (1..).map(of).find(|id| shard_for_id(Keyspace::Users, id) != shard_for_id(Keyspace::Users, "u0"));
    (of(0), other.unwrap())
}

#[tokio::test]
async fn a_failing_shard_does_not_affect_the_events_of_other_shards() {
    let fake = FakeCluster::new();
    let (a, b) = two_users();
    let shard = shard_for_id(Keyspace::Users, &a);
    fake.state().leaders.remove(&shard);
    let results =
        fake.gateway().ingest_events(vec![draft(&a, "i1", "x"), draft(&b, "i1", "x")], false).await.unwrap().results;
    assert_eq!(names(&results), ["rejected", "accepted"]);
    assert_eq!(results[0].outcome.error().unwrap().kind, ErrorKind::Unavailable);
}

#[tokio::test]
async fn an_append_to_a_hanging_shard_ends_as_unknown() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    gateway.ingest_events(vec![draft("ann", "i1", "warm")], false).await.unwrap();
    fake.state().hanging.extend((1..=5).map(NodeId));
    let results = gateway.ingest_events(vec![draft("ann", "i1", "a")], false).await.unwrap().results;
    assert_eq!(names(&results), ["unknown"]);
    assert_eq!(results[0].outcome.error().unwrap().kind, ErrorKind::Unknown);
}

#[tokio::test]
async fn the_request_fails_as_overloaded_if_every_event_does() {
    let fake = FakeCluster::new();
    let shards: Vec<ShardId> = fake.state().catalog.shards_in_keyspace(Keyspace::Users).map(|shard| shard.id).collect();
    fake.state().refuse_writes = shards.into_iter().map(|shard| (shard, Error::overloaded("full", 70))).collect();
    let batch = (0..20).map(|i| draft(&format!("u{i}"), "i1", "e")).collect();
    let error = fake.gateway().ingest_events(batch, false).await.unwrap_err();
    assert_eq!((error.kind, error.retry_after_ms), (ErrorKind::Overloaded, Some(70)));
}

#[tokio::test]
async fn an_event_is_stored_even_if_its_stub_cannot_be_created() {
    let fake = FakeCluster::new();
    let shard = shard_for_id(Keyspace::Items, "new item");
    fake.state().leaders.remove(&shard);
    let gateway = fake.gateway();
    let other = (0..).map(|i| format!("n{i}")).find(|id| shard_for_id(Keyspace::Items, id) != shard).unwrap();
    let results = gateway
        .ingest_events(vec![draft("ann", "new item", "a"), draft("ann", &other, "b")], false)
        .await
        .unwrap()
        .results;
    assert_eq!(names(&results), ["accepted", "accepted"]);
    assert!(fake.state().things.contains_key(&item_id(&other)));
    fake.state().leaders = FakeCluster::new().state().leaders.clone();
    gateway.ingest_events(vec![draft("ann", "new item", "c")], false).await.unwrap();
    assert!(fake.state().things.contains_key(&item_id("new item")), "the next event tries again");
}

#[tokio::test]
async fn an_event_that_is_not_stored_creates_no_stub() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let of = |item: &str| draft("ann", item, "a");
    gateway.ingest_events(vec![of("i1")], false).await.unwrap();
    let made = ensures(&fake);
    assert_eq!(names(&gateway.ingest_events(vec![of("a duplicate's")], false).await.unwrap().results), ["duplicate"]);
    fake.state().users.get_mut(&user_id("ann")).unwrap().consent.collect = false;
    assert_eq!(
        names(&gateway.ingest_events(vec![of("an opted-out user's")], false).await.unwrap().results),
        ["not_collected"]
    );
    gateway.delete_user(user_id("ann")).await.unwrap();
    let old = EventInput { timestamp_ms: Some(1), ..of("an erased user's") };
    assert_eq!(names(&gateway.ingest_events(vec![old], false).await.unwrap().results), ["erased"]);
    assert_eq!(ensures(&fake), made);
}

#[tokio::test]
async fn an_erased_user_does_not_come_back_with_old_events() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway();
    let old = EventInput { timestamp_ms: Some(1_600_000_000_000), ..draft("ann", "i1", "a") };
    assert_eq!(names(&gateway.ingest_events(vec![old.clone()], false).await.unwrap().results), ["accepted"]);
    gateway.delete_user(user_id("ann")).await.unwrap();
    assert_eq!(names(&gateway.ingest_events(vec![old], false).await.unwrap().results), ["erased"]);
    assert!(fake.state().kept.is_empty());
}

#[tokio::test]
async fn events_too_large_for_one_proposal_are_split_and_results_keep_their_order() {
    let fake = FakeCluster::new();
    let context = || (0..5).map(|i| (format!("k{i}"), "v".repeat(2_000))).collect();
    let large = |i: u32| EventInput { context: context(), ..draft("ann", "i1", &format!("e{}", i % 599)) };
    // The last event repeats the id of the first, and goes into another proposal.
    let results = fake.gateway().ingest_events((0..600).map(large).collect(), false).await.unwrap().results;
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
