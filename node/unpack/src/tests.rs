//! Unpacks files that the tests write.

use crate::{PackedFile, UnpackLimits, unpack};
use std::io::{Cursor, ErrorKind, Write};

fn zip(entries: &[(&str, &[u8])]) -> Vec<u8> {
    let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in entries {
        writer.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
        writer.write_all(content).unwrap();
    }
    writer.finish().unwrap().into_inner()
}

/// Returns a workbook with these sheets, each given as its attributes and its rows. The styles 1 to 4 are a date, a
/// date with a time, a time, and five digits.
fn xlsx(properties: &str, sheets: &[(&str, &str)]) -> Vec<u8> {
    let (mut listed, mut links, mut files) = (String::new(), String::new(), Vec::new());
    for (index, (attributes, rows)) in sheets.iter().enumerate() {
        listed += &format!(r#"<sheet {attributes} r:id="r{index}"/>"#);
        links += &format!(r#"<Relationship Id="r{index}" Type="x/worksheet" Target="worksheets/{index}.xml"/>"#);
        let sheet = format!("<worksheet><sheetData>{rows}</sheetData></worksheet>");
        files.push((format!("xl/worksheets/{index}.xml"), sheet));
    }
    let styles = r#"<styleSheet><numFmts><numFmt numFmtId="164" formatCode="00000"/></numFmts><cellXfs>
        <xf numFmtId="0"/><xf numFmtId="14"/><xf numFmtId="22"/><xf numFmtId="21"/><xf numFmtId="164"/>
        </cellXfs></styleSheet>"#;
    let root = r#"<Relationships><Relationship Id="r" Target="xl/workbook.xml"
        Type="http://schemas.openxmlformats.org/officeDocument/2006/relationships/officeDocument"/></Relationships>"#;
    let workbook = format!("<workbook><workbookPr {properties}/><sheets>{listed}</sheets></workbook>");
    let links = format!("<Relationships>{links}</Relationships>");
    let mut entries: Vec<(&str, &[u8])> = vec![
        ("[Content_Types].xml", b"<Types/>"),
        ("_rels/.rels", root.as_bytes()),
        ("xl/workbook.xml", workbook.as_bytes()),
        ("xl/_rels/workbook.xml.rels", links.as_bytes()),
        ("xl/styles.xml", styles.as_bytes()),
    ];
    entries.extend(files.iter().map(|(name, content)| (name.as_str(), content.as_bytes())));
    zip(&entries)
}

fn parts(file: &[u8]) -> std::io::Result<Vec<(String, String)>> {
    let mut output = Vec::new();
    let parts = unpack(PackedFile::Bytes(file), UnpackLimits::UPLOAD, &mut output)?.parts;
    let text = |bytes: std::ops::Range<u64>| String::from_utf8_lossy(&output[bytes.start as usize..bytes.end as usize]);
    Ok(parts.into_iter().map(|part| (part.name, text(part.bytes).into_owned())).collect())
}

fn owned(parts: &[(&str, &str)]) -> Vec<(String, String)> {
    parts.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect()
}

#[test]
fn typed_cells_keep_their_meaning() {
    let cases = [
        ("", r#"<c s="1"><v>46353</v></c>"#, "2026-11-27"),
        (r#"date1904="1""#, r#"<c s="1"><v>44891</v></c>"#, "2026-11-27"),
        ("", r#"<c s="2"><v>46353.385439814818</v></c>"#, "2026-11-27 09:15:02"),
        ("", r#"<c s="3"><v>0.38543981481481479</v></c>"#, "09:15:02"),
        ("", r#"<c s="4"><v>123</v></c>"#, "00123"),
        ("", "<c><v>4.006381333931E+12</v></c>", "4006381333931"),
        ("", "<c><v>1234567890123456</v></c>", "1234567890123456"),
        ("", "<c><v>1.23456789012345E+17</v></c>", "1.23456789012345E+17"),
        ("", "<c><v>1.299</v></c>", r#"""1.299"#),
        ("", "<c><v>1234.299</v></c>", "1234.299"),
        ("", r#"<c t="inlineStr"><is><t>1.299</t></is></c>"#, "1.299"),
        ("", r#"<c><v>1.299</v></c><c t="inlineStr"><is><t>12,50</t></is></c>"#, r#"""1.299,"12,50""#),
        ("", "<c><f>0.1+0.2</f><v>0.30000000000000004</v></c>", "0.3"),
        ("", "<c><f>B1*C1</f><v></v></c>", "#UNCALCULATED!"),
        ("", r#"<c t="e"><f>1/0</f><v>#DIV/0!</v></c>"#, "#DIV/0!"),
        ("", r#"<c t="b"><v>1</v></c>"#, "true"),
        ("", r#"<c t="inlineStr"><is><t>a;"b"</t></is></c>"#, r#""a;""b""""#),
    ];
    for (properties, cell, text) in cases {
        let workbook = xlsx(properties, &[(r#"name="A""#, &format!("<row>{cell}</row>"))]);
        assert_eq!(parts(&workbook).unwrap(), owned(&[("", &format!("{text}\n"))]), "{cell}");
    }
}

#[test]
fn rows_keep_their_numbers_and_sheets_without_a_visible_cell_are_left_out() {
    let rows = r#"<row r="2"><c r="B2"><v>1</v></c></row><row r="4"><c r="A4"><v>2</v></c><c r="D4"><v>3</v></c>
        <c r="F4" s="1"/></row>"#;
    let one = "<row><c><v>1</v></c></row>";
    let sheets =
        [(r#"name="Z""#, rows), (r#"name="E""#, ""), (r#"name="H" state="hidden""#, one), (r#"name="A""#, one)];
    assert_eq!(parts(&xlsx("", &sheets)).unwrap(), owned(&[("Z", ",,,\n,1,,\n,,,\n2,,,3\n"), ("A", "1\n")]));
}

#[test]
fn hidden_sheets_are_named() {
    let note = |file: &[u8]| {
        unpack(PackedFile::Bytes(file), UnpackLimits::UPLOAD, &mut Vec::new()).unwrap().hidden_sheets_note()
    };
    let one = "<row><c><v>1</v></c></row>";
    let sheets = [(r#"name="A""#, one), (r#"name="B" state="hidden""#, one), (r#"name="C" state="veryHidden""#, one)];
    assert_eq!(note(&xlsx("", &sheets[..1])), None);
    let workbook = xlsx("", &sheets);
    assert!(note(&workbook).unwrap().contains(r#"hidden sheets ["B", "C"];"#));
    assert!(note(&zip(&[("shop.xlsx", &workbook)])).unwrap().contains(r#"["shop.xlsx/B", "shop.xlsx/C"]"#));
}

#[test]
fn an_open_document_has_dates_times_and_repeated_cells() {
    let content = r#"<office:document-content><table:table table:name="A"><table:table-row>
        <table:table-cell office:value-type="date" office:date-value="2026-11-27"/>
        <table:table-cell office:value-type="time" office:time-value="PT09H15M02S"/>
        <table:table-cell office:value-type="float" office:value="2.5" table:number-columns-repeated="2"/>
        </table:table-row></table:table></office:document-content>"#;
    let file = zip(&[
        ("mimetype", b"application/vnd.oasis.opendocument.spreadsheet"),
        ("META-INF/manifest.xml", b"<manifest:manifest/>"),
        ("content.xml", content.as_bytes()),
    ]);
    assert_eq!(parts(&file).unwrap(), owned(&[("", "2026-11-27,09:15:02,2.5,2.5\n")]));
}

#[test]
fn an_archive_gives_its_files_and_sheets_without_litter() {
    let one = "<row><c><v>1</v></c></row>";
    let workbook = xlsx("", &[(r#"name="A""#, one), (r#"name="B""#, one)]);
    let file = zip(&[
        ("shop/b.csv", b"b"),
        ("./a.csv", b"a"),
        ("__MACOSX/shop/._b.csv", b"x"),
        ("shop/.DS_Store", b"x"),
        ("../outside.csv", b"x"),
        ("shop\\c.XLSX", &workbook),
    ]);
    let expected = [("a.csv", "a"), ("shop/b.csv", "b"), ("shop/c.XLSX/A", "1\n"), ("shop/c.XLSX/B", "1\n")];
    assert_eq!(parts(&file).unwrap(), owned(&expected));
}

#[test]
fn what_unpacks_beyond_the_limits_is_refused_before_it_is_written() {
    let with_stated_size = |size: u32| {
        let mut file = zip(&[("a.csv", &[b'a'; 100_000])]);
        let directory = file.windows(4).rposition(|bytes| bytes == b"PK\x01\x02").unwrap();
        file[directory + 24..directory + 28].copy_from_slice(&size.to_le_bytes());
        file
    };
    let corner = xlsx("", &[(r#"name="A""#, r#"<row r="1048576"><c r="XFD1048576"><v>1</v></c></row>"#)]);
    for (file, is_too_large) in [(with_stated_size(1 << 31), true), (corner, true), (with_stated_size(10), false)] {
        let mut output = Vec::new();
        let error = unpack(PackedFile::Bytes(&file), UnpackLimits::UPLOAD, &mut output).unwrap_err();
        assert_eq!(error.kind() == ErrorKind::FileTooLarge, is_too_large, "{error}");
        assert!(output.is_empty());
    }
}
