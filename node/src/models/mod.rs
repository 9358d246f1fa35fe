//! What this node needs to serve trained models: their files, their indexes, their item rows and the items' products.
//!
//! | module | contents |
//! |---|---|
//! | `part_store` | stores model parts and transfers them between nodes |
//! | `part_cleanup` | removes the parts that no collection needs |
//! | `staging` | loads model versions and builds their indexes |
//! | `text_encoders` | loads the text encoders that are in use, and encodes the texts of requests |
//! | `scratch_space` | keeps large data of indexes and jobs in temporary files |
//! | `huge_pages` | turns huge pages on when the catalog is large |
//! | `item_rows` | fetches a model's item rows from local or remote replicas |
//! | `product_refresher` | keeps this node's directory of the items' products current |

pub mod huge_pages;
pub mod item_rows;
pub mod part_cleanup;
pub mod part_store;
pub(crate) mod product_refresher;
pub mod scratch_space;
pub mod staging;
pub(crate) mod text_encoders;
