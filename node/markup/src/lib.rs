//! Turns the markup of shops and content management systems into plain text, and leaves plain text as it is.
//!
//! A text counts as markup only if it has something that prose lacks, such as an end tag or a quoted attribute. So
//! `a < b`, `Vec<T>`, `R&D` and `[sic]` stay. The result is never rendered as HTML, so this is not a sanitizer.

use std::borrow::Cow;
use std::collections::HashSet;

/// The elements that end a line of text.
const BLOCK_ELEMENTS: &str = "p br div li ul ol dl dt dd tr table h1 h2 h3 h4 h5 h6 hr section article header footer \
    aside nav main figure figcaption blockquote pre address details summary";
/// The elements that separate words within a line.
const CELL_ELEMENTS: &str = "td th option img";
/// The elements and shortcodes whose content is not text.
const CODE_ELEMENTS: &str = "script style svg template xml vc_raw_html vc_raw_js et_pb_code embed";
/// No name of an element is longer.
const MAX_NAME_BYTES: usize = 64;

/// Removes tags, shortcodes, comments, scripts and styles, and decodes entities. Paragraphs become lines. The time is
/// linear in the length of the text.
pub fn to_text(source: &str) -> Cow<'_, str> {
    if !source.contains(['<', '&', '[']) {
        return Cow::Borrowed(source);
    }
    let without_tags = strip(source, Syntax::Html);
    let mut is_markup = without_tags.is_some();
    let mut text = decode(without_tags.as_deref().unwrap_or(source));
    // Some systems store their HTML escaped.
    if !is_markup && let Some(unescaped) = strip(&text, Syntax::Html) {
        (text, is_markup) = (decode(&unescaped), true);
    }
    if let Some(without_shortcodes) = strip(&text, Syntax::Shortcodes) {
        (text, is_markup) = (without_shortcodes, true);
    }
    if is_markup {
        text = collapse_white_space(&text);
    }
    if text == source { Cow::Borrowed(source) } else { Cow::Owned(text) }
}

fn decode(text: &str) -> String {
    html_escape::decode_html_entities(text).into_owned()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Html,
    /// WordPress's `[gallery ids="1"]`, and the `[b]` of forums.
    Shortcodes,
}

/// What may be a tag or a comment.
struct Tag<'a> {
    start: usize,
    end: usize,
    /// In lower case. It is empty for a comment or a declaration.
    name: String,
    is_end_tag: bool,
    /// What follows the name.
    attributes: &'a str,
}

impl Tag<'_> {
    fn is_one_of(&self, names: &str) -> bool {
        names.split(' ').any(|name| name == self.name)
    }

    /// Returns true for a tag that prose would not have.
    fn is_certain(&self, syntax: Syntax) -> bool {
        let has_quoted_value = ["=\"", "='", "=”", "=“"].iter().any(|start| self.attributes.contains(start));
        let is_bare = matches!(self.attributes.trim(), "" | "/");
        match syntax {
            // `<P>` may be the parameter of a type.
            Syntax::Html => {
                self.name.is_empty()
                    || (self.is_end_tag && is_bare)
                    || has_quoted_value
                    || self.attributes.trim() == "/"
                    || (is_bare && self.is_one_of("br hr li"))
                    || (is_bare && self.start == 0 && self.is_one_of(BLOCK_ELEMENTS))
                    || (self.name == "img" && self.attributes.contains('='))
            }
            Syntax::Shortcodes => {
                let has_code_name = self.name.contains(['_', '-']);
                let has_named_value = self.attributes.starts_with(' ') && self.attributes.contains('=');
                has_named_value && (has_quoted_value || has_code_name)
            }
        }
    }
}

/// Returns the text between the tags, or `None` if nothing shows that it has any.
fn strip(source: &str, syntax: Syntax) -> Option<String> {
    let tags = find_tags(source, syntax);
    let names = |is_end_tag| tags.iter().filter(move |tag| tag.is_end_tag == is_end_tag).map(|tag| tag.name.as_str());
    let paired: HashSet<&str> = &names(true).collect::<HashSet<_>>() & &names(false).collect();
    if paired.is_empty() && !tags.iter().any(|tag| tag.is_certain(syntax)) {
        return None;
    }
    let mut text = String::new();
    let mut position = 0;
    let mut code_element = None;
    for tag in &tags {
        if let Some(name) = code_element {
            if tag.is_end_tag && tag.name == name {
                (position, code_element) = (tag.end, None);
            }
            continue;
        }
        let is_paired = paired.contains(tag.name.as_str());
        let is_block = syntax == Syntax::Html && tag.is_one_of(BLOCK_ELEMENTS);
        // Brackets are common in prose, also in that between shortcodes.
        if syntax == Syntax::Shortcodes && !is_paired && !tag.is_certain(syntax) && !tag.name.contains('_') {
            continue;
        }
        text.push_str(&source[position..tag.start]);
        position = tag.end;
        if is_block {
            text.push('\n');
        } else if tag.is_one_of(CELL_ELEMENTS) || (syntax == Syntax::Shortcodes && tag.name.len() > 1) {
            text.push(' ');
        }
        // A script without an end was cut short.
        let has_content = !tag.attributes.ends_with('/') && (is_paired || tag.is_one_of("script style"));
        if !tag.is_end_tag && has_content && tag.is_one_of(CODE_ELEMENTS) {
            code_element = Some(tag.name.as_str());
        }
    }
    if code_element.is_none() {
        text.push_str(&source[position..]);
    }
    Some(text)
}

fn find_tags(source: &str, syntax: Syntax) -> Vec<Tag<'_>> {
    let (open, close) = if syntax == Syntax::Html { (b'<', b'>') } else { (b'[', b']') };
    let mut tags = Vec::new();
    let mut position = 0;
    while let Some(offset) = source[position..].find(char::from(open)) {
        let start = position + offset;
        position = start + 1;
        let rest = &source[position..];
        if syntax == Syntax::Html && rest.starts_with("!--") {
            let Some(length) = rest.find("-->") else { break };
            position += length + "-->".len();
            tags.push(Tag { start, end: position, name: String::new(), is_end_tag: false, attributes: "" });
            continue;
        }
        let is_declaration = syntax == Syntax::Html && rest.starts_with(['!', '?']);
        let named = if is_declaration { &rest[1..] } else { rest.strip_prefix('/').unwrap_or(rest) };
        let is_in_name = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-:".contains(byte);
        let (name, after) = named.split_at(named.bytes().take(MAX_NAME_BYTES).take_while(is_in_name).count());
        let ends_name = |c: char| c.is_whitespace() || c == '/' || c == '=' || c == char::from(close);
        // An address such as `<https://example.com>` is no tag.
        if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || name.ends_with(':') || !after.starts_with(ends_name)
        {
            continue;
        }
        // The search goes on where this one has stopped, because starting anew would take quadratic time.
        let length = attributes_length(after, open, close);
        position = source.len() - after.len() + length;
        if after.as_bytes().get(length) == Some(&close) {
            position += 1;
            let name = if is_declaration { String::new() } else { name.to_ascii_lowercase() };
            tags.push(Tag {
                start,
                end: position,
                name,
                is_end_tag: rest.starts_with('/'),
                attributes: &after[..length],
            });
        }
    }
    tags
}

/// Returns the length of `text` up to the first bracket outside the quoted value of an attribute.
fn attributes_length(text: &str, open: u8, close: u8) -> usize {
    let mut open_quote = None;
    let mut previous = open;
    for (index, byte) in text.bytes().enumerate() {
        match (open_quote, byte) {
            (None, _) if byte == open || byte == close => return index,
            (None, b'"' | b'\'') if previous == b'=' => open_quote = Some(byte),
            (Some(quote), _) if quote == byte => open_quote = None,
            _ => {}
        }
        previous = byte;
    }
    text.len()
}

fn collapse_white_space(text: &str) -> String {
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_is_removed_and_the_text_is_kept() {
        for (markup, text) in [
            ("<p>A <b>light</b> shirt.</p>\n<P>Two<br/>lines</P>", "A light shirt.\nTwo\nlines"),
            ("<table><tr><td>S</td><td>46</td></tr></table>", "S 46"),
            ("Salt &amp; pepper f&uuml;r 5&#8364; &lt;b&gt; &unknown;", "Salt & pepper für 5€ <b> &unknown;"),
            ("<style>p > b {}</STYLE>a<!-- <p> --><script>if (1 <b) {}</script>b", "ab"),
            ("<a title=\"1 > 0\" href='x'>link</a> <o:p></o:p>", "link"),
            ("<!DOCTYPE html><p>under < 5 kg,&nbsp;&lt;b&gt;bold&lt;/b&gt;", "under < 5 kg, <b>bold</b>"),
            ("One<br>two", "One\ntwo"),
            ("&lt;p&gt;Tea &amp;amp; cake&lt;/p&gt;", "Tea & cake"),
            ("[vc_row][vc_column width=\"1/2\"]Hot [sic][vc_separator][/vc_column][/vc_row]", "Hot [sic]"),
            ("<p>[et_pb_text _builder=&#8221;4&#8243;]One[/et_pb_text][et_pb_text]two[/et_pb_text]</p>", "One two"),
            ("See [gallery ids=\"1,2\"] and [contact-form-7 id=5] [vc_raw_html]JTND[/vc_raw_html]", "See and"),
            ("A [b]bold[/b] [url=https://example.com]link[/url]", "A bold link"),
        ] {
            assert_eq!(to_text(markup), text);
        }
    }

    #[test]
    fn plain_text_stays_as_it_is() {
        for text in [
            "If a < b and c > d, R&D uses Vec<T>.",
            "a<b and c>d,  <3, Box<P>, Map<K, V>, and a <b that never ends\n\n",
            "Write to <ada@example.com> or see <https://example.com/>, AT&T; <name> <!>",
            "Abbey Road [Remastered] [2 LPs] [size=M] [x = 1] a[i] [snake_case] [a link](https://example.com)",
            "https://example.com/?a=1&copy=2&reg=3",
            "[\"a\", \"b\"]",
        ] {
            assert!(matches!(to_text(text), Cow::Borrowed(_)), "{text}");
        }
    }
}
