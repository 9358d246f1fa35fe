//! The connector through outages of the cluster and of the brokers, kills and rebalances.

use super::fixture::{
    Connector, MockKafka, TIMEOUT, connector_command, logged_group, numbered_event, parse_lines, small_cluster,
    stored_numbers,
};
use crate::support::eventually;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::time::Duration;

const PARTITIONS: i32 = 6;
const ASSIGNED: &str = "docent_kafka_assigned_partitions";
const DUPLICATES: &str = "docent_kafka_outcomes_total{outcome=\"duplicate\"}";

/// Fills the topic `clicks`, and remembers what it holds.
#[derive(Default)]
struct TopicContents {
    /// The number of each event, once for each time that it must be stored.
    expected_numbers: Vec<i64>,
    next_number: i64,
    next_offsets: [i64; PARTITIONS as usize],
    /// The partition and the offset of each bad record.
    bad_records: BTreeSet<(i64, i64)>,
}

impl TopicContents {
    /// Produces `count` events. Half of them have an id. A few are sent twice, and a few bad records lie among them.
    fn produce(&mut self, kafka: &MockKafka, count: i64) {
        for number in self.next_number..self.next_number + count {
            let partition = (number / 2) as i32 % PARTITIONS;
            let has_id = number % 2 == 0;
            let mut event = numbered_event(number);
            if has_id {
                event["event_id"] = format!("event-{number}").into();
            }
            self.send(kafka, partition, &event.to_string());
            self.expected_numbers.push(number);
            if number % 101 == 0 {
                // A repeated id is the same event, whereas a repeated record without one is another.
                self.send(kafka, partition, &event.to_string());
                self.expected_numbers.extend((!has_id).then_some(number));
            }
            if number % 211 == 0 {
                self.bad_records.insert((partition.into(), self.next_offsets[partition as usize]));
                self.send(kafka, partition, "not JSON");
            }
        }
        self.next_number += count;
        kafka.flush();
    }

    fn send(&mut self, kafka: &MockKafka, partition: i32, value: &str) {
        kafka.send("clicks", partition, value);
        self.next_offsets[partition as usize] += 1;
    }

    fn record_count(&self) -> i64 {
        self.next_offsets.iter().sum()
    }

    /// Checks that the cluster has exactly the topic's events, and the dead-letter file exactly its bad records.
    fn assert_stored(&self, cluster: &TestCluster) {
        let stored = stored_numbers(cluster);
        let first_difference = stored.iter().zip(&self.expected_numbers).find(|(stored, sent)| stored != sent);
        assert_eq!((stored.len(), first_difference), (self.expected_numbers.len(), None));
        let letters = parse_lines(&std::fs::read_to_string(cluster.dir().join("docent-dead-letters.jsonl")).unwrap());
        let origins =
            letters.iter().map(|letter| (letter["partition"].as_i64().unwrap(), letter["offset"].as_i64().unwrap()));
        assert_eq!(origins.collect::<BTreeSet<_>>(), self.bad_records);
    }
}

/// Starts a connector with metrics and the cluster's file `kafka.properties`.
fn spawn_connector(cluster: &TestCluster, kafka: &MockKafka, flags: &str) -> Connector {
    let arguments = format!("clicks --properties kafka.properties --metrics-listen 127.0.0.1:0 {flags}");
    Connector::spawn(&mut connector_command(cluster, &kafka.address(), &arguments))
}

#[test]
fn an_outage_shows_as_lag_and_costs_no_record_and_no_rebalance_and_sigterm_commits() {
    const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);
    let mut cluster = TestCluster::start(&small_cluster()).unwrap();
    let kafka = MockKafka::start(1, &[("clicks", PARTITIONS)]);
    // Commits are so rare that only the one at the exit happens.
    let properties = format!(
        "session.timeout.ms={0}\nmax.poll.interval.ms={0}\nheartbeat.interval.ms=500\nauto.commit.interval.ms=3600000",
        MAX_POLL_INTERVAL.as_millis()
    );
    std::fs::write(cluster.dir().join("kafka.properties"), properties).unwrap();
    let mut connector = spawn_connector(&cluster, &kafka, "--batch 50");
    connector.wait_for_metric(ASSIGNED, |count| count > 0.0);

    cluster.nodes[0].kill().unwrap();
    let mut topic = TopicContents::default();
    topic.produce(&kafka, 1_000);
    connector.wait_for_metric("docent_kafka_errors_total{source=\"cluster\"}", |count| count > 0.0);
    std::thread::sleep(Duration::from_secs(3)); // until the connector has paused its partitions
    topic.produce(&kafka, 500);
    std::thread::sleep(MAX_POLL_INTERVAL - Duration::from_secs(1)); // until a member that did not poll would be out
    connector.wait_for_metric("docent_kafka_lag{", |lag| lag == topic.record_count() as f64);
    assert_eq!(connector.metric("docent_kafka_records_total"), Some(0.0));

    cluster.nodes[0].start().unwrap();
    connector.wait_for_metric("docent_kafka_records_total", |count| count >= topic.record_count() as f64);
    assert_eq!(connector.metric("docent_kafka_assignments_total"), Some(1.0), "{}", connector.log());
    connector.signal(Signal::SIGTERM);
    let exit = connector.wait();
    assert_eq!(exit.code, Some(0), "{}", exit.log);
    assert!(!exit.log.contains("user-"), "the log must hold no user id:\n{}", exit.log);
    assert_eq!(kafka.committed_count(logged_group(&exit.log), "clicks", PARTITIONS), topic.record_count());
    topic.assert_stored(&cluster);
}

/// `make test-kafka` sets `DOCENT_ROUNDS=36`, which gives 54 kills.
#[test]
fn the_stored_events_equal_the_topic_after_kills_of_connectors_and_nodes() {
    /// How long the mock brokers wait for a dead member. Each of their rebalances takes a second less. It must exceed
    /// the 3 s that they take to form a new group, or they drop its members without an answer.
    const SESSION_TIMEOUT: Duration = Duration::from_millis(3_500);
    let rounds: usize = std::env::var("DOCENT_ROUNDS").map_or(1, |text| text.parse().unwrap());
    let options = TestClusterOptions { coordinators: 1, user_shards: 3, item_shards: 1, ..Default::default() };
    let mut cluster = TestCluster::start(&options).unwrap();
    let kafka = MockKafka::start(3, &[("clicks", PARTITIONS)]);
    // With frequent commits, an offset that was released too early would be committed before the kill.
    let properties = format!(
        "session.timeout.ms={}\nmax.poll.interval.ms=20000\nheartbeat.interval.ms=200\n\
         auto.commit.interval.ms=20\nfetch.wait.max.ms=20",
        SESSION_TIMEOUT.as_millis()
    );
    std::fs::write(cluster.dir().join("kafka.properties"), properties).unwrap();
    let mut connectors: Vec<Connector> = (0..2).map(|_| spawn_connector(&cluster, &kafka, "--batch 200")).collect();
    let mut topic = TopicContents::default();
    let mut kill_count = 0;
    let mut duplicate_count = 0.0;

    for round in 0..rounds {
        // The victim has got partitions since the last kill, so there has been a rebalance.
        connectors.iter_mut().for_each(|connector| connector.wait_for_metric(ASSIGNED, |count| count > 0.0));
        let dead_node = (round % 2 == 0).then_some(round / 2 % 3);
        topic.produce(&kafka, 2_000);
        if let Some(node) = dead_node {
            cluster.nodes[node].kill().unwrap();
            kill_count += 1;
        }
        topic.produce(&kafka, 1_000);
        std::thread::sleep(Duration::from_millis(round as u64 * 37 % 250)); // so that kills hit different stages
        let mut victim = connectors.remove(0);
        victim.assert_running();
        duplicate_count += victim.metric(DUPLICATES).unwrap();
        drop(victim);
        kill_count += 1;
        connectors.push(spawn_connector(&cluster, &kafka, "--batch 200"));

        match round % 9 {
            // The survivor is frozen until the group has gone on without it, and wakes up with stale partitions.
            3 => {
                connectors[0].signal(Signal::SIGSTOP);
                connectors[1].wait_for_metric(ASSIGNED, |count| count == f64::from(PARTITIONS));
                connectors[0].signal(Signal::SIGCONT);
            }
            7 => {
                let broker = (round / 9 % 3 + 1) as i32;
                kafka.brokers.broker_down(broker).unwrap();
                std::thread::sleep(SESSION_TIMEOUT); // the length of the broker's outage
                kafka.brokers.broker_up(broker).unwrap();
            }
            _ => {}
        }
        if let Some(node) = dead_node {
            cluster.nodes[node].start().unwrap();
            cluster.wait_ready(TIMEOUT).unwrap();
        }
    }

    connectors[0].wait_for_metric("docent_kafka_assignments_total", |count| count > 0.0);
    let log = connectors[0].log();
    eventually("the group has committed everything", || {
        std::thread::sleep(Duration::from_millis(200)); // between lookups, each of which makes a new client
        kafka.committed_count(logged_group(&log), "clicks", PARTITIONS) == topic.record_count()
    });
    connectors.iter_mut().for_each(Connector::assert_running);
    topic.assert_stored(&cluster);
    println!(
        "{kill_count} kills, {} records, {} events stored, {} bad records; the killed connectors saw {duplicate_count} \
         duplicates",
        topic.record_count(),
        topic.expected_numbers.len(),
        topic.bad_records.len(),
    );
}
