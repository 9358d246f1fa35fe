//! What the connector makes of records, and where it starts to read.

use super::fixture::{
    Connector, FIRST_EVENT_MS, MockKafka, TIMEOUT, connector_command, event_time_ms, logged_group, numbered_event,
    parse_lines, small_cluster, stored_events, stored_numbers,
};
use crate::support::{eventually, must};
use docent_chaos::test_cluster::{TestCluster, docent_binary};
use docent_chaos::{credentials, docs};
use rdkafka::Message;
use rdkafka::message::Headers;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use serde_json::{Value, json};
use std::process::Command;

const GUIDE: &str = "docs/kafka.md";

/// Runs a block of the guide, and returns its standard output and its log.
fn run_guide_block(name: &str, cluster: &TestCluster, kafka: &MockKafka) -> String {
    let script = docs::code_block(GUIDE, name).unwrap().replace("kafka-1:9092", &kafka.address());
    let path = format!("{}:{}", docent_binary().unwrap().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.args(["-euo", "pipefail", "-c", &script]).current_dir(cluster.dir()).env("PATH", path);
    let output = credentials::direct_cli_to(&mut shell, &cluster.addresses()).output().unwrap();
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[track_caller]
fn assert_counts(summary: &Value, expected: &[(&str, u64)]) {
    assert!(expected.iter().all(|(name, count)| summary[name] == *count), "expected {expected:?}: {summary}");
}

#[test]
fn good_records_are_stored_once_however_often_they_are_read_and_bad_ones_are_dead_letters() {
    let cluster = TestCluster::start(&small_cluster()).unwrap();
    let kafka = MockKafka::start(1, &[("clicks", 2)]);
    let example = docs::code_block(GUIDE, "record").unwrap();
    kafka.send("clicks", 0, &example);
    // Two equal records without an id or a time are two events.
    let untimed = br#"{"customer": {"id": "ben"}, "sku": "emma", "action": "view"}"#.as_slice();
    for _ in 0..2 {
        kafka.send_record(BaseRecord::to("clicks").partition(0).payload(untimed).timestamp(FIRST_EVENT_MS));
    }
    kafka.send("clicks", 0, [b"\0\0\0\0\x07", untimed].concat());
    kafka.send_record(BaseRecord::to("clicks").partition(0).key(b"tombstone".as_slice()));
    let huge = vec![b'x'; 2 << 20];
    let bad_values: [&[u8]; 5] = [b"", b"ada,dune", b"\0\0\0\0\x07\xff\x01", br#"{"customer": {"id": "eve"}}"#, &huge];
    bad_values.iter().for_each(|value| kafka.send("clicks", 0, value));
    kafka.flush();
    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        let producer: BaseProducer = kafka.client_config().set("compression.type", codec).create().unwrap();
        // A record is compressed only if that makes it smaller.
        let value = format!(r#"{{"customer": {{"id": "cleo"}}, "sku": "{codec}", "action": "view"}}{:2000}"#, "");
        producer.send(BaseRecord::<(), _>::to("clicks").partition(1).payload(&value)).unwrap();
        producer.flush(TIMEOUT).unwrap();
    }

    let preview = run_guide_block("dry-run", &cluster, &kafka);
    assert!(preview.contains("user ada, item dune, purchase") && preview.contains("5 would be dead"), "{preview}");
    assert_eq!(stored_events(&cluster), [] as [Value; 0]);
    assert_eq!(kafka.committed_count("docent-clicks", "clicks", 2), 0);

    let log = run_guide_block("until-end", &cluster, &kafka);
    let events = stored_events(&cluster);
    assert_eq!(events.len(), 8, "{events:#?}");
    assert_eq!(events.iter().filter(|event| event_time_ms(event) == FIRST_EVENT_MS).count(), 2);
    assert!(events.iter().any(|event| event["event_id"] == "order-17"));
    assert_eq!(kafka.committed_count(logged_group(&log), "clicks", 2), 14);
    let default_letters = std::fs::read_to_string(cluster.dir().join("docent-dead-letters.jsonl")).unwrap();
    assert!(default_letters.lines().count() == 5 && !default_letters.contains("eve"), "{default_letters}");

    // Another group reads everything again.
    let arguments = "clicks --map user_id=customer.id --until-end --group again --dead-letter-file dead.jsonl";
    let summary = Connector::run(&mut connector_command(&cluster, &kafka.address(), arguments));
    assert_counts(
        &summary,
        &[("records", 14), ("accepted", 0), ("duplicate", 8), ("dead_letters", 5), ("tombstones", 1)],
    );
    assert_eq!(stored_events(&cluster), events);
    let letters = parse_lines(&std::fs::read_to_string(cluster.dir().join("dead.jsonl")).unwrap());
    let reasons = ["is empty", "malformed JSON", "Avro", "item_id is missing", "malformed JSON"];
    for ((letter, reason), offset) in letters.iter().zip(reasons).zip(5..) {
        assert!(letter["reason"].as_str().unwrap().contains(reason) && letter["offset"] == offset, "{letter}");
    }
    assert_eq!(letters[1]["value"], "ada,dune");
    assert_eq!(letters[4]["too_large"], true);
}

#[test]
fn items_are_updated_in_order_lists_give_several_events_and_rejections_go_to_the_dead_letter_topic() {
    let cluster = TestCluster::start(&small_cluster()).unwrap();
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["item_attributes"] = json!({"stock": "number"});
    must(client.put("/v1/schema", &schema));

    let kafka = MockKafka::start(1, &[("books", 1), ("films", 1), ("customers", 1), ("orders", 1), ("dead", 1)]);
    kafka.send("books", 0, r#"{"sku": "dune", "name": "Dune"}"#);
    for stock in 1..=40 {
        kafka.send("books", 0, json!({"sku": "dune", "stock": stock}).to_string());
    }
    let rejected = br#"{"sku": "emma", "stock": "plenty"}"#.as_slice();
    kafka.send_record(BaseRecord::to("books").partition(0).key(b"emma".as_slice()).payload(rejected));
    // This is too large for the producer of dead letters, although the connector has kept it.
    kafka.send("books", 0, vec![b'x'; 1_020_000]);
    kafka.send("films", 0, r#"{"sku": "solaris", "name": "Solaris"}"#);
    kafka.send_record(BaseRecord::to("films").partition(0).key(b"solaris".as_slice()));
    kafka.send("customers", 0, r#"{"user_id": "ada", "country": "GB"}"#);
    // This has more events than a batch, two of which are equal, and an element without an item.
    kafka.send("orders", 0, r#"{"user": "ben", "lines": [{"sku": "a"}, {"sku": "a"}, {}, {"sku": "b"}]}"#);
    kafka.flush();

    let spawn = |arguments| Connector::spawn(&mut connector_command(&cluster, &kafka.address(), arguments));
    let items = spawn("books films --kind items --until-end --batch 3 --dead-letter-topic dead");
    let users = spawn("customers --kind users --until-end");
    let orders = spawn("orders --map item_id=lines.sku --type purchase --until-end --batch 2");
    assert_counts(&orders.wait().summary, &[("records", 1), ("accepted", 3), ("dead_letters", 1)]);
    assert_counts(&items.wait().summary, &[("accepted", 43), ("dead_letters", 2)]);
    assert_counts(&users.wait().summary, &[("accepted", 1)]);
    let dune = must(client.get("/v1/items/dune"));
    assert!(dune["title"] == "Dune" && dune["attributes"]["stock"].to_string().contains("40"), "{dune}");
    let solaris = must(client.get("/v1/items/solaris"));
    assert!(solaris["title"] == "Solaris" && !solaris["expires_at"].is_null(), "the tombstone hides {solaris}");
    assert_eq!(must(client.get("/v1/users/ada"))["attributes"]["country"], "GB");

    let letters = kafka.read("dead", 2);
    let header = |letter: &rdkafka::message::OwnedMessage, key: &str| {
        let found = letter.headers()?.iter().find(|header| header.key == key)?;
        String::from_utf8(found.value?.to_vec()).ok()
    };
    let letter_at =
        |offset: &str| letters.iter().find(|letter| header(letter, "docent.offset").unwrap() == offset).unwrap();
    assert_eq!((letter_at("41").key(), letter_at("41").payload()), (Some(b"emma".as_slice()), Some(rejected)));
    assert_eq!(header(letter_at("41"), "docent.topic").unwrap(), "books");
    assert!(header(letter_at("41"), "docent.reason").unwrap().contains("stock"));
    assert_eq!(header(letter_at("42"), "docent.too_large").unwrap(), "true");
}

#[test]
fn an_order_with_an_unknown_status_waits_for_the_answer_while_the_others_are_stored() {
    let cluster = TestCluster::start(&small_cluster()).unwrap();
    let kafka = MockKafka::start(1, &[("orders", 1)]);
    for (number, status) in [(1, "paid"), (2, "ready"), (3, "ready"), (4, "paid"), (3, "cancelled")] {
        let line = json!({"number": number, "line_id": number, "customer_id": "ada", "sku": "tea", "quantity": 1,
            "price": number, "status": status, "created_at": "2026-03-01T20:15:00Z"});
        kafka.send("orders", 0, line.to_string());
    }
    kafka.flush();
    let revenue = || -> f64 {
        let purchases = stored_events(&cluster).into_iter().filter(|event| event["type"] == "purchase");
        purchases.map(|event| event["value"].as_f64().unwrap()).sum()
    };
    let command = || connector_command(&cluster, &kafka.address(), "orders --map order_id=number");

    let exit = Connector::spawn(command().args(["--group=once", "--until-end"])).wait();
    assert!(exit.code == Some(2) && exit.log.contains("held back"), "{}", exit.log);
    assert!(exit.summary["warnings"].to_string().contains("ready"), "{}", exit.summary);
    assert_eq!((revenue(), kafka.committed_count("once", "orders", 1)), (5.0, 1));

    let connector = Connector::spawn(command().arg("--group=shop"));
    eventually("the log names the status", || connector.log().contains("ready"));
    eventually("the status names the problem", || {
        let output = cluster.cli_command(&["status"]).unwrap().output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("holds back")
    });
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["order_statuses"] = json!({"ready": "sale"});
    must(client.put("/v1/schema", &schema));
    eventually("all records are committed", || kafka.committed_count("shop", "orders", 1) == 5);
    assert_eq!(revenue(), 7.0);
    let letters = std::fs::read_to_string(cluster.dir().join("docent-dead-letters.jsonl"));
    assert_eq!(letters.unwrap_or_default(), "");
}

#[test]
fn a_group_that_started_at_the_end_misses_only_what_kafka_deleted_and_reports_that() {
    let cluster = TestCluster::start(&small_cluster()).unwrap();
    let kafka = MockKafka::start(1, &[("clicks", 2)]);
    kafka.send("clicks", 0, numbered_event(0).to_string());
    kafka.flush();
    let mut command = connector_command(&cluster, &kafka.address(), "clicks --start latest --until-end");
    assert_counts(&Connector::run(&mut command), &[("records", 0)]);

    kafka.send("clicks", 0, numbered_event(1).to_string());
    // The mock broker keeps 5 MiB of a partition, so these push their first ones out.
    for number in 2..=8 {
        kafka.send("clicks", 1, numbered_event(number).to_string() + &" ".repeat(1_000_000));
        kafka.flush();
    }
    let exit = Connector::spawn(&mut command).wait();
    assert_counts(&exit.summary, &[("offset_resets", 1)]);
    assert!(exit.log.contains("offset is out of range") && exit.log.contains("clicks [1]"), "{}", exit.log);
    assert_eq!(stored_numbers(&cluster), [1, 4, 5, 6, 7, 8]);
}

#[test]
fn each_collection_reads_the_whole_topic_and_is_named_in_its_dead_letters() {
    let cluster = TestCluster::start(&small_cluster()).unwrap();
    cluster.run_cli(&["collections", "create", "shop"]).unwrap();
    let shop_key = cluster.run_cli(&["keys", "create", "--role", "ingest", "--collection", "shop"]).unwrap();
    let kafka = MockKafka::start(1, &[("clicks", 1)]);
    kafka.send("clicks", 0, r#"{"user_id": "ada", "item_id": "dune"}"#);
    kafka.send("clicks", 0, "no JSON");
    kafka.flush();

    let command = || connector_command(&cluster, &kafka.address(), "clicks --until-end");
    let exit = Connector::spawn(command().env("DOCENT_KEY", shop_key.trim())).wait();
    assert_eq!(exit.code, Some(0), "{}", exit.log);
    assert_counts(&exit.summary, &[("accepted", 1)]);
    assert_eq!(stored_events(&cluster), [] as [Value; 0]);
    assert!(logged_group(&exit.log).starts_with("docent.shop.clicks."), "{}", exit.log);
    assert_eq!(kafka.committed_count(logged_group(&exit.log), "clicks", 1), 2);
    assert_counts(&Connector::run(&mut command()), &[("accepted", 1)]);

    let letters = parse_lines(&std::fs::read_to_string(cluster.dir().join("docent-dead-letters.jsonl")).unwrap());
    let collections: Vec<_> = letters.iter().map(|letter| letter["collection"].as_str()).collect();
    assert_eq!(collections, [Some("shop"), None]);
}
