//! The empty object.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The empty object `{}`. It is the response to a write that returns no data, and a valid body for a request that needs
/// none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Empty {}
