//! Tests which appends share a log entry.

use crate::fake_cluster::*;
use docent_gateway::Gateway;
use docent_gateway::data::events::{EventInput, EventResult};
use docent_gateway::data::write_queue;
use docent_runtime::{OnExit, Supervisor};
use docent_transport::HandlerGroups;
use docent_types::Keyspace;
use futures::future::join_all;
use std::time::Duration;

async fn ingest(gateway: &Gateway, user: &str, event_number: u32) -> Option<EventResult> {
    let event = EventInput {
        event_id: Some(format!("e{event_number}")),
        user_id: user.to_owned(),
        item_id: "i1".to_owned(),
        ..EventInput::default()
    };
    gateway.events().ingest_events(vec![event], false).await.ok()?.results.pop()
}

#[tokio::test(start_paused = true)]
async fn only_the_appends_of_a_busy_gateway_share_an_entry_and_a_shard_without_a_leader_fails_no_other() {
    let fake = FakeCluster::new();
    let anns_shard = shard_for_id(Keyspace::Users, "ann");
    let mut names = (0..100).map(|number| format!("user-{number}"));
    let stranded_user = names.find(|name| shard_for_id(Keyspace::Users, name) != anns_shard).unwrap();
    fake.state().leaders.remove(&shard_for_id(Keyspace::Users, &stranded_user));
    let gateway = fake.gateway();
    let supervisor = Supervisor::new();
    supervisor.spawn_cancellable("write queue", OnExit::Log, write_queue::run_writer(gateway.clone()));
    tokio::task::yield_now().await;

    let quiet = join_all([0, 1].map(|number| ingest(&gateway, "ann", number))).await;
    let quiet = Vec::from_iter(quiet.into_iter().map(Option::unwrap));
    assert_ne!(quiet[0].log_position, quiet[1].log_position);

    let stranded = join_all((0..10).map(|number| ingest(&gateway, &stranded_user, number)));
    let busy = async {
        tokio::time::sleep(Duration::from_millis(5)).await; // The clock is paused.
        join_all([2, 0, 3, 3].map(|number| ingest(&gateway, "ann", number))).await
    };
    let (_, busy) = tokio::join!(stranded, busy);
    let busy = Vec::from_iter(busy.into_iter().map(Option::unwrap));
    let outcomes = Vec::from_iter(busy.iter().map(|result| result.outcome.name()));
    assert_eq!(outcomes, ["accepted", "duplicate", "accepted", "duplicate"]);
    assert!(busy.iter().all(|result| result.log_position == busy[0].log_position));
}
