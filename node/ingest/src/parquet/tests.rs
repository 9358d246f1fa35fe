//! Tests of the Parquet reader, on files that they write themselves.

use super::*;
use crate::events::{EventDefaults, JsonlEventSource};
use crate::json::JsonObject;
use crate::row::ImportSource;
use crate::time::TimestampParser;
use docent_proto::v1::Event;
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, FixedLenByteArray, Int96};
use parquet::file::properties::{WriterProperties, WriterVersion};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use serde_json::{Value, json};
use std::path::Path;

/// The values of one leaf column. Integers are cast to the column's physical type.
pub(crate) enum TestValues {
    Integers(Vec<i64>),
    Floats(Vec<f64>),
    Bytes(Vec<Vec<u8>>),
}
use TestValues::{Bytes, Floats, Integers};

pub(crate) struct TestColumn {
    values: TestValues,
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
}

impl TestValues {
    pub(crate) fn texts(texts: &[&str]) -> TestValues {
        Bytes(texts.iter().map(|text| text.as_bytes().to_vec()).collect())
    }

    /// Makes a column that has a value in every row, and so needs no levels.
    pub(crate) fn required(self) -> TestColumn {
        self.nested(&[], &[])
    }

    /// Makes an optional or repeated column from its definition and repetition levels.
    pub(crate) fn nested(self, definitions: &[i16], repetitions: &[i16]) -> TestColumn {
        TestColumn { values: self, definitions: definitions.to_vec(), repetitions: repetitions.to_vec() }
    }
}

fn map_all<T, U>(values: Vec<T>, convert: impl Fn(T) -> U) -> Vec<U> {
    values.into_iter().map(convert).collect()
}

/// Writes a file of one row group. `fields` is its schema in Parquet's text syntax.
pub(crate) fn write_file(path: &Path, fields: &str, columns: Vec<TestColumn>) {
    write_file_with(path, fields, columns, WriterProperties::default());
}

fn write_file_with(path: &Path, fields: &str, columns: Vec<TestColumn>, properties: WriterProperties) {
    let schema = Arc::new(parse_message_type(&format!("message table {{ {fields} }}")).unwrap());
    let mut writer =
        SerializedFileWriter::new(std::fs::File::create(path).unwrap(), schema, properties.into()).unwrap();
    let mut group = writer.next_row_group().unwrap();
    for TestColumn { values, definitions, repetitions } in columns {
        let definitions = Some(&definitions[..]).filter(|levels| !levels.is_empty());
        let repetitions = Some(&repetitions[..]).filter(|levels| !levels.is_empty());
        let mut column = group.next_column().unwrap().unwrap();
        let written = match (column.untyped(), values) {
            (ColumnWriter::Int32ColumnWriter(writer), Integers(ints)) => {
                writer.write_batch(&map_all(ints, |int| int as i32), definitions, repetitions)
            }
            (ColumnWriter::Int64ColumnWriter(writer), Integers(ints)) => {
                writer.write_batch(&ints, definitions, repetitions)
            }
            (ColumnWriter::Int96ColumnWriter(writer), Integers(days)) => writer.write_batch(
                &map_all(days, |day| Int96::from(vec![1_000_000_000, 0, day as u32])),
                definitions,
                repetitions,
            ),
            (ColumnWriter::FloatColumnWriter(writer), Floats(floats)) => {
                writer.write_batch(&map_all(floats, |float| float as f32), definitions, repetitions)
            }
            (ColumnWriter::DoubleColumnWriter(writer), Floats(floats)) => {
                writer.write_batch(&floats, definitions, repetitions)
            }
            (ColumnWriter::ByteArrayColumnWriter(writer), Bytes(bytes)) => {
                writer.write_batch(&map_all(bytes, ByteArray::from), definitions, repetitions)
            }
            (ColumnWriter::FixedLenByteArrayColumnWriter(writer), Bytes(bytes)) => {
                writer.write_batch(&map_all(bytes, FixedLenByteArray::from), definitions, repetitions)
            }
            _ => panic!("the values do not fit the column's type"),
        };
        written.unwrap();
        column.close().unwrap();
    }
    group.close().unwrap();
    writer.close().unwrap();
}

fn read_all_rows(mut rows: ParquetRows) -> Result<Vec<Result<JsonObject, RejectReason>>> {
    let mut records = Vec::new();
    let mut whole = None;
    while rows.advance(None, &mut whole)?.is_some() {
        records.push(whole.take().unwrap());
    }
    Ok(records)
}

fn read_with_limits(
    limits: PageLimits,
    fields: &str,
    columns: Vec<TestColumn>,
) -> Result<Vec<Result<JsonObject, RejectReason>>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    write_file(file.path(), fields, columns);
    read_all_rows(ParquetRows::open_with_limits(&InputFile::open(file.path())?, limits)?)
}

/// Reads the values of the top-level field `x`.
fn read_x(fields: &str, columns: Vec<TestColumn>) -> Value {
    let rows = read_with_limits(PageLimits::default(), fields, columns).unwrap();
    rows.into_iter().map(|row| row.unwrap().remove("x").unwrap()).collect()
}

fn read_events(fields: &str, columns: Vec<TestColumn>) -> Vec<Result<Event, RejectReason>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    write_file(file.path(), fields, columns);
    let defaults = EventDefaults {
        event_type: String::new(),
        timestamp_ms: None,
        timestamp_parser: TimestampParser::default(),
        now_ms: i64::MAX,
        unrated: None,
    };
    let mut events = JsonlEventSource::open(InputFile::open(file.path()).unwrap(), &[], defaults).unwrap();
    std::iter::from_fn(|| events.next_row().unwrap()).map(|row| row.record).collect()
}

/// Returns one value of 16 bytes, as a UUID or a wide decimal is stored.
fn sixteen_bytes(value: i128) -> TestValues {
    Bytes(vec![value.to_be_bytes().to_vec()])
}

#[test]
fn typed_columns_keep_their_meaning() {
    let cases = [
        (
            "fixed_len_byte_array(16) x (UUID)",
            sixteen_bytes(0x0b9c2f1e_7a44_4c1d_9e3b_5d6f7a8b9c0d),
            json!("0b9c2f1e-7a44-4c1d-9e3b-5d6f7a8b9c0d"),
        ),
        (
            "fixed_len_byte_array(16) x (DECIMAL(38,0))",
            sixteen_bytes(10i128.pow(37)),
            json!(10i128.pow(37).to_string()),
        ),
        ("fixed_len_byte_array(16) x (DECIMAL(38,9))", sixteen_bytes(42_000_000_000), json!("42")),
        ("int32 x (DECIMAL(9,3))", Integers(vec![-50]), json!("-0.05")),
        ("int64 x (DECIMAL(18,2))", Integers(vec![0]), json!("0")),
        ("int64 x (INTEGER(64,false))", Integers(vec![-1]), json!(u64::MAX)),
        ("int32 x (INTEGER(32,false))", Integers(vec![-1]), json!(u32::MAX)),
        ("binary x", TestValues::texts(&["sku-1"]), json!("sku-1")),
        ("binary x (JSON)", TestValues::texts(&[r#"{"a":[1]}"#]), json!({ "a": [1] })),
        ("int64 x (TIMESTAMP(MILLIS,true))", Integers(vec![1_500]), json!("1970-01-01T00:00:01.5Z")),
        ("int64 x (TIMESTAMP(MICROS,false))", Integers(vec![-1_000_000]), json!("1969-12-31T23:59:59Z")),
        ("int64 x (TIMESTAMP(NANOS,true))", Integers(vec![2_000_000_000]), json!("1970-01-01T00:00:02Z")),
        ("int96 x", Integers(vec![2_440_589]), json!("1970-01-02T00:00:01Z")),
        ("int32 x (DATE)", Integers(vec![2_932_896]), json!("9999-12-31")),
        ("int64 x (TIME(NANOS,false))", Integers(vec![61_000_000_000]), json!("00:01:01")),
        ("float x", Floats(vec![19.99]), json!(19.99)),
        ("double x", Floats(vec![f64::NAN]), Value::Null),
        ("fixed_len_byte_array(2) x (FLOAT16)", Bytes(vec![vec![0x80, 0xc4]]), json!(-4.5)),
    ];
    for (field, values, expected) in cases {
        assert_eq!(read_x(&format!("required {field};"), vec![values.required()]), json!([expected]), "{field}");
    }
}

#[test]
fn lists_maps_and_structs_are_assembled() {
    let list = "optional group x (LIST) { repeated group list { optional int32 element; } }";
    let column = Integers(vec![1, 2, 3]).nested(&[3, 2, 3, 0, 1, 3], &[0, 1, 1, 0, 0, 0]);
    assert_eq!(read_x(list, vec![column]), json!([[1, null, 2], null, [], [3]]));

    let older_list = "required group x (LIST) { repeated int32 array; }";
    assert_eq!(read_x(older_list, vec![Integers(vec![1, 2]).nested(&[1, 1, 0], &[0, 1, 0])]), json!([[1, 2], []]));

    let map = "required group x (MAP) { repeated group key_value {
        required binary key (UTF8); optional group value { repeated int32 n; }
    } }";
    let keys = TestValues::texts(&["a", "b"]).nested(&[1, 1, 0], &[0, 1, 0]);
    let values = Integers(vec![1, 2]).nested(&[3, 3, 1, 0], &[0, 2, 1, 0]);
    assert_eq!(read_x(map, vec![keys, values]), json!([{ "a": { "n": [1, 2] }, "b": null }, {}]));
}

#[test]
fn values_that_are_converted_ahead_stay_in_their_rows() {
    // The rows span several batches, and mix nulls, long values and nested ones with short ones.
    let value_of = |row: usize| match row {
        _ if row.is_multiple_of(53) => json!([row]),
        _ if row.is_multiple_of(71) => json!(format!("{row:0200}")),
        _ if row.is_multiple_of(3) => Value::Null,
        _ => json!(row),
    };
    let expected: Vec<Value> = (0..2 * BATCH_ROWS + 7).map(value_of).collect();
    let definitions: Vec<i16> = expected.iter().map(|value| i16::from(!value.is_null())).collect();
    let texts = expected.iter().filter(|value| !value.is_null()).map(|value| value.to_string().into_bytes());
    let column = Bytes(texts.collect()).nested(&definitions, &[]);
    assert_eq!(read_x("optional binary x (JSON);", vec![column]), Value::Array(expected));
}

#[test]
fn an_inexact_id_is_rejected_and_an_unused_column_is_ignored() {
    let fields = "required double visitor; required binary sku; required int64 event_id; required binary thumbnail;";
    let columns = vec![
        Floats(vec![101.0, 1e17, 7.0]).required(),
        Bytes(vec![b"sku-1".to_vec(), b"sku-1".to_vec(), vec![0xff]]).required(),
        Integers(vec![17, 18, 19]).required(),
        Bytes(vec![vec![0xff]; 3]).required(),
    ];
    let events = read_events(fields, columns);
    let first = events[0].as_ref().unwrap();
    assert_eq!([&first.user_id, &first.item_id, &first.event_id], ["101", "sku-1", "17"]);
    assert!(events[1].as_ref().unwrap_err().message.contains("2^53"), "{:?}", events[1]);
    assert!(events[2].as_ref().unwrap_err().to_string().starts_with("sku: "), "{:?}", events[2]);
}

#[test]
fn every_common_codec_is_read_in_both_page_formats() {
    let codecs = [
        Compression::SNAPPY,
        Compression::GZIP(Default::default()),
        Compression::ZSTD(Default::default()),
        Compression::LZ4,
        Compression::LZ4_RAW,
        Compression::BROTLI(Default::default()),
    ];
    // A repetitive text, because the writer stores a page as it is unless compression pays.
    let text = "lamp ".repeat(200);
    for codec in codecs {
        for (version, has_dictionary) in [(WriterVersion::PARQUET_1_0, true), (WriterVersion::PARQUET_2_0, false)] {
            let properties = WriterProperties::builder()
                .set_compression(codec)
                .set_writer_version(version)
                .set_dictionary_enabled(has_dictionary);
            let columns = vec![
                TestValues::texts(&[&text, "rug"]).nested(&[1, 1, 0], &[0, 1, 0]),
                TestValues::texts(&[]).nested(&[0, 0], &[]),
            ];
            let file = tempfile::NamedTempFile::new().unwrap();
            let fields = "repeated binary x (UTF8); optional binary y (UTF8);";
            write_file_with(file.path(), fields, columns, properties.build());

            let rows = read_all_rows(ParquetRows::open(&InputFile::open(file.path()).unwrap()).unwrap()).unwrap();
            let rows: Value = rows.into_iter().map(|row| Value::Object(row.unwrap())).collect();
            assert_eq!(rows, json!([{ "x": [text, "rug"], "y": null }, { "x": [], "y": null }]), "{codec} {version:?}");
        }
    }
}

#[test]
fn decompression_stops_at_the_page_limit() {
    for codec in [Compression::GZIP(Default::default()), Compression::BROTLI(Default::default())] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let columns = vec![TestValues::texts(&[&"x".repeat(1_000)]).required()];
        let properties = WriterProperties::builder().set_compression(codec).build();
        write_file_with(file.path(), "required binary x (UTF8);", columns, properties);

        // A plain file does not check the headers of pages, so only the decompression can notice their size.
        let file = Arc::new(file.into_file());
        let metadata = ParquetMetaDataReader::new().parse_and_finish(&*file).unwrap();
        let mut pages = decompress::open_pages(file, metadata.row_group(0).column(0), 1, 999).unwrap();
        assert!(pages.get_next_page().unwrap_err().to_string().contains("a page has more than 999 bytes"));
    }
}

type DecoderEnd = fn() -> Result<Option<RowResult>, ParquetError>;

/// Delivers some rows, and then does what `end` does.
struct FailingDecoder {
    rows_left: u64,
    end: DecoderEnd,
}

impl RowDecoder for FailingDecoder {
    fn next_row(&mut self, _values: &mut Vec<Value>) -> Result<Option<RowResult>, ParquetError> {
        if self.rows_left == 0 {
            return (self.end)();
        }
        self.rows_left -= 1;
        Ok(Some(Ok(())))
    }
}

#[test]
fn a_decoder_that_ends_early_fails_the_import() {
    let ends: [DecoderEnd; 3] = [|| Ok(None), || Err(ParquetError::General("damaged".to_owned())), || panic!("a bug")];
    for end in ends {
        let decoder = Box::new(FailingDecoder { rows_left: 3, end });
        let (_dir, input) = crate::test_support::temp_input("PAR1");
        let expected = &format!("{} cannot be read as a parquet file: it ended after 3 of 6 rows", input.name());
        let rows = ParquetRows { input, names: Vec::new(), is_selective: false, decoder, rows_read: 0, row_count: 6 };
        let failure = read_all_rows(rows).unwrap_err();
        assert!(failure.to_string().starts_with(expected), "{failure}");
        assert!(matches!(failure, IngestError::Unreadable { .. }));
    }
}

#[test]
fn a_file_that_is_cut_short_is_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), b"PAR1 and nothing else").unwrap();
    let failure = ParquetRows::open(&InputFile::open(file.path()).unwrap()).err().unwrap();
    assert!(failure.to_string().contains("cannot be read as a parquet file: it has no footer"), "{failure}");
}

/// Reads a file of two rows. The first is a list of one text of 1,000 bytes, and the second a list of `count` of them.
fn read_long_list(limits: PageLimits, count: usize) -> Result<Vec<Result<JsonObject, RejectReason>>> {
    let text = "x".repeat(1_000);
    let definitions = vec![1; count + 1];
    let mut repetitions = vec![1; count + 1];
    repetitions[..2].fill(0);
    let column = TestValues::texts(&vec![text.as_str(); count + 1]).nested(&definitions, &repetitions);
    read_with_limits(limits, "repeated binary x (UTF8);", vec![column])
}

#[test]
fn a_file_that_exceeds_a_page_limit_fails_the_import() {
    let defaults = PageLimits::default();
    for (limits, message) in [
        (PageLimits { page_bytes: 999, ..defaults }, "a page has"),
        (PageLimits { held_bytes: 999, ..defaults }, "the pages of one row"),
        (PageLimits { row_values: 99, ..defaults }, "more than 99 values in the column x"),
    ] {
        let failure = read_long_list(limits, 100).unwrap_err();
        assert!(failure.to_string().contains(message), "{failure}");
    }
    let rows = read_long_list(PageLimits { row_values: 100, ..defaults }, 100).unwrap();
    assert!(rows[1].is_ok(), "a row that is exactly at the limit must be read");
}

#[test]
fn a_row_that_is_too_large_is_rejected_on_its_own() {
    let rows = read_long_list(PageLimits::default(), 40_000).unwrap();
    assert!(rows[0].is_ok());
    assert!(rows[1].as_ref().unwrap_err().message.contains("larger than 32 MiB"));
}

#[test]
fn unused_columns_are_skipped_and_counted() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let fields = "required group raw { required int64 a; required int64 b; } required int64 user_id; \
                  required int64 warehouse; required int64 item_id;";
    write_file(file.path(), fields, (0..5).map(|column| Integers(vec![column, 10 + column]).required()).collect());
    let input = InputFile::open(file.path()).unwrap();
    let mut source = JsonlEventSource::open(input, &[], crate::test_support::event_defaults()).unwrap();
    let events = std::iter::from_fn(|| source.next_row().unwrap()).map(|row| row.record.unwrap());
    let ids: Vec<String> = events.map(|event| format!("{} {}", event.user_id, event.item_id)).collect();
    assert_eq!(ids, ["2 4", "12 14"]);
    let counts = source.warnings().counts();
    assert_eq!([counts["the field raw is not used"], counts["the field warehouse is not used"]], [2, 2]);
}
