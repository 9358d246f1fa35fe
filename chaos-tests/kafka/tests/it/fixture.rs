//! Mock brokers with a producer, and connector processes that read from them.

use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::message::OwnedMessage;
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{BaseProducer, BaseRecord, DefaultProducerContext, Producer};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde_json::{Value, json};
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// Far longer than any step takes.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);
/// The time of the first event of a test. Each further one is a millisecond later, which identifies it.
pub(super) const FIRST_EVENT_MS: i64 = 1_700_000_000_000;

/// Returns the options of the smallest cluster.
pub(super) fn small_cluster() -> TestClusterOptions {
    TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        ..TestClusterOptions::default()
    }
}

/// Returns the event with this number, without an id.
pub(super) fn numbered_event(number: i64) -> Value {
    let user_id = format!("user-{}", number % 997);
    let item_id = format!("item-{}", number % 499);
    json!({"user_id": user_id, "item_id": item_id, "type": "view", "timestamp": FIRST_EVENT_MS + number})
}

/// Mock brokers, which live in the test's process and serve other processes over TCP.
pub(super) struct MockKafka {
    // The producer must be dropped before the brokers.
    producer: BaseProducer,
    pub(super) brokers: MockCluster<'static, DefaultProducerContext>,
}

impl MockKafka {
    /// Starts brokers with topics, each given by its name and its number of partitions.
    pub(super) fn start(broker_count: i32, topics: &[(&str, i32)]) -> MockKafka {
        let brokers = MockCluster::new(broker_count).unwrap();
        for (topic, partition_count) in topics {
            brokers.create_topic(topic, *partition_count, 1).unwrap();
        }
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", brokers.bootstrap_servers()).set("enable.idempotence", "true");
        config.set("message.max.bytes", "4000000").set("queue.buffering.max.messages", "0");
        MockKafka { producer: config.create().unwrap(), brokers }
    }

    pub(super) fn address(&self) -> String {
        self.brokers.bootstrap_servers()
    }

    pub(super) fn client_config(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.address());
        config
    }

    /// Queues a record.
    pub(super) fn send_record(&self, record: BaseRecord<'_, [u8], [u8]>) {
        self.producer.send(record).map_err(|(error, _)| error).unwrap();
    }

    /// Queues a record without a key.
    pub(super) fn send(&self, topic: &str, partition: i32, value: impl AsRef<[u8]>) {
        self.send_record(BaseRecord::to(topic).partition(partition).payload(value.as_ref()));
    }

    /// Waits until the brokers have all queued records.
    pub(super) fn flush(&self) {
        self.producer.flush(TIMEOUT).unwrap();
    }

    /// Returns the first `count` records of a topic's first partition.
    pub(super) fn read(&self, topic: &str, count: usize) -> Vec<OwnedMessage> {
        let consumer: BaseConsumer = self.client_config().set("group.id", "reader").create().unwrap();
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_offset(topic, 0, Offset::Beginning).unwrap();
        consumer.assign(&partitions).unwrap();
        (0..count).map(|_| consumer.poll(TIMEOUT).expect("a record is missing").unwrap().detach()).collect()
    }

    /// Sets a group's offset in a topic's first partition.
    pub(super) fn commit(&self, group: &str, topic: &str, offset: i64) {
        let consumer: BaseConsumer = self.client_config().set("group.id", group).create().unwrap();
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_offset(topic, 0, Offset::Offset(offset)).unwrap();
        consumer.commit(&partitions, CommitMode::Sync).unwrap();
    }

    /// Returns the sum of a group's committed offsets, which without transactions is its number of finished records.
    pub(super) fn committed_count(&self, group: &str, topic: &str, partition_count: i32) -> i64 {
        let consumer: BaseConsumer = self.client_config().set("group.id", group).create().unwrap();
        let mut partitions = TopicPartitionList::new();
        partitions.add_partition_range(topic, 0, partition_count - 1);
        let committed = consumer.committed_offsets(partitions, TIMEOUT).unwrap();
        committed.elements().iter().map(|partition| partition.offset().to_raw().unwrap().max(0)).sum()
    }
}

/// Prepares `docent connect kafka` in the cluster's directory. `arguments` are separated by spaces.
pub(super) fn connector_command(cluster: &TestCluster, brokers: &str, arguments: &str) -> Command {
    let mut command = cluster.cli_command(&["connect", "kafka", "--output", "json", "--brokers", brokers]).unwrap();
    command.args(arguments.split_whitespace()).current_dir(cluster.dir()).env_remove("DOCENT_KAFKA_PASSWORD");
    command
}

/// Returns the group that a connector's log names.
#[track_caller]
pub(super) fn logged_group(log: &str) -> &str {
    let Some((_, rest)) = log.split_once(" as group ") else { panic!("no group in:\n{log}") };
    rest.split(';').next().unwrap()
}

/// Returns the JSON lines of a text.
pub(super) fn parse_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

pub(super) fn stored_events(cluster: &TestCluster) -> Vec<Value> {
    parse_lines(&cluster.run_cli(&["export", "events"]).unwrap())
}

/// Returns the time of an exported event in milliseconds.
pub(super) fn event_time_ms(event: &Value) -> i64 {
    event["timestamp"].as_i64().unwrap_or_else(|| panic!("no timestamp in {event}"))
}

/// Returns the sorted numbers of the stored events, which [`numbered_event`] made.
pub(super) fn stored_numbers(cluster: &TestCluster) -> Vec<i64> {
    let mut numbers = Vec::new();
    for event in stored_events(cluster) {
        let number = event_time_ms(&event) - FIRST_EVENT_MS;
        let sent = numbered_event(number);
        assert!(["user_id", "item_id", "type"].iter().all(|field| event[field] == sent[field]), "{event} for {sent}");
        numbers.push(number);
    }
    numbers.sort_unstable();
    numbers
}

/// A running connector. It is killed when it is dropped.
pub(super) struct Connector {
    child: Child,
    dir: tempfile::TempDir,
}

/// What a connector has left when it exited.
pub(super) struct ConnectorExit {
    pub(super) code: Option<i32>,
    /// The summary on standard output, or null if there is none.
    pub(super) summary: Value,
    pub(super) log: String,
}

impl Connector {
    pub(super) fn spawn(command: &mut Command) -> Connector {
        let dir = tempfile::tempdir().unwrap();
        command.stdout(File::create(dir.path().join("stdout")).unwrap());
        command.stderr(File::create(dir.path().join("stderr")).unwrap());
        Connector { child: command.spawn().unwrap(), dir }
    }

    /// Runs a connector that must succeed by itself, and returns its summary.
    #[track_caller]
    pub(super) fn run(command: &mut Command) -> Value {
        let exit = Connector::spawn(command).wait();
        assert_eq!(exit.code, Some(0), "{}", exit.log);
        exit.summary
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(self.path("stderr")).unwrap()
    }

    /// Returns the sum of a metric's series that start with `prefix`, or `None` if no metrics are served yet. The
    /// connector needs `--metrics-listen`.
    pub(super) fn metric(&self, prefix: &str) -> Option<f64> {
        let log = self.log();
        let (address, _) = log.split_once("serving metrics at http://")?.1.split_once("/metrics")?;
        let page = NodeClient::new(address).metrics().ok()?;
        let series = page.lines().filter(|line| line.starts_with(prefix));
        Some(series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum())
    }

    /// Waits until a metric satisfies a condition. Panics if the connector exits.
    #[track_caller]
    pub(super) fn wait_for_metric(&mut self, prefix: &str, condition: impl Fn(f64) -> bool) {
        let started = Instant::now();
        while !self.metric(prefix).is_some_and(&condition) {
            self.assert_running();
            assert!(started.elapsed() < TIMEOUT, "{prefix} is still {:?}:\n{}", self.metric(prefix), self.log());
            std::thread::sleep(Duration::from_millis(50)); // between polls of another process
        }
    }

    #[track_caller]
    pub(super) fn assert_running(&mut self) {
        assert_eq!(self.child.try_wait().unwrap(), None, "the connector has exited:\n{}", self.log());
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }

    /// Waits until the connector has exited.
    #[track_caller]
    pub(super) fn wait(self) -> ConnectorExit {
        self.wait_at_most(TIMEOUT)
    }

    #[track_caller]
    pub(super) fn wait_at_most(mut self, timeout: Duration) -> ConnectorExit {
        let started = Instant::now();
        let status = loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                break status;
            }
            assert!(started.elapsed() < timeout, "the connector has not exited:\n{}", self.log());
            std::thread::sleep(Duration::from_millis(10)); // between polls of another process
        };
        let summary = serde_json::from_slice(&std::fs::read(self.path("stdout")).unwrap()).unwrap_or_default();
        ConnectorExit { code: status.code(), summary, log: self.log() }
    }
}

impl Drop for Connector {
    fn drop(&mut self) {
        // Both fail only if the process has been waited for already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
