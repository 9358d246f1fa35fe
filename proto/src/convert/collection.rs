//! Converts the limits of a collection.

use crate::v1;
use docent_types::collection::CollectionLimits;

impl From<CollectionLimits> for v1::CollectionLimits {
    fn from(CollectionLimits { requests_per_second, stored_bytes, model_bytes }: CollectionLimits) -> Self {
        Self { requests_per_second, stored_bytes, model_bytes }
    }
}

impl From<v1::CollectionLimits> for CollectionLimits {
    fn from(v1::CollectionLimits { requests_per_second, stored_bytes, model_bytes }: v1::CollectionLimits) -> Self {
        Self { requests_per_second, stored_bytes, model_bytes }
    }
}
