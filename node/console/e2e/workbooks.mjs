// Writes small archives and workbooks.

import { gzipSync } from "node:zlib";

const OFFICE = "http://schemas.openxmlformats.org";
const ODS_TYPE = "application/vnd.oasis.opendocument.spreadsheet";

/** Returns a ZIP archive of these texts or buffers, by their names. Nothing is compressed. */
export function zip(files) {
  const entries = [];
  const directory = [];
  let offset = 0;
  for (const [path, content] of Object.entries(files)) {
    const name = Buffer.from(path);
    const data = Buffer.from(content);
    // A file of gzip ends with the same checksum, and then its size.
    const checksum = gzipSync(data).subarray(-8, -4);
    const fields = [words(20, 0x800, 0, 0, 0x21), checksum, longs(data.length, data.length), words(name.length, 0)];
    const entry = Buffer.concat([longs(0x04034b50), ...fields, name, data]);
    directory.push(Buffer.concat([longs(0x02014b50), words(20), ...fields, words(0, 0, 0), longs(0, offset), name]));
    entries.push(entry);
    offset += entry.length;
  }
  const counts = words(0, 0, entries.length, entries.length);
  const end = [longs(0x06054b50), counts, longs(Buffer.concat(directory).length, offset), words(0)];
  return Buffer.concat([...entries, ...directory, ...end]);
}

const words = (...values) => Buffer.from(Uint16Array.from(values).buffer);
const longs = (...values) => Buffer.from(Uint32Array.from(values).buffer);
const each = (values, write) => values.map(write).join("");

/** Returns an `.xlsx` file with these rows, by the names of their sheets. No text may need escaping. */
export function xlsx(sheets) {
  const names = Object.keys(sheets);
  const relationships = (content) =>
    `<Relationships xmlns="${OFFICE}/package/2006/relationships">${content}</Relationships>`;
  const relationship = (id, type, target) =>
    `<Relationship Id="${id}" Type="${OFFICE}/officeDocument/2006/relationships/${type}" Target="${target}"/>`;
  const cell = (value) =>
    typeof value === "number" ? `<c><v>${value}</v></c>` : `<c t="inlineStr"><is><t>${value}</t></is></c>`;
  const files = {
    "[Content_Types].xml": `<Types xmlns="${OFFICE}/package/2006/content-types"/>`,
    "_rels/.rels": relationships(relationship("book", "officeDocument", "xl/workbook.xml")),
    "xl/workbook.xml": `<workbook xmlns:r="${OFFICE}/officeDocument/2006/relationships"><sheets>
      ${each(names, (name, index) => `<sheet name="${name}" sheetId="${index + 1}" r:id="s${index}"/>`)}
      </sheets></workbook>`,
    "xl/_rels/workbook.xml.rels": relationships(
      each(names, (_, index) => relationship(`s${index}`, "worksheet", `worksheets/sheet${index}.xml`)),
    ),
  };
  for (const [index, name] of names.entries()) {
    const rows = each(sheets[name], (row, number) => `<row r="${number + 1}">${each(row, cell)}</row>`);
    files[`xl/worksheets/sheet${index}.xml`] = `<worksheet><sheetData>${rows}</sheetData></worksheet>`;
  }
  return zip(files);
}

/** Returns an `.ods` file with one sheet of texts. */
export function ods(rows) {
  const cell = (text) => `<table:table-cell office:value-type="string"><text:p>${text}</text:p></table:table-cell>`;
  const table = each(rows, (row) => `<table:table-row>${each(row, cell)}</table:table-row>`);
  return zip({
    mimetype: ODS_TYPE,
    "META-INF/manifest.xml": "<manifest:manifest/>",
    "content.xml": `<office:document-content><office:body><office:spreadsheet><table:table table:name="Sheet1">${table}</table:table></office:spreadsheet></office:body></office:document-content>`,
  });
}
