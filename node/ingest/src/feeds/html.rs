//! Turns the HTML of a product's description into plain text, in one pass.
//!
//! The result is stored as text and never rendered as HTML, so this is not a sanitizer.

/// The elements that end a line of text.
const BLOCK_ELEMENTS: [&str; 19] = [
    "p",
    "br",
    "div",
    "li",
    "ul",
    "ol",
    "dt",
    "dd",
    "tr",
    "table",
    "h1",
    "h2",
    "h3",
    "h4",
    "h5",
    "h6",
    "hr",
    "section",
    "blockquote",
];
/// The elements that separate words within a line.
const CELL_ELEMENTS: [&str; 2] = ["td", "th"];
/// The elements whose content is not text.
const CODE_ELEMENTS: [&str; 2] = ["script", "style"];

/// Removes tags, comments, scripts and styles, decodes entities, and collapses white space. Paragraphs become lines. A
/// `<` that starts no tag, as in `< 5 kg`, is kept.
pub(super) fn to_text(html: &str) -> String {
    let mut text = String::new();
    let mut rest = html;
    while let Some(start) = rest.find('<') {
        text.push_str(&rest[..start]);
        rest = &rest[start..];
        if let Some(comment) = rest.strip_prefix("<!--") {
            rest = comment.split_once("-->").map_or("", |(_, after)| after);
            continue;
        }
        if !rest[1..].starts_with(|c: char| c.is_ascii_alphabetic() || matches!(c, '/' | '!' | '?')) {
            text.push('<');
            rest = &rest[1..];
            continue;
        }
        // The rest is kept as text, because searching it again from every `<` would take quadratic time.
        let Some(length) = tag_length(rest) else { break };
        let (tag, after) = rest.split_at(length);
        let name = element_name(tag);
        rest = after;
        if BLOCK_ELEMENTS.contains(&name.as_str()) {
            text.push('\n');
        } else if CELL_ELEMENTS.contains(&name.as_str()) {
            text.push(' ');
        } else if CODE_ELEMENTS.contains(&name.as_str()) && !tag.starts_with("</") {
            rest = skip_to_end_tag(rest, &name);
        }
    }
    text.push_str(rest);
    collapse_white_space(&html_escape::decode_html_entities(&text))
}

/// Returns the length of the tag at the start of `html`. A `>` within the quoted value of an attribute does not end it.
fn tag_length(html: &str) -> Option<usize> {
    let mut open_quote = None;
    let mut previous = b'<';
    for (index, byte) in html.bytes().enumerate() {
        match (open_quote, byte) {
            (None, b'>') => return Some(index + 1),
            (None, b'"' | b'\'') if previous == b'=' => open_quote = Some(byte),
            (Some(quote), _) if quote == byte => open_quote = None,
            _ => {}
        }
        previous = byte;
    }
    None
}

fn element_name(tag: &str) -> String {
    let name = tag.trim_start_matches(['<', '/']);
    name.chars().take_while(char::is_ascii_alphanumeric).map(|c| c.to_ascii_lowercase()).collect()
}

/// Returns `html` from the end tag of the element `name` on, or nothing if there is none.
fn skip_to_end_tag<'a>(html: &'a str, name: &str) -> &'a str {
    for (start, _) in html.match_indices("</") {
        let candidate = html[start + 2..].get(..name.len());
        if candidate.is_some_and(|candidate| candidate.eq_ignore_ascii_case(name)) {
            return &html[start..];
        }
    }
    ""
}

fn collapse_white_space(text: &str) -> String {
    let mut collapsed = String::new();
    for line in text.lines() {
        for (index, word) in line.split_whitespace().enumerate() {
            if !collapsed.is_empty() {
                collapsed.push(if index == 0 { '\n' } else { ' ' });
            }
            collapsed.push_str(word);
        }
    }
    collapsed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_is_removed_and_the_text_is_kept() {
        let cases = [
            ("<p>A <b>light</b> shirt.</p>\n<P>Two<br/>lines</P>", "A light shirt.\nTwo\nlines"),
            ("<table><tr><td>S</td><td>46</td></tr></table>", "S 46"),
            ("Salt &amp; pepper&nbsp;f&uuml;r 5&#8364; &lt;b&gt; &unknown;", "Salt & pepper für 5€ <b> &unknown;"),
            ("<style>p > b {}</STYLE>a<!-- <p> --><script>if (1 <b) {}</script>b", "ab"),
            ("<a title=\"1 > 0\" href='x'>link</a>", "link"),
            ("under < 5 kg, <3, and a <b that never ends", "under < 5 kg, <3, and a <b that never ends"),
        ];
        for (html, text) in cases {
            assert_eq!(to_text(html), text);
        }
    }
}
