//! Tests dry runs of imports from workbooks and zip archives.

use crate::import_inputs::accepted_counts;
use crate::{docent, stderr, unused_address};
use std::io::{Cursor, Write};
use std::process::Output;

const ITEMS: &str = "item_id,title\na,Lamp\nb,Mug";
const EVENTS: &str = "user_id,item_id\nann,a\nann,b\nbob,a";

fn zip(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in entries {
        writer.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
        writer.write_all(content).unwrap();
    }
    writer.finish().unwrap().into_inner()
}

/// Returns an OpenDocument workbook whose sheets have these lines. Each row and cell is repeated `repeats` times.
fn workbook(sheets: &[(&str, &str)], repeats: u32) -> Vec<u8> {
    let mut content = "<office:document-content>".to_owned();
    for (name, lines) in sheets {
        content += &format!(r#"<table:table table:name="{name}">"#);
        for line in lines.lines() {
            content += &format!(r#"<table:table-row table:number-rows-repeated="{repeats}">"#);
            for cell in line.split(',') {
                content += &format!(
                    r#"<table:table-cell table:number-columns-repeated="{repeats}" office:value-type="string"
                    office:string-value="{cell}"/>"#
                );
            }
            content += "</table:table-row>";
        }
        content += "</table:table>";
    }
    content += "</office:document-content>";
    zip(&[
        ("mimetype", b"application/vnd.oasis.opendocument.spreadsheet"),
        ("META-INF/manifest.xml", b"<manifest:manifest/>"),
        ("content.xml", content.as_bytes()),
    ])
}

/// Returns the kind and the number of accepted records of each source.
fn import(name: &str, content: &[u8], args: &[&str]) -> Vec<String> {
    accepted_counts(&dry_run(name, content, &[args, &["--output", "json"]].concat()))
}

fn dry_run(name: &str, content: &[u8], args: &[&str]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("dump")).unwrap();
    std::fs::write(dir.path().join("dump").join(name), content).unwrap();
    let node = unused_address();
    docent(dir.path(), &[&["import"], args, &["--dry-run", "--node", &node]].concat())
}

#[test]
fn each_sheet_is_imported_as_a_file_of_a_folder_would_be() {
    let shop = workbook(&[("Notes", "Made by Ann"), ("Views", EVENTS), ("Products", ITEMS)], 1);
    for (args, expected) in [
        (&["dump/shop.ods"][..], &["items 2", "events 3"][..]),
        (&["dump"], &["items 2", "events 3"]),
        (&["items", "dump/shop.ods"], &["items 2"]),
        (&["dump/shop.ods/Views"], &["events 3"]),
        (&["dump/shop.ods", "--sql", "SELECT * FROM views WHERE user_id = 'ann'"], &["events 2"]),
    ] {
        assert_eq!(import("shop.ods", &shop, args), expected, "{args:?}");
    }
}

#[test]
fn an_unknown_table_stops_the_import_and_the_sheets_are_named() {
    let shop = workbook(&[("Products", ITEMS), ("Our rent", "month,euros\nMay,900")], 1);
    for args in [&["dump/shop.ods"][..], &["items", "dump/shop.ods"], &["dump/shop.ods/Prices"]] {
        let output = dry_run("shop.ods", &shop, args);
        let message = stderr(&output);
        assert_eq!(output.status.code(), Some(2), "{message}");
        assert!(message.contains("'dump/shop.ods/Our rent' dump/shop.ods/Products"), "{message}");
    }
}

#[test]
fn an_archive_gives_its_tables_and_nothing_else() {
    let archive = zip(&[
        ("export/README.txt", b"Dear Ann, here is the export.\nRegards, Bob"),
        ("export/logo.png", b"\x89PNG\r\n\x1a\n\0\0"),
        ("export/products.ods", &workbook(&[("Sheet1", ITEMS)], 1)),
        ("export/views.csv", EVENTS.as_bytes()),
        ("__MACOSX/export/._views.csv", b"\0\x05\x16\x07"),
    ]);
    assert_eq!(import("shop.zip", &archive, &["dump/shop.zip"]), ["items 2", "events 3"]);
}

/// Other systems do not enforce the limit on memory.
#[cfg(target_os = "linux")]
#[test]
fn a_small_workbook_that_asks_for_gigabytes_is_refused() {
    let output = dry_run("shop.ods", &workbook(&[("A", "a\nb")], 7_000), &["dump/shop.ods"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("more than 448 MiB of memory"), "{}", stderr(&output));
}
