//! TLS, SASL and aborted transactions through the proxy, and what the connector says when it cannot connect.

use super::fixture::{
    Connector, MockKafka, TIMEOUT, connector_command, logged_group, numbered_event, small_cluster, stored_numbers,
};
use super::proxy::{self, FETCH_VERSION, PASSWORD, ProxyOptions, USERNAME};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use std::process::Command;

/// Starts a broker that the proxy understands, with the topic `clicks` of one partition.
fn start_broker() -> MockKafka {
    let kafka = MockKafka::start(1, &[("clicks", 1), ("dead", 1)]);
    kafka.brokers.apiversion(RDKafkaApiKey::Fetch, Some(0), Some(FETCH_VERSION)).unwrap();
    kafka
}

/// Runs a connector that must fail with this exit code and message, and returns its log.
#[track_caller]
fn assert_fails(command: &mut Command, code: i32, message: &str) -> String {
    let exit = Connector::spawn(command).wait();
    let last_line = exit.log.lines().last().unwrap_or_default();
    assert!(
        exit.code == Some(code) && last_line.contains(message),
        "{:?}, expected {message}:\n{}",
        exit.code,
        exit.log
    );
    exit.log
}

#[test]
fn only_committed_transactions_are_stored_over_tls_and_scram() {
    let cluster = TestCluster::start(&TestClusterOptions { is_secure: true, ..small_cluster() }).unwrap();
    let kafka = start_broker();
    let producer: BaseProducer = kafka.client_config().set("transactional.id", "shop").create().unwrap();
    producer.init_transactions(TIMEOUT).unwrap();
    for (numbers, is_committed) in [(0..3, true), (3..6, false), (6..9, true)] {
        producer.begin_transaction().unwrap();
        for number in numbers {
            let value = numbered_event(number).to_string();
            producer.send(BaseRecord::<(), _>::to("clicks").payload(&value)).unwrap();
        }
        producer.flush(TIMEOUT).unwrap();
        let ended =
            if is_committed { producer.commit_transaction(TIMEOUT) } else { producer.abort_transaction(TIMEOUT) };
        ended.unwrap();
    }

    // Each transaction takes three offsets for its records, and one for its marker.
    let options = ProxyOptions { needs_sasl: true, aborted_offsets: Some(4..=7), ..ProxyOptions::default() };
    let address = proxy::start(&kafka.address(), cluster.dir(), options);
    std::fs::write(cluster.dir().join("password"), format!("{PASSWORD}\n")).unwrap();
    // The mock broker writes its markers without a checksum.
    std::fs::write(cluster.dir().join("debug.properties"), "debug=security,conf\ncheck.crcs=false").unwrap();
    let arguments = format!(
        "clicks --until-end --broker-ca-file broker-ca.pem --sasl scram-sha-512 --sasl-username {USERNAME} \
         --sasl-password-file password --properties debug.properties --dead-letter-topic dead"
    );
    let exit = Connector::spawn(&mut connector_command(&cluster, &address, &arguments)).wait();
    assert_eq!(exit.code, Some(0), "{}", exit.log);
    assert!(exit.log.contains("SCRAM") && !exit.log.contains(PASSWORD), "{}", exit.log);
    assert_eq!(stored_numbers(&cluster), [0, 1, 2, 6, 7, 8]);
    assert_eq!(
        kafka.committed_count(logged_group(&exit.log), "clicks", 1),
        12,
        "the last marker must be committed too"
    );
}

#[test]
fn right_credentials_are_accepted_and_each_wrong_setting_has_its_message() {
    let cluster = TestCluster::start(&TestClusterOptions { require_keys: true, ..small_cluster() }).unwrap();
    let kafka = start_broker();
    kafka.send("clicks", 0, numbered_event(0).to_string());
    kafka.flush();

    let options = ProxyOptions { needs_sasl: true, ..ProxyOptions::default() };
    let address = proxy::start(&kafka.address(), cluster.dir(), options);
    for mechanism in ["plain", "scram-sha-256"] {
        let arguments =
            format!("clicks --dry-run --broker-ca-file broker-ca.pem --sasl {mechanism} --sasl-username {USERNAME}");
        let mut command = connector_command(&cluster, &address, &arguments);
        assert_fails(&mut command, 2, "sasl.password is missing");
        assert_eq!(Connector::run(command.env("DOCENT_KAFKA_PASSWORD", PASSWORD))["records"], 1);
        let log = assert_fails(command.env("DOCENT_KAFKA_PASSWORD", "hunter2"), 1, "refused the sign-in");
        assert!(!log.contains("hunter2"), "{log}");
    }

    let options = ProxyOptions { needs_client_certificate: true, ..ProxyOptions::default() };
    let address = proxy::start(&kafka.address(), cluster.dir(), options);
    let dry_run = |flags: &str| connector_command(&cluster, &address, &format!("clicks --dry-run {flags}"));
    let certificate = "--client-cert-file client.pem --client-key-file client.key";
    assert_eq!(Connector::run(&mut dry_run(&format!("--broker-ca-file broker-ca.pem {certificate}")))["records"], 1);
    assert_fails(&mut dry_run(certificate), 1, "certificate verify failed");

    let connect = |arguments: &str| connector_command(&cluster, &kafka.address(), arguments);
    assert_fails(&mut connector_command(&cluster, "127.0.0.1:1", "clicks --timeout 1"), 3, "Connection refused");
    assert_fails(&mut connect("clocks"), 1, "topic clocks does not exist");
    assert_fails(&mut connect("clicks --dead-letter-topic bad"), 1, "topic bad does not exist");
    assert_fails(&mut connect("clicks --dead-letter-file missing/dead"), 1, "cannot write dead letters");
    assert_fails(&mut connect("clicks --map user=who"), 2, "no field");
    assert_fails(connect("clicks").env_remove("DOCENT_KEY"), 1, "API key");
    let denial = RDKafkaRespErr::RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED;
    kafka.brokers.request_errors(RDKafkaApiKey::JoinGroup, &[denial]);
    assert_fails(&mut connect("clicks"), 1, "Group authorization failed");
}
