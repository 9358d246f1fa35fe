//! Which group a connector joins, and what it does if its position is out of range, expired or another cluster's.

use super::fixture::{Connector, MockKafka, connector_command, numbered_event, small_cluster, stored_numbers};
use crate::support::eventually;
use docent_chaos::test_cluster::TestCluster;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use std::ops::Range;

/// The default group of release 0.3.0.
const SHARED_GROUP: &str = "docent-clicks";

fn produce(kafka: &MockKafka, partition: i32, numbers: Range<i64>) {
    numbers.for_each(|number| kafka.send("clicks", partition, numbered_event(number).to_string()));
    kafka.flush();
}

/// Returns new brokers with these events in the topic's only partition. They have no offsets, as after those expired.
fn brokers_with(numbers: Range<i64>) -> MockKafka {
    let kafka = MockKafka::start(1, &[("clicks", 1)]);
    produce(&kafka, 0, numbers);
    kafka
}

/// Reads the topic to its end, and returns the number of records.
#[track_caller]
fn read(cluster: &TestCluster, kafka: &MockKafka, flags: &str) -> u64 {
    let arguments = format!("clicks --until-end {flags}");
    Connector::run(&mut connector_command(cluster, &kafka.address(), &arguments))["records"].as_u64().unwrap()
}

#[test]
fn an_offset_beyond_the_end_is_replaced_without_waiting_for_an_exit_or_a_record() {
    let cluster = TestCluster::start(&small_cluster()).unwrap();
    let empty = brokers_with(0..0);
    empty.commit("moved", "clicks", 1_000);
    read(&cluster, &empty, "--group moved");
    assert_eq!(empty.committed_count("moved", "clicks", 1), 0);

    let kafka = brokers_with(0..5);
    kafka.commit("moved", "clicks", 1_000);
    let mut connector = Connector::spawn(&mut connector_command(&cluster, &kafka.address(), "clicks --group moved"));
    eventually("the group has committed the end", || kafka.committed_count("moved", "clicks", 1) == 5);
    connector.assert_running();
    assert_eq!(stored_numbers(&cluster), [0, 1, 2, 3, 4]);
}

#[test]
fn a_group_that_started_at_the_end_skips_nothing_once_its_offsets_have_expired() {
    let cluster = TestCluster::start(&small_cluster()).unwrap();
    for flags in ["--start latest", "--start latest --group named"] {
        assert_eq!(read(&cluster, &brokers_with(0..2), flags), 0);
        // The topic has also got another partition meanwhile.
        let kafka = MockKafka::start(1, &[("clicks", 2)]);
        produce(&kafka, 0, 2..4);
        produce(&kafka, 1, 4..5);
        assert_eq!(read(&cluster, &kafka, flags), 3, "{flags}");
    }
}

#[test]
fn only_the_cluster_that_read_as_the_shared_group_continues_at_its_position() {
    let production = TestCluster::start(&small_cluster()).unwrap();
    let staging = production.start_another(&small_cluster()).unwrap();
    let kafka = brokers_with(0..3);
    assert_eq!(read(&production, &kafka, &format!("--group {SHARED_GROUP}")), 3);
    produce(&kafka, 0, 3..5);

    assert_eq!(read(&staging, &kafka, ""), 5);
    assert_eq!(kafka.committed_count(SHARED_GROUP, "clicks", 1), 3);
    assert_eq!(read(&production, &kafka, "--start latest"), 2);
    assert_eq!(read(&production, &kafka, ""), 0);
    let retired = production.run_cli_unchecked(&["connect", "retire", &format!("kafka {SHARED_GROUP}")]).unwrap();
    assert!(!retired.status.success(), "the status must no longer expect the shared group");
}

#[test]
fn a_restored_copy_has_its_own_group_and_gets_what_arrived_after_the_backup() {
    let original = TestCluster::start(&small_cluster()).unwrap();
    let kafka = brokers_with(0..0);
    assert_eq!(read(&original, &kafka, "--start latest"), 0);
    let folder = original.dir().join("out").display().to_string();
    original.run_cli(&["backup", "create", &folder, "--name", "monday"]).unwrap();
    produce(&kafka, 0, 0..2);

    let copy = original.start_another(&small_cluster()).unwrap();
    copy.run_cli(&["backup", "restore", &format!("{folder}/monday")]).unwrap();
    assert_eq!(read(&copy, &kafka, "--start latest"), 2);
    assert_eq!(read(&original, &kafka, "--start latest"), 2);
}

#[test]
fn a_default_group_that_the_brokers_deny_is_named() {
    let cluster = TestCluster::start(&small_cluster()).unwrap();
    let kafka = brokers_with(0..1);
    let denials = [RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED; 1_000];
    kafka.brokers.request_errors(RDKafkaApiKey::FindCoordinator, &denials);
    let exit = Connector::spawn(&mut connector_command(&cluster, &kafka.address(), "clicks --until-end")).wait();
    assert!(exit.code != Some(0) && exit.log.contains("deny access to group docent-clicks."), "{}", exit.log);
}
