//! Tests that a table gives the same events however it is saved, or an error that names the cause.

use crate::csv::{CsvDialect, CsvEventSource};
use crate::detection::TableSample;
use crate::error::Result;
use crate::events::JsonlEventSource;
use crate::parquet::tests::{TestValues, write_file};
use crate::row::{ImportSource, RejectReason, SourceRow};
use crate::table::LONG_SAMPLE;
use crate::test_support::{event_defaults, read_rows, temp_input};
use crate::upload::tests::{encode, join_events, upload};
use crate::warnings::ImportWarnings;
use docent_api::uploads::UploadFormat;
use docent_proto::v1::Event;
use jiff::Timestamp;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

const HEADER: [&str; 4] = ["user_id", "item_id", "value", "timestamp"];
/// The last three stand for seconds, milliseconds and serial days.
const TIME_FORMS: [&str; 11] = [
    "%Y-%m-%dT%H:%M:%SZ",
    "%Y-%m-%d %H:%M",
    "%d.%m.%Y %H:%M",
    "%d/%m/%Y %H:%M:%S",
    "%-m/%-d/%y %-I:%M %p",
    "%m-%d-%Y %H:%M",
    "%b %-d, %Y %H:%M",
    "%Y/%m/%d %H:%M",
    "s",
    "ms",
    "days",
];
/// Decimal separators, and those of thousands.
const LOCALES: [(&str, &str); 7] =
    [(".", ""), (".", ","), (",", "."), (",", ""), (",", "\u{a0}"), (".", "'"), (",", " ")];

/// Reads a file as the command does.
fn read(content: &[u8], format: UploadFormat) -> Result<(Vec<SourceRow<Event>>, ImportWarnings)> {
    let (_dir, input) = temp_input(content);
    let plan = TableSample::read(&input, &CsvDialect::default(), format)?.plan_events(&event_defaults());
    let mut source: Box<dyn ImportSource<Record = Event>> = match format {
        UploadFormat::Csv => {
            Box::new(CsvEventSource::open(input, &plan.dialect(&CsvDialect::default()), event_defaults())?)
        }
        UploadFormat::Jsonl => Box::new(JsonlEventSource::open(input, &plan.map, event_defaults())?),
    };
    Ok((read_rows(&mut source), source.warnings()))
}

fn records(rows: Vec<SourceRow<Event>>) -> Vec<Result<Event, RejectReason>> {
    rows.into_iter().map(|row| row.record).collect()
}

fn read_csv(text: &str) -> Vec<Result<Event, RejectReason>> {
    records(read(text.as_bytes(), UploadFormat::Csv).unwrap().0)
}

fn failure(text: &str) -> String {
    read(text.as_bytes(), UploadFormat::Csv).unwrap_err().to_string()
}

/// One way of saving a table.
#[derive(Clone, Debug)]
struct Style {
    locale: (&'static str, &'static str),
    /// Whether a whole amount has decimals too.
    has_fixed_decimals: bool,
    time_form: &'static str,
    delimiter: &'static str,
    line_break: &'static str,
    encoding: u8,
    /// `sep=`, a title, a title with a label, empty rows, a repeated header, totals, a note, and quotes everywhere.
    layout: [bool; 8],
}

fn styles() -> impl Strategy<Value = Style> {
    use proptest::sample::select;
    let text = (select(&[",", ";", "\t", "|"][..]), select(&["\n", "\r\n", "\r"][..]), 0..4_u8);
    (select(&LOCALES[..]), any::<bool>(), select(&TIME_FORMS[..]), text, any::<[bool; 8]>()).prop_map(
        |(locale, has_fixed_decimals, time_form, (delimiter, line_break, encoding), layout)| Style {
            locale,
            has_fixed_decimals,
            time_form,
            delimiter,
            line_break,
            encoding,
            layout,
        },
    )
}

impl Style {
    fn amount(&self, cents: i64) -> String {
        let (decimal, grouping) = self.locale;
        let whole = match cents / 100 {
            units @ ..1_000 => units.to_string(),
            units => format!("{}{grouping}{:03}", units / 1_000, units % 1_000),
        };
        if cents % 100 == 0 && !self.has_fixed_decimals { whole } else { format!("{whole}{decimal}{:02}", cents % 100) }
    }

    fn time(&self, second: i64) -> String {
        match self.time_form {
            "s" => second.to_string(),
            "ms" => (second * 1_000).to_string(),
            "days" => format!("{:.8}", second as f64 / 86_400.0 + 25_569.0).replace('.', self.locale.0),
            form => Timestamp::from_second(second).unwrap().strftime(form).to_string(),
        }
    }

    fn cells(&self, table: &[(i64, i64)]) -> Vec<[String; 4]> {
        let rows = table.iter().enumerate();
        rows.map(|(index, (cents, second))| {
            [format!("u{index}"), "tent".to_owned(), self.amount(*cents), self.time(*second)]
        })
        .collect()
    }

    fn line(&self, cells: &[impl AsRef<str>]) -> String {
        let quote = |cell: &str| {
            if self.layout[7] || cell.contains(self.delimiter) { format!("\"{cell}\"") } else { cell.to_owned() }
        };
        cells.iter().map(|cell| quote(cell.as_ref())).collect::<Vec<_>>().join(self.delimiter) + self.line_break
    }

    fn csv(&self, table: &[(i64, i64)]) -> Vec<u8> {
        let [declares, has_title, has_label, has_gaps, repeats_header, has_totals, has_note, _] = self.layout;
        let gap = self.line(&[""; 4]);
        let mut parts = vec![
            (declares, format!("sep={}{}", self.delimiter, self.line_break)),
            (has_title, self.line(&["Sales, returns; all stores"])),
            (has_label, self.line(&["Customer:", "all", "", ""])),
            (has_gaps, gap.clone()),
            (true, self.line(&HEADER)),
        ];
        for (index, row) in self.cells(table).iter().enumerate() {
            parts.push((true, self.line(row)));
            parts.push((has_gaps && index % 2 == 0, gap.clone()));
            parts.push((repeats_header && index == 0, self.line(&HEADER)));
        }
        parts.push((has_totals, self.line(&["Total", "", &self.amount(table.iter().map(|row| row.0).sum()), ""])));
        parts.push((has_note, gap + &self.line(&["Exported by the till"])));
        encode(
            &parts.into_iter().filter(|(is_written, _)| *is_written).map(|(_, part)| part).collect::<String>(),
            self.encoding,
        )
    }

    fn json_lines(&self, table: &[(i64, i64)]) -> Vec<u8> {
        let object = |[user, item, value, time]: [String; 4]| {
            json!({"User ID": user, "sku": item, "value": value, "date": time, "unused": [1]}).to_string()
                + self.line_break
        };
        encode(&self.cells(table).into_iter().map(object).collect::<String>(), self.encoding)
    }
}

fn parquet(table: &[(i64, i64)]) -> Vec<u8> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let columns = [
        TestValues::Bytes((0..table.len()).map(|index| format!("u{index}").into_bytes()).collect()),
        TestValues::texts(&vec!["tent"; table.len()]),
        TestValues::Integers(table.iter().map(|row| row.0).collect()),
        TestValues::Integers(table.iter().map(|row| row.1 * 1_000_000).collect()),
    ];
    let fields = "required binary user_id (UTF8); required binary item_id (UTF8); required int64 value (DECIMAL(12,2)); \
                  required int64 timestamp (TIMESTAMP_MICROS);";
    write_file(file.path(), fields, columns.into_iter().map(TestValues::required).collect());
    std::fs::read(file.path()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(300) })]

    #[test]
    fn a_table_gives_the_same_events_in_every_format_locale_and_layout(
        table in proptest::collection::vec(
            (prop_oneof![1..900_000_i64, (1..9_000_i64).prop_map(|units| units * 100)], 28_000_000..29_000_000_i64)
                .prop_map(|(cents, minute)| (cents, minute * 60)),
            1..8,
        ),
        style in styles(),
        chunk_bytes in 20..200_usize,
    ) {
        let expected = records(read(&parquet(&table), UploadFormat::Jsonl).unwrap().0);
        for (event, (cents, second)) in expected.iter().zip(&table) {
            let event = event.as_ref().unwrap();
            prop_assert_eq!(((event.value.unwrap() * 100.0).round() as i64, event.timestamp_ms), (*cents, Some(second * 1_000)));
        }
        // Nothing tells a lone `1.299` from what a program writes, except the semicolons of a spreadsheet.
        let has_only_points = style.locale == (",", ".") && style.cells(&table).iter().all(|row| !row[2].contains(','));
        for (content, format) in [(style.csv(&table), UploadFormat::Csv), (style.json_lines(&table), UploadFormat::Jsonl)] {
            if has_only_points && (style.delimiter != ";" || format == UploadFormat::Jsonl) {
                continue;
            }
            match read(&content, format) {
                Ok((rows, _)) => {
                    let chunks = upload(&content, json!({"kind": "events"}), chunk_bytes, &ImportWarnings::default());
                    prop_assert_eq!(&join_events(chunks.unwrap()), &rows);
                    prop_assert_eq!(&records(rows), &expected);
                }
                Err(error) => prop_assert!(error.to_string().contains("is ambiguous"), "{error}"),
            }
        }
    }
}

#[test]
fn an_ambiguous_column_stops_the_import_with_its_line_its_value_and_the_fix() {
    let cases = [
        ("user;item;value\nu;a;80\nu;b;1.299\n", [":3: value: \"1.299\" is ambiguous", "two decimals"]),
        ("user,item,value\nu,a,80\nu,b,1.250\n", [":3: value: \"1.250\" is ambiguous", "1250 or 1.250"]),
        ("user,item,date\nu,a,1/1/2024\nu,b,3/4/2024\n", [":3: date: \"3/4/2024\" is ambiguous", "--time-format"]),
        ("user,item,date\nu,a,13/1/2024\nu,b,1/13/2024\n", [":2: date: the dates are ambiguous", "in line 3"]),
        ("user,item\nu,a\nu,4.00638E+12\n", [":3: item: \"4.00638E+12\" is a long id", "export it again"]),
    ];
    for (text, parts) in cases {
        assert!(parts.iter().all(|part| failure(text).contains(part)), "{}", failure(text));
    }
}

#[test]
fn other_columns_and_rows_beyond_the_sample_settle_an_ambiguous_column() {
    let rows = read_csv("user;item;value;price;date;shipped\nu;a;2,000;12,50;3/4/2024;13/4/2024\n");
    let event = rows[0].as_ref().unwrap();
    assert_eq!((event.value, event.timestamp_ms), (Some(2.0), crate::time::parse_date("2024-04-03").ok()));

    let rows = read_csv(&format!("user,item,date\n{}u,a,4-13-24\n", "u,a,3/4/2024\n".repeat(LONG_SAMPLE.max_rows)));
    assert_eq!(rows[0].as_ref().unwrap().timestamp_ms, crate::time::parse_date("2024-03-04").ok());
}

#[test]
fn a_later_value_that_contradicts_its_column_rejects_only_its_line() {
    let sampled = "u;a;1,5;1700000000\n".repeat(LONG_SAMPLE.max_rows);
    let later = "u;a;1.5;1700000000\nu;a;1,5;1700000000000\nu;4E+12;1,5;1700000000\nu;#N/A;1;1700000000\nu;a;1.500;1\n";
    let rows = read_csv(&format!("user;item;value;time\n{sampled}{later}"));
    let rows = &rows[LONG_SAMPLE.max_rows..];
    for (row, problem) in rows.iter().zip(["decimal comma", "seconds since 1970", "exponent", "formula"]) {
        assert!(row.as_ref().unwrap_err().message.contains(problem), "{row:?}");
    }
    assert_eq!(rows[4].as_ref().unwrap().value, Some(1_500.0));
}

#[test]
fn seconds_that_count_from_the_start_of_a_log_are_no_serial_days() {
    let rows = read_csv("user,item,time\nu,a,5\nu,b,40000\nu,c,46000\n");
    assert_eq!(rows[2].as_ref().unwrap().timestamp_ms, Some(46_000_000));
}

#[test]
fn only_what_is_no_record_is_left_out() {
    let table = "user,item,value\nu,a,1\nu,b,2\nu,c,4\n";
    let cases = [
        (format!("Who,,What\n{table}"), 3),
        (format!("```csv\n{table}```\n"), 3),
        (format!("# shop: tents, pegs\n{table}"), 3),
        (format!("{table}\u{feff}{table}"), 6),
        (format!("{table}Yhteensä,,7\n"), 3),
        (format!("{table},,7\n"), 3),
        (table.replace("value\n", "value\n,-,$\n"), 3),
        (format!("{table}TOTAL (3 rows),all items,7\n"), 3),
        (format!("{table}Total Recall,d,1\n"), 4),
        (format!("{table}Total,,#DIV/0!\n"), 3),
        (format!("{table}u, \"d,e\" , 7\n"), 4),
        (format!("{table}total,5,1\nu,d,1\n"), 5),
        ("user,item\nu,a|b|c|d\nu,e|f|g|h\n".to_owned(), 2),
    ];
    for (text, count) in cases {
        let rows = read_csv(&text);
        assert!(rows.len() == count && rows.iter().all(Result::is_ok), "{text}: {rows:?}");
    }
    assert!(read_csv(&format!("{table}u,,8\n"))[3].is_err(), "a row that is no sum must be reported");
    let (_, warnings) = read(format!("{table}Summe,,7\n").as_bytes(), UploadFormat::Csv).unwrap();
    assert_eq!(warnings.counts()["the line is a row of totals, and is left out"], 1);
}

#[test]
fn a_number_of_a_workbook_keeps_its_digits_and_its_point_beside_texts_with_commas() {
    for other_value in ["\"12,50\"", "12.5"] {
        let text = format!(
            "user_id,item_id,value,timestamp,weight\nu,\"\"1.299,\"\"1.299,27.11.2023,\"2,5\"\nu,b,{other_value},28.11.2023,3\n"
        );
        let events: Vec<Event> = read_csv(&text).into_iter().map(Result::unwrap).collect();
        assert_eq!((events[0].item_id.as_str(), events[0].value), ("1.299", Some(1.299)), "{text}");
        assert_eq!(events[1].value, Some(12.5));
    }
    let events = read_csv("user_id,item_id,value,weight\nu,a,\"\"1.299,\"2,5\"\n");
    assert_eq!(events[0].as_ref().unwrap().value, Some(1.299));

    let (_dir, input) = temp_input("item_id,price,version\n\"\"1.299,\"\"1.299,\"\"1.299\nb,\"12,50\",\"2,5 beta\"\n");
    let mut items = crate::entities::open_items(input, UploadFormat::Csv, &Default::default()).unwrap();
    let items: Vec<_> = read_rows(&mut items).into_iter().map(|row| row.record.unwrap().record).collect();
    assert_eq!([&items[0].item_id, &items[0].attributes["price"], &items[0].attributes["version"]], ["1.299"; 3]);
    assert_eq!([&items[1].attributes["price"], &items[1].attributes["version"]], ["12.50", "2,5 beta"]);
}
