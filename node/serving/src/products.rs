//! Serves the variants of a product as one. Nothing here runs unless a product attribute is declared.
//!
//! | module | contents |
//! |---|---|
//! | `shard_products` | the product of each item of one shard |
//! | `directory` | the same for all shards, which every node has |
//! | `model` | translates histories of variants for a model that was trained on products |
//! | `retriever` | searches one shard's variants with such a model |

mod directory;
mod model;
mod retriever;
mod shard_products;

pub use directory::{ProductDirectories, ProductDirectory};
pub(crate) use model::ProductModel;
pub use model::product_feedback;
pub(crate) use retriever::{ProductRetriever, VariantSource};
pub use shard_products::ShardProductAssignments;
