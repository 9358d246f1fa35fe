//! Detects what a file holds and which column is which, from its header and its first rows.
//!
//! The command and uploads both take a [`TableSample`] and make a [`ReadingPlan`] of it. The plan states what was
//! detected as explicit options. The sources therefore pay nothing for detection, and all chunks of an upload are read
//! in the same way.
//!
//! | module | responsibility |
//! |---|---|
//! | `sample` | reading the first rows, and finding columns in them |
//! | `content` | telling events, orders, items, stock and users apart |
//! | `plan` | choosing the column of each field |
//! | `items` | planning the import of items and users |
//! | `order_columns` | choosing the columns of order lines |
//! | [`queries`] | proposing SQL for tables that share keys |
//! | `dates` | finding the format of dates |
//! | `category_lists` | finding the separator of categories |
//! | `doubts` | finding signs that a plan misreads its table |
//! | `verdicts` | finding a column of likes and dislikes by its values |
//! | `stores` | telling the rows of stores from those of a catalog |

mod category_lists;
mod content;
mod dates;
mod doubts;
mod items;
mod order_columns;
mod plan;
pub mod queries;
mod sample;
mod stores;
#[cfg(test)]
mod tests;
mod verdicts;

pub(crate) use crate::names;
pub(crate) use category_lists::CategorySplitter;
pub use docent_api::uploads::FileContent;
pub use plan::ReadingPlan;
pub use sample::TableSample;
