//! The node's identity, stored in its data directory. A directory without one is a new node and gets a new id.

use crate::internal_error;
use docent_meta::LocalMetaStore;
use docent_runtime::entropy;
use docent_types::{ClusterId, NodeId, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const IDENTITY_KEY: &str = "identity";

/// The identity as stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityRecord {
    /// A random number that identifies this data directory, so that a retried join gets the same node id.
    pub nonce: u128,
    /// The ids of the cluster and of this node; `None` before the first join.
    pub member: Option<(ClusterId, NodeId)>,
}

/// The stored identity, kept in step with the identity that this process presents in RPCs.
#[derive(Debug)]
pub struct NodeIdentity {
    pub record: IdentityRecord,
    meta_store: LocalMetaStore,
    process: Arc<docent_rpc::ProcessIdentity>,
}

impl NodeIdentity {
    /// Loads the identity from `meta_store`. For a new data directory it generates and stores a nonce.
    pub fn open(meta_store: &LocalMetaStore, process: Arc<docent_rpc::ProcessIdentity>) -> Result<NodeIdentity> {
        let record = match meta_store.get(IDENTITY_KEY).map_err(internal_error)? {
            Some(record) => record,
            None => {
                let nonce = entropy::u128().map_err(internal_error)?;
                let record = IdentityRecord { nonce, member: None };
                meta_store.put(IDENTITY_KEY, &record).map_err(internal_error)?;
                record
            }
        };
        if let Some((cluster, node)) = record.member {
            process.set_cluster(cluster)?;
            process.set_node(node)?;
        }
        Ok(NodeIdentity { record, meta_store: meta_store.clone(), process })
    }

    /// Stores the ids that a join returned. Fails if they differ from the ids that this node already has.
    pub fn record_join(&mut self, cluster: ClusterId, node: NodeId) -> Result<()> {
        self.process.set_cluster(cluster)?;
        self.process.set_node(node)?;
        if self.record.member != Some((cluster, node)) {
            self.record.member = Some((cluster, node));
            self.meta_store.put(IDENTITY_KEY, &self.record).map_err(internal_error)?;
        }
        Ok(())
    }
}
