//! The schema of the `limit` parameter of a listing.

use docent_types::listing::MAX_PAGE_LIMIT;
use utoipa::PartialSchema;
use utoipa::openapi::{ObjectBuilder, RefOr, Schema, Type};

/// An integer from 1 to [`MAX_PAGE_LIMIT`] that is `DEFAULT` if it is not given.
pub(crate) struct PageLimit<const DEFAULT: u32>;

impl<const DEFAULT: u32> PartialSchema for PageLimit<DEFAULT> {
    fn schema() -> RefOr<Schema> {
        let integer = ObjectBuilder::new().schema_type(Type::Integer);
        integer.minimum(Some(1)).maximum(Some(MAX_PAGE_LIMIT)).default(Some(DEFAULT.into())).into()
    }
}
