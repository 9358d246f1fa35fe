//! Sends successive states of the cluster metadata as chunks, leaving out what the receiver already has.
//!
//! Each changed collection is a chunk of its own, so their number does not count against the size of a message.

use bytes::Bytes;
use docent_types::collection::{CollectionState, MAX_COLLECTIONS};
use docent_types::metadata::ClusterMetadata;
use docent_types::{CollectionId, Error, ErrorKind, Result, codec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A part of one state.
#[derive(Debug, Serialize, Deserialize)]
pub enum MetadataChunk {
    /// A collection that is new or has changed.
    Collection(Arc<CollectionState>),
    /// Completes the state.
    End {
        index: u64,
        /// The ids of all collections, changed or not.
        collections: Vec<CollectionId>,
        /// Everything but the collections, unless only its index has changed.
        cluster: Option<Box<ClusterMetadata>>,
    },
}

/// Returns the chunks of `next` for a receiver that has `previous`. Each is encoded only when it is taken.
pub fn encode_changes(
    previous: Option<&ClusterMetadata>,
    next: &ClusterMetadata,
) -> Box<dyn Iterator<Item = Bytes> + Send> {
    let changed: Vec<Arc<CollectionState>> = match previous {
        Some(previous) => next.collections.changed_since(&previous.collections).cloned().collect(),
        None => next.collections.iter().cloned().collect(),
    };
    let has_cluster_changed = previous.is_none_or(|previous| next.differs_outside_collections(previous));
    let end = MetadataChunk::End {
        index: next.index,
        collections: next.collections.iter().map(|collection| collection.id).collect(),
        cluster: has_cluster_changed.then(|| Box::new(next.without_collections())),
    };
    let chunks = changed.into_iter().map(MetadataChunk::Collection).chain([end]);
    Box::new(chunks.map(|chunk| codec::encode_numbered(&chunk)))
}

/// Puts the states of one stream together. They share the collections that have not changed.
#[derive(Debug, Default)]
pub struct MetadataAssembler {
    cluster: Option<Box<ClusterMetadata>>,
    collections: BTreeMap<CollectionId, Arc<CollectionState>>,
}

impl MetadataAssembler {
    /// Takes the next chunk of [`encode_changes`], and returns the state that it completes, if any.
    ///
    /// A collection that equals the one in `known` is shared with it, so a new stream does not make it look changed.
    pub fn push(&mut self, chunk: &[u8], known: &ClusterMetadata) -> Result<Option<ClusterMetadata>> {
        match codec::decode("the cluster metadata", chunk)? {
            // The collections that the next state removes are still here.
            MetadataChunk::Collection(_) if self.collections.len() >= 2 * MAX_COLLECTIONS => Err(out_of_order()),
            MetadataChunk::Collection(received) => {
                let equal = known.collections.get(received.id).filter(|known| **known == received);
                self.collections.insert(received.id, equal.cloned().unwrap_or(received));
                Ok(None)
            }
            MetadataChunk::End { index, collections, cluster } => {
                if cluster.is_some() {
                    self.cluster = cluster;
                }
                let mut metadata = self.cluster.as_deref().ok_or_else(out_of_order)?.clone();
                metadata.index = index;
                for id in collections {
                    metadata.collections.insert(self.collections.get(&id).ok_or_else(out_of_order)?.clone());
                }
                self.collections.retain(|id, _| metadata.collections.get(*id).is_some());
                Ok(Some(metadata))
            }
        }
    }
}

fn out_of_order() -> Error {
    Error::new(ErrorKind::Corrupt, "a chunk of the cluster metadata is missing")
}
