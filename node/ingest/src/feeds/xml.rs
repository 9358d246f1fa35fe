//! Streams the items of an RSS or Atom document, each as the names and texts of its child elements.
//!
//! Memory is bounded whatever the document: by the size of one piece of markup, the size of one item, and the depth.
//! Entities are never expanded or fetched, and a document that declares any is refused.

use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::messages::{shorten_quote, truncate_message};
use crate::row::{RejectReason, SourceRow};
use crate::warnings::ImportWarnings;
use encoding_rs::Encoding;
use quick_xml::NsReader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::{BytesRef, BytesStart, Event};
use quick_xml::name::ResolveResult;
use std::io::{BufRead, Read, Take};

/// The limit on one tag, text or comment, and on the texts of one item together.
const MAX_PIECE_BYTES: usize = 4 << 20;
const MAX_ITEM_ELEMENTS: usize = 500;
const MAX_DEPTH: usize = 64;
/// The number of bytes that are searched for the start of a document and its declared encoding.
const HEAD_BYTES: u64 = 512;

const DOCUMENT_STARTS: [&str; 6] = ["<?xml", "<rss", "<feed", "<rdf:", "<!--", "<!DOCTYPE"];
const ROOT_ELEMENTS: [&str; 3] = ["rss", "feed", "RDF"];
const ITEM_ELEMENTS: [&str; 2] = ["item", "entry"];
/// The end of the namespace of Google's elements. Feeds write it with both `http:` and `https:`.
const GOOGLE_NAMESPACE: &str = "//base.google.com/ns/1.0";
/// The elements that may contain markup of their own, whose text belongs to them.
const TEXT_ELEMENTS: [&str; 4] = ["title", "description", "summary", "content"];
/// The elements that an item may have several of. Their texts are joined with `|`.
const REPEATED_ELEMENTS: [&str; 6] = [
    "product_type",
    "category",
    "additional_image_link",
    "product_highlight",
    "included_destination",
    "excluded_destination",
];

/// The name and the text of each child element of an item.
type ItemElements = Vec<(String, String)>;

/// Returns true if a text file starts like an XML document.
pub(super) fn is_xml(input: &InputFile) -> Result<bool> {
    let head = input.read_head(HEAD_BYTES)?;
    Ok(DOCUMENT_STARTS.iter().any(|start| head.starts_with(start)))
}

/// Returns the encoding that the document's declaration names. UTF-16 is recognized by its byte order mark instead.
fn declared_encoding(head: &str) -> Option<&'static Encoding> {
    let Ok(Event::Decl(declaration)) = quick_xml::Reader::from_str(head).read_event() else { return None };
    let encoding = Encoding::for_label(declaration.encoding()?.ok()?.as_bytes())?;
    encoding.is_ascii_compatible().then_some(encoding)
}

/// A child element of an item.
struct ChildElement {
    name: String,
    is_google: bool,
    text: String,
    has_children: bool,
}

impl ChildElement {
    fn new(namespace: &ResolveResult<'_>, tag: &BytesStart<'_>) -> ChildElement {
        let is_google = match namespace {
            ResolveResult::Bound(namespace) => namespace.as_ref().ends_with(GOOGLE_NAMESPACE),
            ResolveResult::Unbound | ResolveResult::Unknown(_) => false,
        };
        let is_google = is_google || tag.name().as_ref().starts_with("g:");
        // Other prefixes are kept, so that `media:title` is not taken for the title.
        let name = if is_google { tag.local_name().into_inner() } else { tag.name().into_inner() };
        ChildElement {
            name: name.to_owned(),
            is_google,
            text: atom_value(tag).unwrap_or_default(),
            has_children: false,
        }
    }
}

/// Returns the value of Atom's `<link href="...">` or `<category term="...">`.
fn atom_value(tag: &BytesStart<'_>) -> Option<String> {
    let attribute = match tag.name().as_ref() {
        "link" => "href",
        "category" => "term",
        _ => return None,
    };
    let value = tag.try_get_attribute(attribute).ok()??.value;
    Some(html_escape::decode_html_entities(&value).into_owned())
}

/// The item that is being read.
struct OpenItem {
    line: u64,
    /// The number of open elements, including the item's own.
    depth: usize,
    children: Vec<ChildElement>,
    bytes: usize,
}

impl OpenItem {
    fn is_too_large(&self) -> bool {
        self.bytes > MAX_PIECE_BYTES || self.children.len() > MAX_ITEM_ELEMENTS
    }

    /// Handles an element that starts inside the item, and makes `depth` elements open.
    fn start_element(&mut self, depth: usize, namespace: &ResolveResult<'_>, tag: &BytesStart<'_>) {
        if self.is_too_large() {
            return;
        }
        if depth == self.depth + 1 {
            self.bytes += tag.len();
            self.children.push(ChildElement::new(namespace, tag));
        } else if let Some(child) = self.children.last_mut() {
            child.has_children = true;
            self.add_text(depth, " ");
        }
    }

    /// Adds text that is inside `depth` open elements.
    fn add_text(&mut self, depth: usize, text: &str) {
        if depth > self.depth
            && !self.is_too_large()
            && let Some(child) = self.children.last_mut()
        {
            self.bytes += text.len();
            child.text.push_str(text);
        }
    }

    /// Returns one text for each name. Google's elements take precedence over those of RSS and Atom, such as `id`.
    fn finish(mut self, warnings: &ImportWarnings) -> Result<ItemElements, RejectReason> {
        if self.is_too_large() {
            let message = format!("the item has more than {MAX_ITEM_ELEMENTS} elements or {MAX_PIECE_BYTES} bytes");
            return Err(RejectReason::for_line(message));
        }
        self.children.sort_by_key(|child| !child.is_google);
        let mut elements = ItemElements::new();
        for ChildElement { name, text, has_children, .. } in self.children {
            // This keeps the price within `g:shipping` from being taken for the item's.
            if has_children && !TEXT_ELEMENTS.contains(&name.as_str()) {
                warnings.record(format!("the element {name} is not used: it is not a single value"));
                continue;
            }
            match elements.iter_mut().find(|(known, _)| *known == name) {
                None => elements.push((name, text.trim().to_owned())),
                Some((_, earlier)) if earlier.is_empty() => text.trim().clone_into(earlier),
                Some((_, earlier)) if REPEATED_ELEMENTS.contains(&name.as_str()) => earlier.extend(["|", text.trim()]),
                Some((_, earlier)) if text.trim().is_empty() || earlier == text.trim() => {}
                Some(_) => warnings.record(format!("the item has several different {name} elements; one is used")),
            }
        }
        Ok(elements)
    }
}

/// The items of one document.
pub(super) struct XmlItems {
    name: String,
    reader: NsReader<Take<Box<dyn BufRead + Send>>>,
    /// The line on which the next piece of markup starts.
    line: u64,
    /// The number of open elements.
    depth: usize,
    has_root: bool,
    warnings: ImportWarnings,
}

impl XmlItems {
    /// Starts at the beginning of the document. An encoding that the user has given overrides the declared one.
    pub(super) fn open(input: &InputFile, warnings: ImportWarnings) -> Result<XmlItems> {
        let encoding = input.encoding().or(declared_encoding(&input.read_head(HEAD_BYTES)?));
        let text = input.clone().with_encoding(encoding).lines()?.into_text();
        let mut reader = NsReader::from_reader(text.take(MAX_PIECE_BYTES as u64));
        reader.config_mut().expand_empty_elements = true;
        // Feeds that templates have written often have a bare `&` in their links.
        reader.config_mut().allow_dangling_amp = true;
        Ok(XmlItems { name: input.name().to_owned(), reader, line: 1, depth: 0, has_root: false, warnings })
    }

    /// Returns the next item, with the line on which it starts.
    ///
    /// # Errors
    /// The document is malformed, ends early, declares entities, or is neither RSS nor Atom.
    pub(super) fn next_item(&mut self) -> Result<Option<SourceRow<ItemElements>>> {
        let mut buffer = Vec::new();
        let mut item: Option<OpenItem> = None;
        loop {
            buffer.clear();
            let line = self.line;
            self.reader.get_mut().set_limit(MAX_PIECE_BYTES as u64);
            let event = self.reader.read_event_into(&mut buffer).map(Event::into_owned);
            if self.reader.get_mut().limit() == 0 {
                return Err(malformed(
                    &self.name,
                    line,
                    &format!("a tag or a text is longer than {MAX_PIECE_BYTES} bytes"),
                ));
            }
            let event = event.map_err(|error| match error {
                quick_xml::Error::Encoding(_) => malformed(&self.name, line, "invalid UTF-8")
                    .with_hint("give the file's encoding with --encoding, such as latin1"),
                error => malformed(&self.name, line, &error.to_string()),
            })?;
            self.line += memchr::memchr_iter(b'\n', &buffer).count() as u64;
            match (event, &mut item) {
                (Event::Start(_), _) if self.depth == MAX_DEPTH => {
                    return Err(malformed(&self.name, line, &format!("more than {MAX_DEPTH} elements are nested")));
                }
                (Event::Start(tag), Some(item)) => {
                    self.depth += 1;
                    item.start_element(self.depth, &self.reader.resolver().resolve_element(tag.name()).0, &tag);
                }
                (Event::Start(tag), None) => item = self.start_outer_element(&tag, line)?,
                (Event::End(_), _) => {
                    if let Some(item) = item.take_if(|item| item.depth == self.depth) {
                        self.depth -= 1;
                        return Ok(Some(SourceRow { line: item.line, record: item.finish(&self.warnings) }));
                    }
                    self.depth = self.depth.saturating_sub(1);
                }
                (Event::Text(text), Some(item)) => item.add_text(self.depth, &text),
                (Event::CData(text), Some(item)) => item.add_text(self.depth, &text),
                (Event::GeneralRef(reference), Some(item)) => item.add_text(self.depth, &resolve(&reference)),
                (Event::DocType(text), _) if text.contains("<!ENTITY") => {
                    return Err(malformed(&self.name, line, "it declares entities, which are never expanded"));
                }
                (Event::Eof, _) if self.depth > 0 || !self.has_root => {
                    return Err(malformed(&self.name, line, "it ends too early, so it was probably cut short"));
                }
                (Event::Eof, _) => return Ok(None),
                _ => {}
            }
        }
    }

    /// Handles an element that starts outside any item, and returns the item that it opens, if any.
    fn start_outer_element(&mut self, tag: &BytesStart<'_>, line: u64) -> Result<Option<OpenItem>> {
        let name = tag.local_name().into_inner();
        if self.depth == 0 && !ROOT_ELEMENTS.contains(&name) {
            let root = shorten_quote(name);
            return Err(IngestError::unreadable(format!("{} is XML with the root element {root}", self.name))
                .with_hint("the only XML that can be imported is a Google Merchant feed, as RSS or Atom"));
        }
        self.has_root = true;
        self.depth += 1;
        let is_item = ITEM_ELEMENTS.contains(&name);
        Ok(is_item.then(|| OpenItem { line, depth: self.depth, children: Vec::new(), bytes: 0 }))
    }
}

fn malformed(name: &str, line: u64, reason: &str) -> IngestError {
    IngestError::unreadable(truncate_message(format!("{name}:{line}: the XML cannot be read: {reason}")))
}

/// Resolves a character reference or one of XML's five entities. Any other, such as `&nbsp;`, is kept as written.
fn resolve(reference: &BytesRef<'_>) -> String {
    if let Ok(Some(character)) = reference.resolve_char_ref() {
        return character.to_string();
    }
    let name: &str = reference;
    resolve_xml_entity(name).map_or_else(|| format!("&{name};"), str::to_owned)
}
