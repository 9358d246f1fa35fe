//! Tests the commands that an import prints for inputs other than plain files.

use docent_commands::import::command_line::{DetectedFile, ImportCommandLine};
use docent_ingest::plausibility::ReadingCorrection;

fn split(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

fn command_line(command: &str, locations: &str, names: &[&str]) -> ImportCommandLine {
    let mut files = Vec::new();
    for &name in names {
        files.push(DetectedFile { name: name.to_owned(), subcommand: "csv", columns: split(name) });
    }
    ImportCommandLine { words: split(command), locations: split(locations), files, ..ImportCommandLine::default() }
}

fn correct(command: &ImportCommandLine, name: &str) -> String {
    command.corrected(name, &ReadingCorrection { unrated: Some(0.0), ..ReadingCorrection::default() }).unwrap()
}

#[test]
fn a_printed_command_names_streams_without_their_secrets() {
    let names = ["https://shop/feed.jsonl", "stdin"];
    let command = command_line("docent import https://me:secret@shop/feed?secret -", "https://shop/feed -", &names);
    assert_eq!(correct(&command, "stdin"), "docent import https://shop/feed && docent import csv - --unrated 0");
    assert_eq!(command.with_queries(&[]), "docent import https://shop/feed -");

    let command = command_line("docent import database mysql://me:secret@db/shop?sslmode=require", "", &[]);
    assert_eq!(command.with_queries(&[]), "docent import database 'mysql://me@db/shop?sslmode=require'");
}

#[test]
fn a_printed_command_repeats_a_query_instead_of_naming_its_result() {
    let mut command = command_line("docent import a.db --sql A --sql=B", "a.db", &["query 1", "query 2"]);
    command.add_query("query 1", "A", &[]);
    command.add_query("query 2", "B", &[]);
    let expected = "docent import a.db --sql=A && docent import csv a.db --sql=B --unrated 0";
    assert_eq!(correct(&command, "query 2"), expected);
}

#[test]
fn a_correction_keeps_and_replaces_columns_with_commas() {
    let words = split("docent import csv f.csv --map user_id=Name,full,item_id=SKU,child");
    let command = ImportCommandLine { words, has_subcommand: true, ..ImportCommandLine::default() };
    let map = vec![("item_id".to_owned(), "SKU, parent".to_owned())];
    let corrected = command.corrected("f.csv", &ReadingCorrection { map, ..ReadingCorrection::default() }).unwrap();
    assert_eq!(corrected, "docent import csv f.csv --map user_id=Name,full --map 'item_id=SKU, parent'");
}
