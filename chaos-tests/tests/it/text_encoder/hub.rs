//! Tests the command line's downloads against an imitation of the Hugging Face Hub.

use super::{assert_fails_with, encoder_set, single_node};
use docent_chaos::test_cluster::TestCluster;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

/// Serves until the test ends. `respond` gets a request's head, and returns the status, the headers and the body.
fn serve(respond: impl Fn(&str) -> (u16, String, &'static str) + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut connection in listener.incoming().flatten() {
            let lines = BufReader::new(&connection).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
            let (status, headers, body) = respond(&head);
            let length = body.len();
            write!(
                connection,
                "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
            )
            .unwrap();
        }
    });
    url
}

#[test]
fn a_download_is_checked_against_its_hash_and_the_token_goes_only_to_the_hub() {
    let storage_requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = storage_requests.clone();
    let storage = serve(move |head| {
        recorded.lock().unwrap().push(head.to_owned());
        (200, String::new(), "other bytes than the hub names")
    });
    let hub = serve(move |head| {
        let (commit, hash) = ("c".repeat(40), "a".repeat(64));
        if !head.contains("Bearer secret") {
            (401, String::new(), "")
        } else if head.contains("/shop/empty/") {
            (404, "x-error-code: EntryNotFound\r\n".to_owned(), "")
        } else {
            (302, format!("x-repo-commit: {commit}\r\nx-linked-etag: \"{hash}\"\r\nlocation: {storage}/blob\r\n"), "")
        }
    });

    let cluster = TestCluster::start(&single_node()).unwrap();
    let home = tempfile::tempdir().unwrap();
    let set = |model: &str, token: &str| {
        let mut command = encoder_set(&cluster, model);
        command.env_remove("HF_HUB_CACHE").env("HF_HOME", home.path()).env("HF_ENDPOINT", &hub).env("HF_TOKEN", token);
        command
    };
    assert_fails_with(&mut set("no/such/folder", "secret"), "neither a folder nor a name");
    assert_fails_with(&mut set("shop/private", "wrong"), "needs HF_TOKEN");
    assert_fails_with(&mut set("shop/empty", "secret"), "shop/empty has no config.json");
    assert_fails_with(set("shop/private", "secret").env("HF_HUB_OFFLINE", "1"), "HF_HUB_OFFLINE is set");
    assert!(storage_requests.lock().unwrap().is_empty());

    assert_fails_with(&mut set("shop/private", "secret"), "does not have the SHA-256");
    let requests = storage_requests.lock().unwrap();
    assert!(requests.len() == 1 && !requests[0].contains("secret"), "{requests:?}");
    assert_eq!(std::fs::read_dir(home.path().join("hub/models--shop--private/blobs")).unwrap().count(), 0);
}
