//! [`VectorSegment`], the extension point for search engines: an immutable set of rows with a top-k search.

use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::ivf::IvfCalibration;
use crate::score::check_vector;
use crate::top_k::SearchHit;
use std::sync::Arc;

/// The maximum number of rows in a segment, because faiss numbers its nodes with an `i32`.
pub const MAX_SEGMENT_ROWS: usize = i32::MAX as usize;

/// One query of a batch.
#[derive(Clone, Copy, Debug)]
pub struct SegmentQuery<'a> {
    /// The query vector, which must have `dim` components.
    pub query: &'a [f32],
    /// The rows that the query may return. The bitmap must be as long as the segment.
    pub allowed: &'a Bitmap,
    /// A superset of `allowed` that other queries share, for which an engine may cache data.
    pub shared_subset: Option<&'a Arc<Bitmap>>,
}

/// An immutable set of `len` rows of `dim` components, with the row indexes `0..len`.
///
/// Every engine must follow these rules, which the `conformance` module tests:
/// - A result has exactly `min(k, allowed.count())` distinct allowed hits, sorted by descending score and then
///   ascending row index.
/// - Each score equals [`dot`](crate::score::dot) bit for bit.
/// - An exact engine returns the true top k.
/// - A query with the wrong length or an invalid component, or a filter with the wrong length, is an error.
///
/// ```
/// use docent_index::{Bitmap, ExactSegment, VectorSegment};
///
/// let segment = ExactSegment::build(2, [[1.0f32, 0.0], [0.0, 1.0], [1.0, 1.0]])?;
/// let allowed = Bitmap::from_positions(3, [0, 1]);
/// let hits = segment.search(&[1.0, 2.0], 1, &allowed)?;
/// assert_eq!((hits[0].row_index, hits[0].score), (1, 2.0));
/// # Ok::<(), docent_index::IndexError>(())
/// ```
pub trait VectorSegment: Send + Sync {
    /// Returns the engine's name for logs and metrics, such as `exact` or `hnsw`.
    fn name(&self) -> &'static str;

    /// Returns true if searches return the true top k.
    fn is_exact(&self) -> bool;

    /// Returns what the build has measured, if the engine has inverted lists.
    fn calibration(&self) -> Option<IvfCalibration> {
        None
    }

    fn len(&self) -> usize;

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn dim(&self) -> usize;

    /// Copies a row into `out`. Returns false and leaves `out` unchanged if the row does not exist or `out` does not
    /// have `dim` values.
    fn row(&self, row_index: u32, out: &mut [f32]) -> bool;

    /// Returns a row without copying it, or `None` if it does not exist or the engine cannot lend its rows.
    fn borrow_row(&self, _row_index: u32) -> Option<&[f32]> {
        None
    }

    /// Returns the `k` allowed rows with the largest inner product with `query`.
    fn search(&self, query: &[f32], k: usize, allowed: &Bitmap) -> Result<Vec<SearchHit>, IndexError>;

    /// Runs many queries and returns one list for each. The results must equal those of [`Self::search`].
    fn search_batch(&self, queries: &[SegmentQuery<'_>], k: usize) -> Result<Vec<Vec<SearchHit>>, IndexError> {
        queries.iter().map(|query| self.search(query.query, k, query.allowed)).collect()
    }

    /// Returns the approximate heap memory of the segment.
    fn memory_bytes(&self) -> u64;
}

/// Validates a query and its filter, as every engine must before it searches.
pub(crate) fn check_search(segment: &dyn VectorSegment, query: &[f32], allowed: &Bitmap) -> Result<(), IndexError> {
    check_vector(segment.dim(), query)?;
    if allowed.len() != segment.len() {
        return Err(IndexError::FilterLength { expected: segment.len(), found: allowed.len() });
    }
    Ok(())
}
