//! Tests the storage layer by itself: transfers, listings, errors and erasure lists.

use super::fake_s3::{self, ChecksumRule};
use super::proxy::ProxyAction;
use super::{SECRET_KEY, TestBucket, list_recursively, random_bytes, real_server, write_file};
use docent_object_storage::erasure_list::{ErasureListPublisher, find_lists};
use docent_object_storage::{Bucket, FilePurpose, FileWriter, Location};
use docent_runtime::disk::RealDisk;
use docent_security::backup_key::BackupKey;
use docent_security::data_key::DataKey;
use docent_security::erasure_list::{ErasureListHeader, ErasureListReader, ErasureListSummary};
use docent_types::ClusterId;
use docent_types::backup::ClusterLineage;
use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;

/// This is enough for an upload of two parts.
const LARGE_FILE_BYTES: usize = 9 << 20;

#[test]
fn a_large_file_is_written_and_read_although_every_request_fails_once() {
    let bucket = TestBucket::create();
    let mut failed_lines = BTreeSet::new();
    bucket.proxy.set_rule(move |line| {
        if !failed_lines.insert(line.to_owned()) {
            ProxyAction::Forward
        } else if line.contains("partNumber=1") {
            ProxyAction::Disconnect
        } else {
            ProxyAction::Fail(503, "SlowDown")
        }
    });
    let content = random_bytes(1, LARGE_FILE_BYTES);
    let location = bucket.root().join("type=add%20to cart/large");
    write_file(&location, &content);
    assert!(location.read_up_to(u64::MAX).unwrap() == content);

    let reader = location.find_file().unwrap().unwrap().open_random_access().unwrap();
    for offset in [LARGE_FILE_BYTES - 1, 0, (1 << 20) - 1, 1 << 20, 7] {
        let mut buffer = [0; 100];
        let length = reader.read_at(&mut buffer, offset as u64).unwrap();
        assert!(length > 0 && buffer[..length] == content[offset..offset + length], "at {offset}");
    }
    assert_eq!(reader.read_at(&mut [0], LARGE_FILE_BYTES as u64).unwrap(), 0);
}

#[test]
fn a_server_that_refuses_checksums_gets_uploads_without_them() {
    let content = random_bytes(1, LARGE_FILE_BYTES);
    // The second server accepts the start of a multipart upload, and refuses only its parts.
    for (header, status) in [("x-amz-checksum-", 501), ("x-amz-checksum-sha256", 400)] {
        let bucket = TestBucket::create_on(fake_s3::start(ChecksumRule::Refused { header, status }));
        for content in [&content[..10], &content[..]] {
            let location = bucket.root().join("file");
            write_file(&location, content);
            assert!(location.read_up_to(u64::MAX).unwrap() == content, "{header}");
        }
    }
}

#[test]
fn an_upload_that_fails_or_is_abandoned_leaves_no_parts() {
    let bucket = TestBucket::create();
    let root = bucket.root();
    let content = random_bytes(1, LARGE_FILE_BYTES);
    let start_upload = || {
        let mut writer = FileWriter::create(&root.join("folder/large"), FilePurpose::Backup).unwrap();
        writer.write_all(&content).unwrap();
        assert!(bucket.has_unfinished_upload("folder/large"));
        writer
    };

    bucket.proxy.deny_requests("partNumber=2");
    assert_eq!(start_upload().finish().unwrap_err().kind(), ErrorKind::PermissionDenied);
    assert!(!bucket.has_unfinished_upload("folder/large"));
    assert_eq!(list_recursively(&root), [""; 0]);

    // A process that is killed sends nothing more, and a part that arrives during an abort can outlive it. The writer
    // starts its third part once the first is stored, and the later ones never reach the server.
    bucket.proxy.set_rule(|line| {
        let is_later_part = line.contains("partNumber=2") || line.contains("partNumber=3");
        if is_later_part { ProxyAction::Fail(403, "AccessDenied") } else { ProxyAction::Forward }
    });
    let mut writer = start_upload();
    writer.write_all(&content.repeat(2)).unwrap();
    // Such a process runs no destructors either.
    std::mem::forget(writer);
    root.join("folder").remove_folder_with_files().unwrap();
    assert!(!bucket.has_unfinished_upload("folder/large"));
    assert_eq!(list_recursively(&root), [""; 0]);
}

#[test]
fn an_object_that_is_replaced_during_a_read_is_an_error() {
    let location = TestBucket::create().root().join("events");
    write_file(&location, &random_bytes(1, 1 << 20));
    let mut reader = location.open().unwrap();
    reader.read_exact(&mut [0; 10]).unwrap();
    write_file(&location, &random_bytes(2, 1 << 20));
    let error = reader.read_to_end(&mut Vec::new()).unwrap_err();
    assert!(error.to_string().contains("was replaced"), "{error}");
}

#[test]
fn a_listing_is_complete_and_sorted_and_a_new_file_replaces_nothing() {
    let root = TestBucket::create().root();
    let keys = ["a/0", "a/1", "a-b", "b", "c/d/e", "c/f", "g", "h"];
    for key in keys {
        root.join(key).write_new(key.as_bytes()).unwrap();
    }
    assert_eq!(list_recursively(&root), keys);
    assert_eq!(root.join("b").write_new(b"other").unwrap_err().kind(), ErrorKind::AlreadyExists);
    assert_eq!(root.join("b").read_up_to(100).unwrap(), b"b");
    assert_eq!(root.join("c").create_new_folder().unwrap_err().kind(), ErrorKind::AlreadyExists);
}

#[test]
fn a_refusal_says_what_to_change() {
    let bucket = TestBucket::create();
    let error_with = |name: &str, variable: &str, value: &str| {
        let variables = bucket.variables().into_iter().chain([(variable.to_owned(), value.to_owned())]);
        let message = Bucket::with_variables(name, variables).root().join("a").find_file().unwrap_err().to_string();
        assert!(!message.contains(SECRET_KEY) && !message.contains("hunter2"), "{message}");
        message
    };
    let error = error_with("no-such-bucket", "AWS_REGION", "us-east-1");
    assert!(error.contains("the bucket does not exist"), "{error}");
    let error = error_with(&bucket.name, "AWS_ACCESS_KEY_ID", "unknown");
    assert!(error.contains("check AWS_ACCESS_KEY_ID"), "{error}");
    if real_server().is_some() {
        let error = error_with(&bucket.name, "AWS_SECRET_ACCESS_KEY", "hunter2");
        assert!(error.contains("check AWS_SECRET_ACCESS_KEY"), "{error}");
    }
}

/// Returns the header of a list without pages. Its id is its position in the cluster's log.
fn list_header(cluster: u128, log_position: u64) -> ErasureListHeader {
    let summary = ErasureListSummary {
        id: log_position,
        lineage: ClusterLineage::new(ClusterId(cluster)),
        data_key_fingerprint: "d".to_owned(),
        placement_key_fingerprint: "p".to_owned(),
        created_ms: 1,
        log_position,
        erasures: 0,
        opt_outs: 0,
        entries_digest: 0,
        pages: 0,
        blake3: blake3::hash(b"").to_string(),
        extension: None,
    };
    ErasureListHeader::new(&BackupKey::new(&DataKey::from_bytes([1; 32]), &Default::default()), summary).unwrap()
}

fn stored_log_positions(folder: &Location) -> BTreeSet<u64> {
    let readers = find_lists(folder).unwrap().into_iter().map(|file| ErasureListReader::new(file.open().unwrap()));
    readers.map(|reader| reader.unwrap().header.summary.log_position).collect()
}

#[test]
fn an_erasure_list_is_removed_only_by_a_writer_that_began_later_and_has_all_its_entries() {
    let bucket = TestBucket::create();
    let folder = bucket.root().join("backups");
    let start = || ErasureListPublisher::create(Arc::new(RealDisk), &folder).unwrap();
    start().finish(&list_header(2, 1)).unwrap();
    start().finish(&list_header(1, 5)).unwrap();

    // Each of two concurrent writers may have read one shard later than the other, whatever their sums say.
    let (first, second) = (start(), start());
    first.finish(&list_header(1, 7)).unwrap();
    assert_eq!(second.finish(&list_header(1, 8)).unwrap().warnings, [""; 0]);
    assert_eq!(stored_log_positions(&folder), [1, 7, 8].into());

    start().finish(&list_header(1, 9)).unwrap();
    assert_eq!(stored_log_positions(&folder), [1, 9].into());

    // The cluster has lost writes.
    start().finish(&list_header(1, 6)).unwrap();
    assert_eq!(stored_log_positions(&folder), [1, 6, 9].into());

    bucket.proxy.deny_requests("DELETE ");
    assert_eq!(start().finish(&list_header(1, 10)).unwrap().warnings.len(), 2);
}
