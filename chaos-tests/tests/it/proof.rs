//! Checks that the short form of `make proof` passes, and that its checker detects every kind of tampered record.

use docent_chaos::docs::workspace_root;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The scripts that a reader has to review in order to trust the result of `make proof`.
const SCRIPTS: [&str; 2] = ["audit_client.py", "checker.py"];

fn script(name: &str) -> PathBuf {
    workspace_root().join("chaos-tests/proof").join(name)
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

fn run_checker(dir: &Path) -> Output {
    Command::new("python3").arg(script("checker.py")).arg(dir).output().unwrap()
}

/// One way to tamper with a run's records: the violation that the checker must report, the file, and the change to it.
struct TamperingCase {
    violation: &'static str,
    file: &'static str,
    change: fn(&mut Vec<Value>),
}

fn final_response<'a>(records: &'a mut [Value], user: &str) -> &'a mut Value {
    records.iter_mut().rfind(|record| record["user"] == user && record["final"] == true).unwrap()
}

const TAMPERING_CASES: &[TamperingCase] = &[
    TamperingCase {
        violation: "acked events that were lost",
        file: "events-2",
        change: |events| {
            let acked = events.iter().position(|event| event["user_id"] == "quiet-0").unwrap();
            events.remove(acked);
        },
    },
    TamperingCase {
        violation: "events that are stored twice",
        file: "events-2",
        change: |events| events.extend_from_within(..1),
    },
    TamperingCase {
        violation: "stored events that were never sent",
        file: "events-2",
        change: |events| events[0]["user_id"] = json!("quiet-0"),
    },
    TamperingCase {
        violation: "queries that failed on a running node",
        file: "responses",
        change: |responses| responses[9]["failed"] = json!("503"),
    },
    TamperingCase {
        violation: "responses with a score of another model version",
        file: "responses",
        change: |responses| final_response(responses, "quiet-0")["version"] = json!(1),
    },
    TamperingCase {
        violation: "final responses that differ from brute force",
        file: "responses",
        change: |responses| final_response(responses, "busy-9")["items"].as_array_mut().unwrap().swap(0, 1),
    },
    TamperingCase {
        violation: "personalized responses after an acked opt-out",
        file: "responses",
        change: |responses| final_response(responses, "quiet-1")["items"][0][2] = json!("model"),
    },
    TamperingCase {
        violation: "responses with an item after its take-down",
        file: "operations",
        change: |operations| {
            operations.iter_mut().find(|line| !line["taken_down"].is_null()).unwrap()["at"] = json!(0.0)
        },
    },
    TamperingCase {
        violation: "planned steps that did not happen",
        file: "operations",
        change: |operations| operations.retain(|line| line["killed"].is_null()),
    },
];

/// Returns a temporary directory with the records of `from`, in which one file has been tampered with.
fn tamper(from: &Path, case: &TamperingCase) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        std::os::unix::fs::symlink(&path, dir.path().join(path.file_name().unwrap())).unwrap();
    }
    let file = dir.path().join(format!("{}.jsonl", case.file));
    let text = std::fs::read_to_string(&file).unwrap();
    let mut records: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    (case.change)(&mut records);
    std::fs::remove_file(&file).unwrap();
    std::fs::write(&file, records.iter().map(|record| format!("{record}\n")).collect::<String>()).unwrap();
    dir
}

#[test]
fn the_proof_passes_and_its_checker_detects_every_kind_of_tampering() {
    let records = tempfile::tempdir().unwrap();
    let mut proof = Command::new(env!("CARGO_BIN_EXE_docent-proof"));
    let output = proof.args(["--short", "--keep"]).arg(records.path()).output().unwrap();
    assert!(output.status.success() && printed(&output).contains("\nPASSED\n"), "{}", printed(&output));

    std::thread::scope(|scope| {
        for case in TAMPERING_CASES {
            let records = records.path();
            scope.spawn(move || {
                let output = run_checker(tamper(records, case).path());
                let text = printed(&output);
                let is_reported = text.lines().any(|line| line.contains("FAIL") && line.contains(case.violation));
                assert!(
                    is_reported && output.status.code() == Some(1),
                    "the checker did not report {}\n{text}",
                    case.violation
                );
            });
        }
    });
}

#[test]
fn the_scripts_import_only_the_standard_library() {
    let allowed = "collections functools http.client json os random signal ssl struct subprocess sys threading time";
    for name in SCRIPTS {
        let text = std::fs::read_to_string(script(name)).unwrap();
        for line in text.lines().map(str::trim_start) {
            let modules = match line.strip_prefix("from ") {
                Some(rest) => rest.split(' ').next(),
                None => line.strip_prefix("import "),
            };
            let Some(modules) = modules else { continue };
            for module in modules.split(", ") {
                assert!(allowed.split(' ').any(|known| known == module), "{name} imports {module}");
            }
        }
    }
}
