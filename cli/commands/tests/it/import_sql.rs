//! The unit tests of `src/import/sql.rs`, and of the proposed queries that it runs. The rows are invented.

use docent_api::uploads::UploadFormat;
use docent_commands::error::Result;
use docent_commands::import::report::ImportReport;
use docent_commands::import::sql::SqlEngine;
use docent_ingest::csv::CsvDialect;
use docent_ingest::detection::TableSample;
use docent_ingest::detection::queries::{self, NamedTable};
use docent_ingest::file::InputFile;
use docent_ingest::item_files::row_format;
use docent_ingest::sql_names::table_name;

struct TestFiles {
    dir: tempfile::TempDir,
    tables: Vec<NamedTable>,
    engine: SqlEngine,
}

impl TestFiles {
    fn new(files: &[(&str, &str)]) -> TestFiles {
        let dir = tempfile::tempdir().unwrap();
        let mut inputs = Vec::new();
        let mut tables = Vec::new();
        for (name, text) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, text).unwrap();
            let input = InputFile::open(&path).unwrap();
            let sample = TableSample::read(&input, &CsvDialect::default(), row_format(&input)).unwrap();
            tables.push(NamedTable { name: table_name(&path), sample });
            inputs.push(input);
        }
        TestFiles { dir, tables, engine: SqlEngine::new(inputs, &CsvDialect::default()).unwrap() }
    }

    /// Returns the lines of a query's result, without their quotes.
    fn query(&mut self, sql: &str, format: UploadFormat) -> Result<Vec<String>> {
        let mut report = ImportReport::new(0, None, true)?.without_printed_plan();
        let mut lines = self.engine.query("query", sql, format, &mut report)?.lines()?;
        let mut texts = Vec::new();
        while let Some(line) = lines.next_line().unwrap() {
            texts.push(line.text().unwrap().replace('"', ""));
        }
        Ok(texts)
    }

    fn csv(&mut self, sql: &str) -> Vec<String> {
        self.query(sql, UploadFormat::Csv).unwrap()
    }
}

#[test]
fn numbers_compare_as_numbers_and_codes_keep_their_digits() {
    let mut files = TestFiles::new(&[("t.csv", "zip,sku,price\n1,1.1,9\n007,1.10,10.50\n2,2,NA\n")]);
    assert_eq!(files.csv("SELECT * FROM t WHERE price > 9"), ["zip,sku,price", "007,1.10,10.5"]);
}

#[test]
fn mathematical_functions_follow_sqlites_documentation() {
    let mut files = TestFiles::new(&[]);
    for (expression, expected) in [
        ("sqrt(49)", "7.0"),
        ("sqrt(' 2.25')", "1.5"),
        ("log(100)", "2.0"),
        ("log(2, 64)", "6.0"),
        ("round(ln(exp(3)), 9)", "3.0"),
        ("power(2, -1)", "0.5"),
        ("mod(-7.5, 2)", "-1.5"),
        ("floor(-1.5)", "-2.0"),
        ("ceiling(9007199254740993)", "9007199254740993"),
        ("trunc('12')", "12"),
        ("degrees(pi())", "180.0"),
        ("coalesce(sqrt(-1), ln(0), log(1, 5), mod(1, 0), acos(2))", "NULL"),
        ("coalesce(sqrt('many'), exp('inf'), floor(NULL), pow(NULL, 0), sin(x'31'))", "NULL"),
    ] {
        assert_eq!(files.csv(&format!("SELECT quote({expression}) AS value")), ["value", expected], "{expression}");
    }
}

#[test]
fn a_folder_is_one_table_and_nested_values_survive() {
    let mut files = TestFiles::new(&[
        ("parts/a.csv", "name,id\nLamp,1\n"),
        ("parts/b.jsonl", "{\"id\":2}\n{\"id\":3,\"tags\":[\"x\"]}\n"),
        ("other.csv", "a,b\nshort\n"),
    ]);
    assert_eq!(files.csv("SELECT * FROM parts"), ["name,id,tags", "Lamp,1,", ",2,", ",3,[x]"]);
    assert_eq!(files.query("SELECT tags FROM parts WHERE id = 3", UploadFormat::Jsonl).unwrap(), ["{tags:[x]}"]);
    assert_eq!(files.engine.unread_files().len(), 1);
}

#[test]
fn a_query_cannot_write_exhaust_the_memory_or_hide_a_mistake() {
    let mut files = TestFiles::new(&[("t.csv", "a\n1\n"), ("bad.csv", "a,b\nshort\n")]);
    for (sql, reason) in [
        ("DELETE FROM t RETURNING a", "must be a SELECT"),
        ("ATTACH ':memory:' AS other", "must be a SELECT"),
        ("SELECT \"typo\" FROM t", "no such column"),
        ("SELECT * FROM nowhere", "the tables are bad, t"),
        ("SELECT * FROM bad", "lines that cannot be read"),
        ("SELECT randomblob(900000000)", "512 MiB"),
    ] {
        let error = files.query(sql, UploadFormat::Csv).unwrap_err();
        assert!(error.to_string().contains(reason), "{sql}: {error}");
    }
}

#[test]
fn a_database_is_joined_with_a_file() {
    let mut files = TestFiles::new(&[("stock.csv", "id,quantity\n1,5\n")]);
    let path = files.dir.path().join("shop #1.db");
    let database = rusqlite::Connection::open(&path).unwrap();
    database.execute_batch("CREATE TABLE products AS SELECT 1 AS id, x'0aff' AS uuid").unwrap();
    files.engine.attach(&path).unwrap();
    assert_eq!(files.csv("SELECT * FROM products JOIN stock USING (id)"), ["id,uuid,quantity", "1,0aff,5"]);
}

fn joined(files: &[(&str, &str)]) -> Vec<String> {
    let mut files = TestFiles::new(files);
    let joins = queries::propose_joins(&files.tables);
    joins.iter().flat_map(|join| files.csv(&join.sql)).collect()
}

#[test]
fn lines_get_the_customer_the_time_and_the_status_of_their_order_or_session() {
    let rows = joined(&[
        ("users.csv", "id,email\n7,bo@example.com\n"),
        ("order.csv", "id,user_id,created_at,status,total\n7,ada,2026-03-01,cancelled,99\n"),
        ("lines.csv", "order_id,product_id\n7,jam\n"),
    ]);
    assert_eq!(rows, ["user_id,order_date,order_status,order_id,product_id", "ada,2026-03-01,cancelled,7,jam"]);

    let rows = joined(&[
        ("customers.csv", "customer_id,customer_unique_id\nc1,ada\n"),
        ("orders.csv", "order_id,customer_id\no1,c1\n"),
        ("lines.csv", "order_id,product_id\no1,jam\n"),
    ]);
    assert_eq!(rows, ["user_id,order_id,product_id", "ada,o1,jam"]);

    let rows = joined(&[("sessions.csv", "id,user_id\n1,ada\n"), ("views.csv", "session_id,item_id\n1,jam\n")]);
    assert_eq!(rows, ["user_id,session_id,item_id", "ada,1,jam"]);
    assert!(
        joined(&[("stores.csv", "id,email\n1,a@example.com\n"), ("s.csv", "store_id,sku,qty\n1,a,2\n")]).is_empty()
    );
}

#[test]
fn of_a_whole_database_only_the_catalog_and_the_orders_are_proposed() {
    let mut files = TestFiles::new(&[
        ("Album.csv", "AlbumId,Title,ArtistId\n1,Harbour,1\n"),
        ("Invoice.csv", "InvoiceId,CustomerId,InvoiceDate\n5,9,2026-03-01\n"),
        ("InvoiceLine.csv", "InvoiceId,TrackId\n5,3\n"),
        ("Track.csv", "TrackId,Name\n3,Intro\n"),
    ]);
    let proposed = queries::propose_database_queries(&files.tables);
    assert_eq!(proposed.len(), 2, "{proposed:?}");
    assert_eq!(files.csv(&proposed[0]), ["item_id,TrackId,Name", "3,3,Intro"]);
    assert_eq!(files.csv(&proposed[1]), ["item_id,user_id,order_date,InvoiceId,TrackId", "3,9,2026-03-01,5,3"]);
}

#[test]
fn the_key_of_a_catalog_is_the_column_in_which_the_events_find_their_items() {
    for (books, ratings, expected) in [
        ("book_id,isbn,title\n1,99,Fog", "user_id,book_id\nada,1", "SELECT book_id AS item_id, * FROM books"),
        ("id,slug,title\n1,fog,Fog", "user_id,item_id\nada,fog", "SELECT slug AS item_id, * FROM books"),
        ("book_id,title\n1,Fog", "user_id,isbn,book_id\nada,99,1", "SELECT book_id AS item_id, * FROM ratings"),
        ("id,book_id,title\n1,77,Fog", "user_id,book_id\nada,1", ""),
        ("id,sku,title\n1,f,Fog", "user_id,product_id,sku\nada,1,f", ""),
        ("id,sku,title\n1,f,Fog", "InvoiceNo,StockCode,CustomerID\n5,f,ada", ""),
    ] {
        let files = TestFiles::new(&[("books.csv", books), ("ratings.csv", ratings)]);
        let proposed = queries::propose_shared_key(&files.tables).unwrap();
        assert_eq!(proposed.into_iter().map(|query| query.sql).collect::<String>(), expected, "{books}");
    }
}
