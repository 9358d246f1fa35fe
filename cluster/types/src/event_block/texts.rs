//! A column of texts: a dictionary, and a column of indexes into it.
//!
//! The parts are the indexes, the start that all entries share, a column with each entry's length and form, and the
//! entries. A pseudonym is stored as the bytes of its ciphertext.

use super::malformed;
use super::numbers::{NumberReader, NumberWriter, read_part, write_part};
use crate::error::Result;
use crate::pseudonym::STORED_PREFIX;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// A text is looked for among this many of the latest entries. All replicas must use the same value.
const DICTIONARY_WINDOW: usize = 64;
/// These two bound the memory that a short column can claim.
const MAX_SHARED_BYTES: usize = 64;
const MAX_ENTRIES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct TextWriter<'a> {
    /// Each with its last bytes, which mostly tell two entries apart.
    entries: Vec<(u64, &'a str)>,
    indexes: NumberWriter,
}

impl<'a> TextWriter<'a> {
    pub(super) fn push(&mut self, text: &'a str) {
        let ending = match text.as_bytes().last_chunk() {
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => text.bytes().fold(0, |ending, byte| ending << 8 | u64::from(byte)),
        };
        let window_start = self.entries.len().saturating_sub(DICTIONARY_WINDOW);
        match self.entries[window_start..].iter().rposition(|entry| entry.0 == ending && entry.1 == text) {
            Some(index) => self.indexes.push((window_start + index) as i64),
            None => {
                self.indexes.push(self.entries.len() as i64);
                self.entries.push((ending, text));
            }
        }
    }

    /// Like [`Self::push`], for a text that is known to be new.
    pub(super) fn push_new(&mut self, text: &'a str) {
        self.indexes.push(self.entries.len() as i64);
        self.entries.push((0, text));
    }

    /// Appends the column to `bytes`, unless it is empty. `entry_bytes` is a buffer.
    pub(super) fn finish(&mut self, bytes: &mut Vec<u8>, entry_bytes: &mut Vec<u8>) {
        if self.entries.is_empty() {
            return;
        }
        let shared = self.shared_start();
        let mut forms = NumberWriter::default();
        entry_bytes.clear();
        for (_, text) in &self.entries {
            let start = entry_bytes.len();
            let is_pseudonym = pack_pseudonym(text, entry_bytes);
            if !is_pseudonym {
                entry_bytes.extend_from_slice(&text.as_bytes()[shared.len()..]);
            }
            forms.push(((entry_bytes.len() - start) as i64) << 1 | i64::from(is_pseudonym));
        }
        write_part(bytes, self.indexes.finish());
        write_part(bytes, shared);
        write_part(bytes, forms.finish());
        bytes.extend_from_slice(entry_bytes);
    }

    /// It is empty if any entry may be a pseudonym.
    fn shared_start(&self) -> &'a [u8] {
        let first = self.entries[0].1;
        if first.starts_with(STORED_PREFIX) {
            return &[];
        }
        let mut length = first.len().min(MAX_SHARED_BYTES);
        for (_, text) in &self.entries[1..] {
            length = first.bytes().zip(text.bytes()).take(length).take_while(|(a, b)| a == b).count();
        }
        &first.as_bytes()[..length]
    }
}

/// Appends the ciphertext of a pseudonym. The decoder accepts only the one spelling that the encoder gives back.
fn pack_pseudonym(text: &str, bytes: &mut Vec<u8>) -> bool {
    let Some(ciphertext) = text.strip_prefix(STORED_PREFIX) else { return false };
    let start = bytes.len();
    let is_pseudonym = URL_SAFE_NO_PAD.decode_vec(ciphertext, bytes).is_ok();
    if !is_pseudonym {
        bytes.truncate(start);
    }
    is_pseudonym
}

/// An encoded column.
pub(super) struct TextColumn<'a> {
    pub(super) indexes: &'a [u8],
    shared: &'a [u8],
    forms: NumberReader<'a>,
    entries: &'a [u8],
}

impl<'a> TextColumn<'a> {
    pub(super) fn parse(mut bytes: &'a [u8]) -> Result<TextColumn<'a>> {
        let indexes = read_part(&mut bytes)?;
        let shared = read_part(&mut bytes)?;
        let forms = NumberReader::new(read_part(&mut bytes)?);
        if shared.len() > MAX_SHARED_BYTES {
            return Err(malformed());
        }
        Ok(TextColumn { indexes, shared, forms, entries: bytes })
    }

    /// Returns the next entry's bytes, and whether it is a pseudonym.
    fn next_entry(&mut self) -> Result<Option<(&'a [u8], bool)>> {
        if self.forms.is_finished() {
            return Ok(None);
        }
        let form = self.forms.read()?;
        let entry = self.entries.split_off(..(form >> 1) as usize).ok_or_else(malformed)?;
        Ok(Some((entry, form & 1 == 1)))
    }

    /// Appends each entry to `text`, and its end to `ends`.
    pub(super) fn unpack(mut self, text: &mut Vec<u8>, ends: &mut Vec<usize>) -> Result<()> {
        while let Some((entry, is_pseudonym)) = self.next_entry()? {
            self.unpack_entry(entry, is_pseudonym, text)?;
            ends.push(text.len());
            if ends.len() > MAX_ENTRIES {
                return Err(malformed());
            }
        }
        Ok(())
    }

    pub(super) fn first(mut self) -> Result<String> {
        let (entry, is_pseudonym) = self.next_entry()?.ok_or_else(malformed)?;
        let mut text = Vec::with_capacity(2 * entry.len());
        self.unpack_entry(entry, is_pseudonym, &mut text)?;
        String::from_utf8(text).map_err(|_| malformed())
    }

    #[inline]
    fn unpack_entry(&self, entry: &[u8], is_pseudonym: bool, text: &mut Vec<u8>) -> Result<()> {
        if is_pseudonym {
            text.push(STORED_PREFIX as u8);
            let start = text.len();
            text.resize(start + (4 * entry.len()).div_ceil(3), 0);
            URL_SAFE_NO_PAD.encode_slice(entry, &mut text[start..]).map_err(|_| malformed())?;
        } else {
            text.extend_from_slice(self.shared);
            text.extend_from_slice(entry);
        }
        Ok(())
    }

    /// Returns true if the column's dictionary has `text`. It does not unpack the entries.
    pub(super) fn contains(mut self, text: &str) -> Result<bool> {
        let mut ciphertext = Vec::new();
        let wanted = if pack_pseudonym(text, &mut ciphertext) {
            Some((ciphertext.as_slice(), true))
        } else {
            text.as_bytes().strip_prefix(self.shared).map(|rest| (rest, false))
        };
        for _ in 0..MAX_ENTRIES {
            match self.next_entry()? {
                None => return Ok(false),
                entry if entry == wanted => return Ok(true),
                Some(_) => {}
            }
        }
        Err(malformed())
    }
}
