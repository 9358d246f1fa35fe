//! Tests imports of tables that are folders, from a disk and from a bucket, and exports as Parquet.

use super::proxy::ProxyAction;
use super::{TestBucket, copy_folder, start_small_cluster, write_file};
use crate::support::must;
use docent_chaos::test_cluster::TestCluster;
use docent_object_storage::Location;
use parquet::basic::Compression;
use parquet::data_type::ByteArrayType;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Returns a Parquet file of one row, in which the user has an event with the item `lamp`.
fn parquet_file(user: &str, codec: Compression) -> Vec<u8> {
    let schema = "message table { required binary user_id (STRING); required binary item_id (STRING); }";
    let properties = WriterProperties::builder().set_compression(codec).build();
    let mut writer =
        SerializedFileWriter::new(Vec::new(), parse_message_type(schema).unwrap().into(), properties.into()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    for value in [user, "lamp"] {
        let mut column = group.next_column().unwrap().unwrap();
        column.typed::<ByteArrayType>().write_batch(&[value.into()], None, None).unwrap();
        column.close().unwrap();
    }
    group.close().unwrap();
    writer.into_inner().unwrap()
}

fn delta_commit(actions: &[Value]) -> Vec<u8> {
    actions.iter().map(|action| format!("{action}\n")).collect::<String>().into_bytes()
}

/// Writes tables as pandas, Spark and Delta Lake lay them out. The row of `gone` was deleted from the Delta table.
fn write_tables(root: &Location) {
    let snappy = |user| parquet_file(user, Compression::SNAPPY);
    let add = |path| json!({ "add": { "path": path, "partitionValues": { "type": "view" } } });
    let table_start = [json!({ "protocol": { "minReaderVersion": 1 } }), json!({ "metaData": {} }), add("0.parquet")];
    let deletion = [json!({ "remove": { "path": "0.parquet" } }), add("1.parquet")];
    for (folder, name, content) in [
        ("by-type/type=view", "0.parquet", snappy("ada")),
        ("by-type/type=dislike", "0.parquet", snappy("bob")),
        ("by-type/type=dislike", ".0.parquet.crc", b"crc".to_vec()),
        ("by-type/_temporary/0", "0.parquet", snappy("gone")),
        ("by-type", "_SUCCESS", Vec::new()),
        ("by-date/date=2024-05-01", "0.parquet", snappy("cy")),
        ("delta/_delta_log", "00000000000000000000.json", delta_commit(&table_start)),
        ("delta/_delta_log", "00000000000000000001.json", delta_commit(&deletion)),
        ("delta", "0.parquet", snappy("gone")),
        ("delta", "1.parquet", snappy("dee")),
        ("codecs", "lz4.parquet", parquet_file("lz4", Compression::LZ4_RAW)),
        ("codecs", "brotli.parquet", parquet_file("brotli", Compression::BROTLI(Default::default()))),
    ] {
        root.join(folder).create_folders(0o700).unwrap();
        write_file(&root.join(folder).join(name), &content);
    }
}

/// Imports events from paths below `root`, and returns the numbers of new events and of duplicates.
fn import(bucket: &TestBucket, cluster: &TestCluster, root: &Location, paths: &[&str]) -> [u64; 2] {
    let paths: Vec<String> = paths.iter().map(|path| root.join(path).to_string()).collect();
    let mut arguments = vec!["import", "jsonl", "--output", "json"];
    arguments.extend(paths.iter().map(String::as_str));
    let report: Value = serde_json::from_str(&bucket.run(cluster, &arguments)).unwrap();
    let sources = report["sources"].as_array().unwrap();
    ["accepted", "duplicate"].map(|count| sources.iter().map(|source| source[count].as_u64().unwrap()).sum())
}

fn exported_lines(cluster: &TestCluster, table: &str) -> BTreeSet<String> {
    cluster.run_cli(&["export", table]).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn a_folder_is_read_as_one_table_and_gives_the_same_events_on_disk_and_in_a_bucket() {
    let dir = tempfile::tempdir().unwrap();
    let local = Location::from(dir.path());
    write_tables(&local);
    let bucket = TestBucket::create();
    let remote = bucket.root().join("lake");
    copy_folder(&local, &remote);
    let cluster = start_small_cluster();

    let folders = ["by-type", "by-date", "delta", "codecs"];
    assert_eq!(import(&bucket, &cluster, &remote, &folders), [6, 0]);
    let lines = exported_lines(&cluster, "events");
    let events: Vec<Value> = lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    let event_of = |user: &str| events.iter().find(|event| event["user_id"] == user);
    assert_eq!(event_of("bob").unwrap()["type"], "dislike");
    assert_eq!(event_of("cy").unwrap()["timestamp"], 1_714_521_600_000_i64, "the start of 2024-05-01");
    assert_eq!(event_of("dee").unwrap()["type"], "view");
    assert_eq!(event_of("gone"), None);
    assert_eq!(import(&bucket, &cluster, &local, &folders), [0, 6]);

    // These are the files that a shell finds for patterns such as `by-type/*/*` and `delta/*.parquet`.
    let files = [
        "by-type/_SUCCESS",
        "by-type/type=dislike/0.parquet",
        "by-date/date=2024-05-01/0.parquet",
        "delta/0.parquet",
        "delta/1.parquet",
    ];
    for root in [&local, &remote] {
        assert_eq!(import(&bucket, &cluster, root, &files), [0, 3], "{root}");
    }

    // If the log cannot be looked for, the deleted row must not be taken for a current one.
    bucket.proxy.set_rule(|line| {
        if line.contains("_delta_log") { ProxyAction::Fail(400, "BadRequest") } else { ProxyAction::Forward }
    });
    bucket.run_expecting_failure(&cluster, &["import", "jsonl", &bucket.url("lake/delta/0.parquet")]);
    let error = bucket.run_expecting_failure(&cluster, &["import", "jsonl", &bucket.url("lake/codecs/*.parquet")]);
    assert!(error.contains("patterns are not expanded"), "{error}");
}

#[test]
fn a_parquet_export_to_a_bucket_is_imported_whole_or_not_at_all() {
    let bucket = TestBucket::create();
    let source = start_small_cluster();
    bucket
        .run(&source, &["generate", "--users", "20", "--items", "200", "--events", "400", "--out", &bucket.url("in")]);
    for (kind, file) in [("items", "in/items.jsonl"), ("users", "in/users.jsonl"), ("jsonl", "in/events.jsonl")] {
        bucket.run(&source, &["import", kind, &bucket.url(file)]);
    }
    let client = source.client(0);
    let event = json!({ "user_id": "visitor", "item_id": "stub", "value": 0.1, "context": { "price": "9.90" } });
    client.ingest(&[event]).unwrap();
    source.run_cli(&["users", "merge", "visitor", "--into", "u3"]).unwrap();
    must(client.put("/v1/users/u1/consent", &json!({ "collect": true, "recommend": false, "train": false })));
    must(client.put("/v1/users/u2/blocks", &json!({ "item_ids": ["i7"] })));
    must(client.post("/v1/items/i5:take-down", &json!({})));

    let half = bucket.url("half");
    bucket.kill_at_request(&source, &["export", "all", "--format", "parquet", "--out", &half], &["PUT ", "users."]);
    let target = start_small_cluster();
    let error = bucket.run_expecting_failure(&target, &["import", "all", &half]);
    assert!(error.contains("has finished; nothing was sent"), "{error}");
    assert!(bucket.run_expecting_failure(&source, &["export", "all", "--out", &half]).contains("never mixed"));

    let whole = bucket.url("whole");
    bucket.run(&source, &["export", "all", "--format", "parquet", "--out", &whole]);
    assert_eq!(bucket.root().join("whole/events.parquet").read_up_to(4).unwrap(), b"PAR1");
    bucket.run(&target, &["import", "all", &whole]);
    for table in ["events", "items", "users"] {
        let exported = exported_lines(&source, table);
        assert!(exported.len() >= 20, "{table}");
        assert_eq!(exported_lines(&target, table), exported, "{table}");
    }
}
