//! Model versions that this node can answer with.
//!
//! A version is here once its global part (and, for each hosted item shard, the index of its items) is loaded. Queries name their version;
//! a shard that does not have it says so and never answers with another.

use crate::algorithm::{ServableAlgorithm, ServingModel};
use docent_types::{Error, ErrorKind, Result};
use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

/// The part of a model version that every node loads, whichever shards it hosts.
#[derive(Debug)]
pub struct LoadedModel {
    pub version: u64,
    /// The model as loaded by its family.
    pub model: Box<dyn ServingModel>,
}

impl LoadedModel {
    /// Loads a version from its global part, by the one of `families` that has this name.
    pub fn load(families: &[&dyn ServableAlgorithm], name: &str, version: u64, global: &[u8]) -> Result<LoadedModel> {
        let unknown = || {
            Error::new(
                ErrorKind::Unsupported,
                format!("model {version} is of the family {name:?}, which this node does not know; upgrade it"),
            )
        };
        let family = families.iter().find(|family| family.name() == name).ok_or_else(unknown)?;
        let unusable = |error: Error| {
            Error::new(error.kind, format!("the global part of model {version} cannot be used: {error}"))
        };
        Ok(LoadedModel { version, model: family.load(global).map_err(unusable)? })
    }
}

/// The loaded versions.
#[derive(Debug, Default)]
pub struct LoadedModels {
    versions: RwLock<BTreeMap<u64, Arc<LoadedModel>>>,
}

impl LoadedModels {
    /// A loaded version; an error that says that another replica may have it.
    pub fn get(&self, version: u64) -> Result<Arc<LoadedModel>> {
        let versions = self.versions.read().unwrap_or_else(PoisonError::into_inner);
        let found = versions.get(&version).cloned();
        found.ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, format!("model version {version} is not loaded on this node"))
        })
    }

    /// Whether a version is loaded.
    pub fn contains(&self, version: u64) -> bool {
        self.versions.read().unwrap_or_else(PoisonError::into_inner).contains_key(&version)
    }

    /// All loaded versions.
    pub fn all(&self) -> Vec<Arc<LoadedModel>> {
        self.versions.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Enters a version.
    pub fn insert(&self, version: Arc<LoadedModel>) {
        self.versions.write().unwrap_or_else(PoisonError::into_inner).insert(version.version, version);
    }

    /// Drops all but these.
    pub fn retain(&self, keep: impl Fn(u64) -> bool) {
        self.versions.write().unwrap_or_else(PoisonError::into_inner).retain(|version, _| keep(*version));
    }
}
