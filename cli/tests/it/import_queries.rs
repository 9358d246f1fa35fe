//! Tests dry runs of imports that need a query, and the commands that they print. The rows are invented.

use crate::import_inputs::accepted_counts;
use crate::{stderr, unused_address};
use std::path::Path;
use std::process::{Command, Output};

const PRODUCTS: &str = "productID,productName,unitPrice\n1,Plum Jam,4.00\n2,Rye Crackers,2.50\n3,Smoked Tea,6.00\n";
const ORDERS: &str = "orderID,customerID,orderDate,shippedDate\n501,ADA,2026-03-01,2026-03-04\n\
    502,BEN,2026-03-02,2026-03-05\n503,ADA,2026-04-01,NULL\n";
const LINES: &str = "orderID,productID,unitPrice,quantity\n501,1,4.00,2\n501,2,2.50,1\n502,2,2.50,4\n503,3,6.00,1\n";
const SCROBBLES: &str = "user,uts,artist,track,track_mbid\nada,1690000000,The Larks,Intro,\n\
    ada,1690000100,The Larks,Home,\nada,1690000300,Mira Voss,Slow Train,\nben,1690000000,Iron Fern,Intro,\n\
    ben,1690000090,Iron Fern,Home,\n";

/// Runs a command line through the shell as a dry run, in a directory with these files.
fn dry_run(files: &[(&str, &str)], command: &str) -> Output {
    run_in_shell(files, &format!("{command} --dry-run --node {}", unused_address()))
}

fn run_in_shell(files: &[(&str, &str)], command: &str) -> Output {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let programs = Path::new(env!("CARGO_BIN_EXE_docent")).parent().unwrap();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).current_dir(dir.path()).env_clear().env("PATH", programs).output().unwrap()
}

#[test]
fn the_tables_of_orders_are_joined_unless_their_keys_repeat_or_do_not_match() {
    let command = "docent import products.csv orders.csv lines.csv --output json";
    let output = dry_run(&[("products.csv", PRODUCTS), ("orders.csv", ORDERS), ("lines.csv", LINES)], command);
    assert_eq!(accepted_counts(&output), ["items 3", "events 4"]);
    for expected in ["LEFT JOIN orders", "ADA", "2026-03-01"] {
        assert!(stderr(&output).contains(expected), "{}", stderr(&output));
    }
    for (other_id, reason) in [("502", "repeated values"), ("999", "no match for 2 rows")] {
        let orders = ORDERS.replace("501", other_id);
        let output =
            dry_run(&[("products.csv", PRODUCTS), ("orders.csv", orders.as_str()), ("lines.csv", LINES)], command);
        assert_eq!(output.status.code(), Some(2));
        assert!(stderr(&output).contains(reason), "{}", stderr(&output));
    }
}

#[test]
fn books_are_stored_under_the_key_of_their_ratings() {
    let files = [
        ("books.csv", "book_id,isbn,title\n1,9990000011,The Salt Road\n2,9990000022,Winter Bees\n"),
        ("ratings.csv", "user_id,book_id,rating\n1,1,5\n1,2,4\n2,1,5\n"),
    ];
    let output = dry_run(&files, "docent import books.csv ratings.csv --output json");
    assert_eq!(accepted_counts(&output), ["items 2", "events 3"]);
    assert!(stderr(&output).contains("books.csv (query): item_id is item_id"), "{}", stderr(&output));
}

#[test]
fn the_printed_command_tells_songs_of_the_same_name_apart() {
    let files = [("scrobbles.csv", SCROBBLES)];
    for (command, expected) in [
        ("docent import scrobbles.csv", vec!["items 5", "events 5"]),
        ("docent import csv scrobbles.csv --map item_id=track,timestamp=uts --type listen", vec!["events 5"]),
    ] {
        let refusal = stderr(&dry_run(&files, command));
        assert!(refusal.contains("\"Intro\" has more than one artist"), "{refusal}");
        let output = run_in_shell(&files, &format!("{} --output json", refusal.lines().last().unwrap()));
        assert_eq!(accepted_counts(&output), expected);
        assert!(stderr(&output).contains("The Larks - Intro"), "{}", stderr(&output));
    }
}

#[test]
fn the_delimiter_describes_the_file_and_the_map_describes_the_result() {
    let command = "docent import items t.dat --no-header --delimiter '~' --map item_id=code --output json \
                   --sql 'SELECT column1 AS code, column2 AS title FROM t WHERE column3 > 9'";
    assert_eq!(accepted_counts(&dry_run(&[("t.dat", "a~Lamp~10\nb~Mug~9\n")], command)), ["items 1"]);
}
