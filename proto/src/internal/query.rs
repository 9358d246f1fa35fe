//! A query against a model version, encoded by its model family.

use docent_types::{Result, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;

/// A query that only its family can read. A user's shard or an item's makes it, the version's indexes answer it, and whoever passes it on needs to know
/// nothing of models.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EncodedQuery(Arc<[u8]>);

impl EncodedQuery {
    /// A family's own form.
    pub fn new<T: Serialize>(form: &T) -> EncodedQuery {
        EncodedQuery(codec::encode(form).as_ref().into())
    }

    /// The form that it was made of.
    ///
    /// # Errors
    /// `Corrupt` or `Unsupported` for one of another family.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T> {
        codec::decode("a query", &self.0)
    }

    /// The encoded length.
    pub fn size_bytes(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Debug for EncodedQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Query({} bytes)", self.size_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_comes_back_as_it_was_and_only_in_its_own_form() {
        let query = EncodedQuery::new(&vec![0.5f32, -1.0]);
        let sent: EncodedQuery = codec::decode("a test", &codec::encode(&query)).unwrap();
        assert_eq!((&sent, sent.decode::<Vec<f32>>().unwrap()), (&query, vec![0.5, -1.0]));
        assert!(sent.decode::<u8>().is_err());
    }
}
