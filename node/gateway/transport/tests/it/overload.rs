//! Tests what holds for a request that has to wait for a slot.

use crate::fake_cluster::*;
use docent_api::operations::Operation;
use docent_gateway::data::events::EventInput;
use docent_gateway::{Gateway, GatewaySettings};
use docent_proto::internal::shard::ShardRequest;
use docent_security::api_key::ApiKeySecret;
use docent_transport::HandlerGroups;
use docent_types::ErrorKind;
use docent_types::api_key::{ApiKeySpec, Role, RoleSet};
use docent_types::command::UserCommand;
use docent_types::query::RecommendRequest;
use docent_types::user::Consent;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const BUSY_MS: i64 = 800;

fn one_slot() -> GatewaySettings {
    GatewaySettings { in_flight_max: 1, writes_in_flight_max: 1, ..open_port_settings() }
}

/// Runs `request` while another `operation` holds the only slot for [`BUSY_MS`].
async fn run_behind<T>(gateway: &Gateway, operation: Operation, request: impl Future<Output = T>) -> T {
    let busy = gateway.admit(operation, async {
        tokio::time::sleep(Duration::from_millis(BUSY_MS as u64)).await; // the other request, on a paused clock
        Ok(())
    });
    let (result, output) = futures::future::join(busy, request).await;
    result.unwrap();
    output
}

#[tokio::test(start_paused = true)]
async fn a_query_waits_for_a_slot_for_at_most_half_of_its_deadline() {
    let gateway = FakeCluster::new().gateway_with(one_slot());
    for (deadline_ms, expected_error) in [(2_000, None), (1_000, Some(ErrorKind::Overloaded))] {
        let request = RecommendRequest { deadline_ms, ..request_for_user("ann", 3) };
        let result = run_behind(&gateway, Operation::Recommend, gateway.recommendations().recommend(request)).await;
        assert_eq!(result.err().map(|error| error.kind), expected_error);
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_list_that_waits_for_its_turn_does_not_delay_a_short_one() {
    let limits = GatewaySettings { active_queries_max: 1, large_queries_in_flight_max: 1, ..open_port_settings() };
    let gateway = FakeCluster::new().gateway_with(limits);
    let _other_long_list = gateway.acquire_list_permit(100, gateway.query_deadline(0)).await.unwrap();
    let mut long_list = gateway.recommendations().recommend(request_for_user("ann", 100));
    assert!(tokio::time::timeout(Duration::from_millis(10), &mut long_list).await.is_err());

    let short_list = RecommendRequest { deadline_ms: 200, ..request_for_user("ann", 3) };
    gateway.recommendations().recommend(short_list).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[expect(clippy::disallowed_methods, reason = "the test is about the order of tasks in the runtime")]
async fn long_lists_that_never_wait_for_a_shard_do_not_run_ahead_of_a_short_one() {
    let gateway = FakeCluster::new().gateway_with(open_port_settings());
    let mut long_lists = Vec::new();
    for _ in 0..10 {
        let gateway = gateway.clone();
        long_lists.push(tokio::spawn(async move {
            let _permit = gateway.acquire_list_permit(100, gateway.query_deadline(0)).await.unwrap();
        }));
    }
    let short_list = tokio::spawn(async move { long_lists.iter().filter(|list| list.is_finished()).count() });
    assert_eq!(short_list.await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_has_waited_for_a_slot_tells_the_shard_that_it_is_late() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway_with(one_slot());
    let write = gateway.users().set_consent(user_id("ann"), Consent::default());
    run_behind(&gateway, Operation::SetConsent, write).await.unwrap();
    let timings = fake.requests(|request| match request {
        ShardRequest::WriteUsers { command: UserCommand::Idempotent { timing, .. }, .. } => *timing,
        _ => None,
    });
    assert!(timings[0].1.is_late(), "{timings:?}");
}

#[tokio::test(start_paused = true)]
async fn an_event_that_has_waited_for_a_slot_gets_the_time_of_its_arrival() {
    let fake = FakeCluster::new();
    let gateway = fake.gateway_with(one_slot());
    let event = EventInput { user_id: "ann".to_owned(), item_id: "i1".to_owned(), ..EventInput::default() };
    run_behind(&gateway, Operation::IngestEvents, gateway.events().ingest_events(vec![event], false)).await.unwrap();
    let times = fake.requests(|request| match request {
        ShardRequest::WriteUsers { command: UserCommand::Append { events, .. }, .. } => Some(events[0].timestamp_ms),
        _ => None,
    });
    assert!(times[0].1 <= gateway.clock().now_ms() - BUSY_MS);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_revoked_during_the_wait_is_not_served() {
    let fake = FakeCluster::new();
    let secret = ApiKeySecret::generate().unwrap();
    let spec = ApiKeySpec { roles: RoleSet::of(&[Role::Query]), ..ApiKeySpec::default() };
    let key = spec.into_key(secret.id(), secret.hash(), 0).unwrap();
    fake.state().metadata.api_keys.insert(key.id, Arc::new(key));
    let (metadata, receiver) = watch::channel(Arc::new(fake.state().metadata.clone()));
    let gateway = fake.gateway_watching(one_slot(), receiver);
    let authorization = format!("Bearer {}", secret.reveal());
    let principal = gateway.authenticator().authenticate(Some(authorization.as_bytes()));
    let caller = gateway.with_principal(principal.unwrap());

    let query = async {
        let request = RecommendRequest { deadline_ms: 2_000, ..request_for_user("ann", 3) };
        let mut waiting = caller.recommendations().recommend(request);
        assert!(futures::poll!(&mut waiting).is_pending());
        metadata.send_modify(|metadata| {
            for key in Arc::make_mut(metadata).api_keys.values_mut() {
                Arc::make_mut(key).revoked_ms = Some(0);
            }
        });
        waiting.await
    };
    let error = run_behind(&gateway, Operation::Recommend, query).await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unauthenticated);
}
