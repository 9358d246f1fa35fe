//! Tests dry runs of imports from standard input and from web addresses.

use crate::{docent, stderr, unused_address};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

const ITEMS: &str = "item_id,title\na,Lamp\nb,Mug\n";

/// Returns the kind and the number of accepted records of each source, as in `items 2`.
pub(crate) fn accepted_counts(output: &Output) -> Vec<String> {
    assert!(output.status.success(), "{}", stderr(output));
    let summary: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let sources = summary["sources"].as_array().unwrap();
    sources.iter().map(|source| format!("{} {}", source["kind"].as_str().unwrap(), source["accepted"])).collect()
}

#[test]
fn standard_input_may_hold_csv_or_json_lines() {
    let json_lines = "{\"item_id\":\"a\",\"title\":\"Lamp\"}\n{\"item_id\":\"b\",\"title\":\"Mug\"}\n";
    for (args, text) in [(&["-"][..], ITEMS), (&["items", "-"], json_lines), (&["/dev/fd/0"], ITEMS)] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_docent"));
        command.env_clear().arg("import").args(args);
        command.args(["--dry-run", "--output", "json", "--node", &unused_address()]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        assert_eq!(accepted_counts(&child.wait_with_output().unwrap()), ["items 2"], "{args:?}");
    }
}

/// Imports from a server that answers one request with this status, this announced length and [`ITEMS`].
fn import_download(status: &str, length: usize) -> Output {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://shop:hunter2@{}/feed?token=hunter2", listener.local_addr().unwrap());
    let response =
        format!("HTTP/1.1 {status}\r\nlocation: http://shop.invalid/\r\ncontent-length: {length}\r\n\r\n{ITEMS}");
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert!(head[0].contains("/feed?token=hunter2") && head.iter().any(|line| line.contains("Basic ")));
        stream.write_all(response.as_bytes()).unwrap();
    });
    let dir = tempfile::tempdir().unwrap();
    let output = docent(dir.path(), &["import", &url, "--dry-run", "--output", "json", "--node", &unused_address()]);
    assert!(!format!("{output:?}").contains("hunter2"), "{output:?}");
    output
}

#[test]
fn only_a_complete_download_is_imported_and_its_secrets_are_never_printed() {
    assert_eq!(accepted_counts(&import_download("200 OK", ITEMS.len())), ["items 2"]);
    for (status, length, reason) in [
        ("200 OK", ITEMS.len() + 1, "cannot read"),
        ("404 Not Found", ITEMS.len(), "answered 404"),
        ("302 Found", ITEMS.len(), "without TLS"),
    ] {
        let output = import_download(status, length);
        assert_eq!(output.status.code(), Some(1));
        assert!(stderr(&output).contains(reason), "{}", stderr(&output));
    }
}
