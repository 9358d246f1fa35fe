//! Renders Markdown tables and lists.

use std::collections::BTreeMap;

/// A row with fewer words than this is repeated, because it is about as short as a reference to it.
const SHARED_ROW_WORDS_MIN: usize = 6;

/// The rows that a page has described, so that it states each long one only once. A row's first cell is its name.
#[derive(Default)]
pub(super) struct DescribedRows {
    heading_by_row: BTreeMap<Vec<String>, String>,
}

impl DescribedRows {
    /// Removes the rows that an earlier section has, and returns paragraphs that name them and link to that section.
    /// The others are recorded for the section whose heading is the code span `heading`.
    pub(super) fn take_repeats<const COLUMNS: usize>(
        &mut self,
        heading: &str,
        rows: &mut Vec<[String; COLUMNS]>,
    ) -> String {
        let mut names_by_heading: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for row in std::mem::take(rows) {
            if let Some(earlier_heading) = self.heading_by_row.get(row.as_slice()) {
                // The earlier section also has the name of a flag's value.
                let name = row[0].split_once(' ').map_or_else(|| row[0].clone(), |(flag, _)| format!("{flag}`"));
                names_by_heading.entry(earlier_heading.clone()).or_default().push(name);
                continue;
            }
            if row.join(" ").split_whitespace().count() >= SHARED_ROW_WORDS_MIN {
                self.heading_by_row.insert(row.to_vec(), heading.to_owned());
            }
            rows.push(row);
        }

        let mut text = String::new();
        for (earlier_heading, names) in names_by_heading {
            let anchor = earlier_heading.replace(' ', "-");
            text += &format!("\nAs for [`{earlier_heading}`](#{anchor}): {}.\n", names.join(", "));
        }
        text
    }
}

/// Renders a list of terms with their descriptions, preceded by an empty line. Returns an empty string if there are none.
pub(super) fn definition_list(rows: &[[String; 2]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut text = "\n".to_owned();
    for [term, description] in rows {
        let words: Vec<&str> = description.split_whitespace().collect();
        text += &format!("- {term}: {}\n", words.join(" "));
    }
    text
}

/// Renders a table, preceded by an empty line. Returns an empty string if there are no rows.
pub(super) fn table<const COLUMNS: usize>(header: [&str; COLUMNS], rows: &[[String; COLUMNS]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let mut text = format!("\n| {} |\n|{}\n", header.join(" | "), "---|".repeat(COLUMNS));
    for row in rows {
        let cells: Vec<String> = row.iter().map(|cell| table_cell(cell)).collect();
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// Puts a text on one line and escapes its bars, which would otherwise end the cell.
fn table_cell(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").replace('|', "\\|")
}

/// Escapes the angle brackets outside code spans, which Markdown would take for HTML tags and hide.
pub(super) fn escape_tags(text: &str) -> String {
    let mut escaped = String::new();
    let mut is_in_code = false;
    for character in text.chars() {
        if character == '`' {
            is_in_code = !is_in_code;
        }
        if character == '<' && !is_in_code {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
