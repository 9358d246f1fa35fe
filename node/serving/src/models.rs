//! The model versions that this node has loaded.
//!
//! Every query names its version. A node that lacks that version returns an error, and never serves another one.

use crate::algorithm::{ServableAlgorithm, ServingModel};
use crate::products::{ProductDirectories, ProductModel};
use docent_types::variant_fit::VariantAssociations;
use docent_types::{Error, ErrorKind, Result, codec};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The part of a model version that every node loads, whichever shards it hosts.
#[derive(Debug)]
pub struct LoadedModel {
    pub version: u64,
    /// The model as loaded by its algorithm.
    pub model: Box<dyn ServingModel>,
    /// The attribute by which items were grouped into products for training, if any.
    pub product_attribute: Option<String>,
    /// Empty unless the version was trained on products.
    pub variant_associations: Arc<VariantAssociations>,
}

impl LoadedModel {
    /// Loads a version from its global part, using the algorithm called `name`.
    pub fn load(algorithms: &[&dyn ServableAlgorithm], name: &str, version: u64, global: &[u8]) -> Result<LoadedModel> {
        let Some(algorithm) = algorithms.iter().find(|algorithm| algorithm.name() == name) else {
            return Err(Error::new(
                ErrorKind::Unsupported,
                format!("model version {version} uses the unknown algorithm {name:?}; upgrade this node"),
            ));
        };
        let (associations, global) = match VariantAssociations::split_part(global) {
            Some((encoded, algorithm_part)) => {
                (codec::decode("the associations of variants", encoded)?, algorithm_part)
            }
            None => (VariantAssociations::default(), global),
        };
        let model = algorithm.load(global).map_err(|error| {
            Error::new(error.kind, format!("cannot load the global part of model version {version}: {error}"))
        })?;
        Ok(LoadedModel { version, model, product_attribute: None, variant_associations: Arc::new(associations) })
    }

    /// Adapts a version that was trained on the products of `attribute`, so that it takes histories of variants.
    #[must_use]
    pub fn for_products(self, attribute: &str, directories: Arc<ProductDirectories>) -> LoadedModel {
        let model = Box::new(ProductModel { model: self.model, attribute: attribute.to_owned(), directories });
        LoadedModel { model, product_attribute: Some(attribute.to_owned()), ..self }
    }
}

/// The loaded versions.
#[derive(Debug, Default)]
pub struct LoadedModels {
    versions: RwLock<BTreeMap<u64, Arc<LoadedModel>>>,
}

impl LoadedModels {
    /// Returns a loaded version. Fails with `Unavailable`, so that the caller tries another replica.
    pub fn get(&self, version: u64) -> Result<Arc<LoadedModel>> {
        let versions = self.versions.read();
        versions.get(&version).cloned().ok_or_else(|| {
            Error::new(ErrorKind::Unavailable, format!("model version {version} is not loaded on this node"))
        })
    }

    /// Returns true if a version is loaded.
    pub fn contains(&self, version: u64) -> bool {
        self.versions.read().contains_key(&version)
    }

    /// Returns all loaded versions.
    pub fn all(&self) -> Vec<Arc<LoadedModel>> {
        self.versions.read().values().cloned().collect()
    }

    /// Adds or replaces a version.
    pub fn insert(&self, model: Arc<LoadedModel>) {
        self.versions.write().insert(model.version, model);
    }

    /// Unloads every version for which `should_keep` returns false.
    pub fn retain(&self, should_keep: impl Fn(u64) -> bool) {
        self.versions.write().retain(|version, _| should_keep(*version));
    }
}
