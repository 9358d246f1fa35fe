//! Checks what keeps the build short: committed generated code, shared dependencies, and the lists of long tests.

use crate::{root, sources};
use std::collections::BTreeSet;
use std::process::Command;

/// Runs a command in the repository's root, and returns what it printed.
fn output_of(command: &mut Command) -> String {
    let output = command.current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the words of a variable of the Makefile.
fn make_variable(name: &str) -> Vec<String> {
    let rule = format!("print-variable: ; @echo $({name})");
    let value = output_of(Command::new("make").args(["--no-print-directory", "--eval", &rule, "print-variable"]));
    let words: Vec<String> = value.split_whitespace().map(str::to_owned).collect();
    assert!(!words.is_empty(), "the Makefile has no variable {name}");
    words
}

/// Returns a line with the name and the features of each crate that the tests of the selected packages need.
fn crates_with_features(selection: &[String]) -> BTreeSet<String> {
    let arguments = ["tree", "--locked", "--color", "never", "--prefix", "none", "--format", "{p} {f}"];
    let tree = output_of(Command::new(env!("CARGO")).args(arguments).args(selection));
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn all_test_targets_share_one_build_of_the_libraries() {
    let whole_workspace = crates_with_features(&["--workspace".to_owned()]);
    for variable in ["TEST_PACKAGES", "UNIT_TEST_PACKAGES"] {
        let selected = crates_with_features(&make_variable(variable));
        // The binary differs on purpose, by the features `kafka`, `database` and `encoder`.
        let rebuilt: Vec<_> =
            selected.difference(&whole_workspace).filter(|line| !line.starts_with("docent ")).collect();
        assert!(
            rebuilt.is_empty(),
            "{variable} lacks features of {rebuilt:#?}; add them in chaos-tests/tidy/Cargo.toml"
        );
    }
}

#[test]
fn the_protobuf_code_was_generated_from_the_current_sources() {
    let mut check = Command::new("sha256sum");
    check.args(["--check", "--quiet", "generated/sources.sha256"]).current_dir(root().join("proto"));
    assert!(check.status().unwrap().success(), "proto/generated is stale; run `make proto`");
}

/// A test that is renamed would otherwise return to the quicker target without anyone noticing.
#[test]
fn every_test_that_is_listed_as_long_or_slow_exists() {
    let code: String = sources().iter().map(|path| std::fs::read_to_string(path).unwrap()).collect();
    let signatures: String = code.lines().filter(|line| line.contains("fn ")).collect();
    for listed in [make_variable("HEAVY_TESTS"), make_variable("SLOW_TESTS")].concat() {
        let function = listed.rsplit("::").next().unwrap();
        assert!(signatures.contains(function), "no test is named like {listed}");
    }
}

#[test]
fn the_tests_of_the_promises_are_part_of_make_test() {
    let guide = std::fs::read_to_string(root().join("CONTRIBUTING.md")).unwrap();
    let (_, from_table) = guide.split_once("| promise | test |").unwrap();
    let (table, _) = from_table.split_once("\n\n").unwrap();
    let heavy_tests = make_variable("HEAVY_TESTS");
    let promise_tests = make_variable("PROMISE_TESTS");
    for test in table.split('`').filter(|text| text.contains("::")) {
        assert!(promise_tests.iter().any(|listed| listed == test), "`make test` does not run {test}");
        let (module, function) = test.split_once("::").unwrap();
        let code = std::fs::read_to_string(root().join(format!("chaos-tests/tests/it/{module}.rs"))).unwrap();
        let start = code.find(function).unwrap_or_else(|| panic!("no test is named like {test}"));
        let (whole_function, _) = code[start..].split_once('(').unwrap();
        let name = format!("{module}::{whole_function}");
        assert!(!heavy_tests.iter().any(|heavy| name.contains(heavy)), "{test} must not be in .config/long-tests.txt");
    }
}
