//! Renders Markdown tables.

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
