//! The names by which SQL queries refer to files and their columns.

use crate::file_system::file_name;
use std::path::Path;

/// The endings that are no part of a table's name, from the outermost.
const FILE_ENDINGS: [&str; 11] =
    [".zip", ".gz", ".zst", ".jsonl", ".ndjson", ".json", ".parquet", ".csv", ".tsv", ".txt", ".dat"];
/// The keywords of SQLite that cannot stand for a name everywhere.
const RESERVED_WORDS: &str = "add all alter and as autoincrement between case cast check collate commit constraint \
    create cross current_date current_time current_timestamp default deferrable delete distinct drop else escape \
    except exists foreign from full group having if in index indexed inner insert intersect into is isnull join left \
    limit natural not nothing notnull null on or order outer primary raise references returning right select set \
    table then to transaction union unique update using values when where with";

/// Returns the name of the table of a file or folder: `Order_Details` for `dump/Order Details.csv.gz`.
pub fn table_name(path: &Path) -> String {
    let mut name = file_name(path);
    for ending in FILE_ENDINGS.into_iter().chain(docent_unpack::WORKBOOK_ENDINGS) {
        if name.to_ascii_lowercase().ends_with(ending) {
            name.truncate(name.len() - ending.len());
        }
    }
    name.replace(|character: char| !character.is_alphanumeric(), "_")
}

/// Puts the name of a table or a column in double quotes, if SQL needs them.
pub fn quote_name(name: &str) -> String {
    let is_plain = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_')
        && !RESERVED_WORDS.split(' ').any(|word| word.eq_ignore_ascii_case(name));
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

/// Writes a text as a literal of SQL.
pub(crate) fn quote_text(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Returns true for a name such as `book_id` or `ISBN13`, whose values identify something and are no amounts.
pub fn is_key_name(name: &str) -> bool {
    const ENDINGS: &str = "id key code number no nr sku isbn isbn13 asin ean gtin upc slug handle url";
    let name = crate::names::simplify(name);
    !name.ends_with("paid") && ENDINGS.split(' ').any(|ending| name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_file_and_any_column_can_be_named() {
        assert_eq!(table_name(Path::new("dump/Order Details.CSV.gz")), "Order_Details");
        assert_eq!(table_name(Path::new("u.item")), "u_item");
        assert_eq!(["user", "Order", "1", "a\"b"].map(quote_name), ["user", "\"Order\"", "\"1\"", "\"a\"\"b\""]);
    }
}
