//! A small safe wrapper of faiss 1.12, through `shim.cpp`: build an HNSW graph, search it with a filter.
//!
//! The `faiss` crate is not used because it leaks its selectors, keeps a pointer to a bitmap without its lifetime, and
//! needs `&mut` to search. faiss itself validates little, and its assertions abort the process, so all arguments are
//! checked before a call. A C++ exception is returned as [`IndexError::Faiss`].
#![allow(unsafe_code, reason = "this module is the only caller of faiss, and each block has a SAFETY comment")]

use std::ffi::{CStr, c_int, c_void};
use std::ptr::{self, NonNull};

use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::processor::can_run_faiss;
use crate::segment::MAX_SEGMENT_ROWS;
use crate::settings::HnswSettings;

// faiss reads a filter's words as bytes, lowest first, which requires a little-endian target.
const _: () = assert!(cfg!(target_endian = "little"), "the faiss filter needs a little-endian target");

// All three functions are `noexcept`, so no C++ exception reaches Rust.
unsafe extern "C" {
    /// Returns null on failure.
    fn docent_hnsw_build(
        rows: *const f32,
        len: usize,
        dim: c_int,
        m: c_int,
        ef_construction: c_int,
        ef_search: c_int,
        message: &mut ExceptionMessage,
    ) -> *mut c_void;
    /// Returns false on failure. A null `allowed` allows every row.
    fn docent_hnsw_search(
        graph: *const c_void,
        query: *const f32,
        allowed: *const u8,
        allowed_bytes: usize,
        labels: *mut i64,
        count: usize,
        message: &mut ExceptionMessage,
    ) -> bool;
    fn docent_hnsw_free(graph: *mut c_void);
}

/// The NUL-terminated text of an exception. It must match `Message` in `shim.cpp`.
#[repr(C)]
struct ExceptionMessage([u8; 512]);

impl ExceptionMessage {
    const EMPTY: Self = Self([0; _]);

    fn to_error(&self, call: &'static str) -> IndexError {
        let text = CStr::from_bytes_until_nul(&self.0).unwrap_or_default();
        IndexError::Faiss { call, message: text.to_string_lossy().into_owned() }
    }
}

/// An HNSW index of `dim`-component rows under inner product. Immutable once built.
#[derive(Debug)]
pub(super) struct FaissGraph {
    index: NonNull<c_void>,
    dim: usize,
    len: usize,
}

// SAFETY: the index is owned by this struct alone and has no thread affinity.
unsafe impl Send for FaissGraph {}
// SAFETY: Nothing mutates the index after `build`. faiss documents concurrent CPU searches as supported: `search` is
// `const` and keeps its working set (visited table, heaps, distance computer) per call; see `hnsw_search` in
// IndexHNSW.cpp and `HNSW::search` in HNSW.cpp. Searches share only the global counters `hnsw_stats`, which they update
// without a lock. Neither faiss nor this crate bases any decision on them.
unsafe impl Sync for FaissGraph {}

impl FaissGraph {
    /// Builds the graph from `rows`, which holds `dim` values for each of at least one row.
    pub(super) fn build(settings: &HnswSettings, dim: usize, rows: &[f32]) -> Result<Self, IndexError> {
        settings.validate()?;
        // Every other call needs a graph, so this check covers them too.
        if !can_run_faiss() {
            return Err(IndexError::ProcessorUnsupported);
        }
        let len = rows.len() / dim.max(1);
        let (Ok(dim_c), 1..=MAX_SEGMENT_ROWS) = (c_int::try_from(dim), len) else {
            return Err(IndexError::TooManyRows { rows: len, id_bytes: 0 });
        };
        // `validate` has bounded these settings far below `c_int::MAX`.
        let m = settings.m as c_int;
        let ef_construction = settings.ef_construction as c_int;
        let ef_search = settings.ef_search as c_int;
        let mut message = ExceptionMessage::EMPTY;
        // SAFETY: `rows` holds at least `len * dim` floats, which the shim copies without keeping the pointer. `len`
        // fits faiss's i32 node ids.
        let index =
            unsafe { docent_hnsw_build(rows.as_ptr(), len, dim_c, m, ef_construction, ef_search, &mut message) };
        let index = NonNull::new(index).ok_or_else(|| message.to_error("build"))?;
        Ok(Self { index, dim, len })
    }

    /// Returns up to `count` allowed rows with high scores, in no particular order.
    ///
    /// The result is empty unless `count` is in `1..=len`, `query` has `dim` components and `allowed` covers all rows.
    pub(super) fn search(&self, query: &[f32], count: usize, allowed: &Bitmap) -> Result<Vec<u32>, IndexError> {
        if query.len() != self.dim || allowed.len() != self.len || !(1..=self.len).contains(&count) {
            return Ok(Vec::new());
        }
        let words: &[usize] = allowed.words();
        let filter = if allowed.count() == self.len { ptr::null() } else { words.as_ptr().cast::<u8>() };
        let mut labels = vec![-1i64; count];
        let mut message = ExceptionMessage::EMPTY;
        // SAFETY: The index lives as long as `self`. The shim reads `dim` floats of `query` (checked above) and, unless
        // `filter` is null, at most the bytes of `words`. It writes `count` labels, which the buffer holds, and keeps
        // no pointer.
        let has_succeeded = unsafe {
            docent_hnsw_search(
                self.index.as_ptr(),
                query.as_ptr(),
                filter,
                size_of_val(words),
                labels.as_mut_ptr(),
                count,
                &mut message,
            )
        };
        if !has_succeeded {
            return Err(message.to_error("search"));
        }
        // faiss pads missing results with -1. The filter is applied again, so that a bug in faiss cannot return an
        // excluded item.
        let row_indexes = labels.into_iter().filter_map(|label| u32::try_from(label).ok());
        Ok(row_indexes.filter(|&row_index| allowed.contains(row_index)).collect())
    }
}

impl Drop for FaissGraph {
    fn drop(&mut self) {
        // SAFETY: the pointer came from `docent_hnsw_build`, this is its only owner, and a drop runs once.
        unsafe { docent_hnsw_free(self.index.as_ptr()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a graph of the one-dimensional rows 0, 1, ..., 99.
    fn line() -> FaissGraph {
        let rows: Vec<f32> = (0..100u8).map(f32::from).collect();
        FaissGraph::build(&HnswSettings::default(), 1, &rows).unwrap()
    }

    #[test]
    fn an_exception_comes_back_as_an_error() {
        let graph = line();
        let mut message = ExceptionMessage::EMPTY;
        // SAFETY: The graph is live and the query has one float. With a count of 0, faiss throws before it writes a
        // label.
        let is_done =
            unsafe { docent_hnsw_search(graph.index.as_ptr(), &1.0, ptr::null(), 0, &mut 0, 0, &mut message) };
        assert!(!is_done);
        assert!(message.to_error("search").to_string().contains("k > 0"));
    }

    /// The exact engine replaces short results, so no test of `HnswSegment` would notice if faiss ignored the filter.
    #[test]
    fn the_filter_applies_during_the_search() {
        let allowed = Bitmap::from_positions(100, (0..100).step_by(3));
        let mut found = line().search(&[1.0], 3, &allowed).unwrap();
        found.sort_unstable();
        assert_eq!(found, [93, 96, 99]);
    }
}
