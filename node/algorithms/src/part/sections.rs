//! The sections of a composite model's part, one for each channel.
use super::PartFormatError;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct ChannelSection {
    name: String,
    #[serde(with = "docent_train::packed")]
    bytes: Bytes,
}

/// Encoded data by the name of its channel, in the order of insertion. Only a channel itself can decode its section.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ChannelSections(Vec<ChannelSection>);

impl ChannelSections {
    /// Returns a channel's section, or `None` if the part lacks the channel.
    pub fn get(&self, channel: &str) -> Option<&Bytes> {
        self.iter().find(|(name, _)| *name == channel).map(|(_, bytes)| bytes)
    }

    /// Returns a channel's section, unless it is missing or empty.
    pub fn non_empty(&self, channel: &str) -> Option<&[u8]> {
        self.get(channel).map(|bytes| &bytes[..]).filter(|bytes| !bytes.is_empty())
    }

    /// Returns the section of a channel that the part must have.
    ///
    /// # Errors
    /// [`PartFormatError::MissingSection`] if it has none.
    pub fn require(&self, channel: &str) -> Result<&Bytes, PartFormatError> {
        self.get(channel).ok_or_else(|| PartFormatError::MissingSection(channel.to_owned()))
    }

    /// Adds a channel's section, or replaces it.
    pub fn insert(&mut self, channel: &str, bytes: Bytes) {
        match self.0.iter_mut().find(|section| section.name == channel) {
            Some(section) => section.bytes = bytes,
            None => self.0.push(ChannelSection { name: channel.to_owned(), bytes }),
        }
    }

    /// Copies each section out of the buffer that they share, so that each can be freed without the others.
    pub(crate) fn unshare(&mut self) {
        for section in &mut self.0 {
            section.bytes = Bytes::copy_from_slice(&section.bytes);
        }
    }

    /// Empties a channel's section, if there is one.
    pub(crate) fn release(&mut self, channel: &str) {
        if let Some(section) = self.0.iter_mut().find(|section| section.name == channel) {
            section.bytes = Bytes::new();
        }
    }

    /// Replaces the sections that `newer` has too. It adds no channel.
    pub(crate) fn update(&mut self, newer: &ChannelSections) {
        for section in &mut self.0 {
            if let Some(bytes) = newer.get(&section.name) {
                section.bytes = bytes.clone();
            }
        }
    }

    /// Iterates over the channels' names and sections.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        self.0.iter().map(|section| (section.name.as_str(), &section.bytes))
    }

    /// Iterates over the channels' names.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.iter().map(|(name, _)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unshared_sections_are_freed_one_at_a_time() {
        let buffer = Bytes::from(vec![1u8, 2]);
        let mut sections = ChannelSections::default();
        sections.insert("first", buffer.slice(..1));
        sections.insert("second", buffer.slice(1..));
        sections.unshare();
        assert!(buffer.is_unique());
        sections.release("first");
        assert_eq!(sections.non_empty("first"), None);
        assert_eq!(sections.non_empty("second"), Some(&buffer[1..]));
    }
}
