//! The empty object.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// `{}`: the answer to a write that has nothing to tell, and the body of a request that needs none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Empty {}
