//! The approximate search engine: a faiss HNSW graph proposes candidates, which are then scored exactly.
//!
//! It is meant for shards with about a million rows or more, or for tight latency limits. At a million rows of 64
//! components it takes 0.7 ms, where a full scan of the `f32` rows took 12.5 ms. Three safeguards apply:
//! - Scores are recomputed with [`dot`](crate::score::dot), so a hit's score never depends on the engine.
//! - A graph that does not reach the minimum recall on sample queries is rejected.
//! - The exact engine takes over where HNSW is weak (few allowed rows, large k) or returns too few hits.
//!
//! The rows are stored twice, in the [`ExactSegment`] and in faiss.

mod faiss;

use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::exact::ExactSegment;
use crate::sample::history_queries;
use crate::segment::{VectorSegment, check_search};
use crate::settings::HnswSettings;
use crate::top_k::{SearchHit, TopK};

/// The k of the recall self-test.
const RECALL_K: usize = 10;

/// The number of sample queries of the recall self-test.
const RECALL_PROBES: usize = 100;

/// Searches that allow less than this percentage of the rows use the exact engine. HNSW also traverses the excluded
/// rows, and its recall falls to between 0.2 and 0.5 when 1 % are allowed.
const MIN_ALLOWED_PERCENT: u64 = 20;

/// How many candidates beyond k are requested. faiss sums in a different order, so near-ties at rank k may swap.
const SPARE_CANDIDATES: usize = 8;

/// A faiss HNSW index for inner products over the rows of an [`ExactSegment`].
#[derive(Debug)]
pub struct HnswSegment {
    exact: ExactSegment,
    /// `None` if the segment has no rows.
    graph: Option<faiss::FaissGraph>,
    settings: HnswSettings,
    recall: f64,
}

impl HnswSegment {
    /// Builds the graph and measures its recall@10 on sample queries. The build is single-threaded, so the same rows
    /// give the same graph, and takes about 0.2 ms per row.
    ///
    /// # Errors
    /// Fails if a setting is out of range, or with [`IndexError::RecallBelowFloor`]. The exact segment is returned with
    /// the error, so that the caller can fall back to it.
    pub fn build(settings: &HnswSettings, exact: ExactSegment) -> Result<Self, (ExactSegment, IndexError)> {
        let graph = match build_graph(settings, &exact) {
            Ok(graph) => graph,
            Err(error) => return Err((exact, error)),
        };
        let mut hnsw = Self { exact, graph, settings: settings.clone(), recall: 1.0 };
        let error = match hnsw.measure_recall() {
            Ok(measured) if measured >= settings.recall_floor => {
                hnsw.recall = measured;
                return Ok(hnsw);
            }
            Ok(measured) => IndexError::RecallBelowFloor { measured, floor: settings.recall_floor },
            Err(error) => error,
        };
        Err((hnsw.exact, error))
    }

    /// Returns the recall@10 that the self-test measured, from 0 to 1.
    #[must_use]
    pub fn recall(&self) -> f64 {
        self.recall
    }

    /// Measures the graph's recall@10. To allow for ties, a hit counts as correct if it scores at least as high as the
    /// true tenth hit.
    fn measure_recall(&self) -> Result<f64, IndexError> {
        let allowed = Bitmap::all(self.len());
        let mut correct_count = 0usize;
        let mut expected_count = 0usize;
        for query in history_queries(&self.exact, RECALL_PROBES) {
            let exact_hits = self.exact.search(&query, RECALL_K, &allowed)?;
            let Some(worst) = exact_hits.last() else { continue };
            let found = self.search_graph(&query, RECALL_K, &allowed)?;
            correct_count += found.iter().filter(|hit| hit.score >= worst.score).count();
            expected_count += exact_hits.len();
        }
        Ok(if expected_count == 0 { 1.0 } else { correct_count as f64 / expected_count as f64 })
    }

    /// Returns up to `k` hits from the graph, without falling back to the exact engine.
    fn search_graph(&self, query: &[f32], k: usize, allowed: &Bitmap) -> Result<Vec<SearchHit>, IndexError> {
        let Some(graph) = &self.graph else { return Ok(Vec::new()) };
        let candidates = (k + SPARE_CANDIDATES).min(self.len());
        let mut top = TopK::new(k.min(candidates));
        for row_index in graph.search(query, candidates, allowed)? {
            top.offer(SearchHit { row_index, score: self.exact.score(query, row_index) });
        }
        Ok(top.into_hits())
    }

    fn should_use_graph(&self, k: usize, allowed_count: usize) -> bool {
        let min_allowed_times_100 = MIN_ALLOWED_PERCENT * self.len() as u64;
        (1..=self.settings.k_max).contains(&k)
            && k < allowed_count
            && allowed_count as u64 * 100 >= min_allowed_times_100
    }
}

fn build_graph(settings: &HnswSettings, exact: &ExactSegment) -> Result<Option<faiss::FaissGraph>, IndexError> {
    settings.validate()?;
    if exact.is_empty() {
        return Ok(None);
    }
    // All rows are added in one call, because faiss inserts them from the highest level down and each call has a setup
    // cost for all rows.
    let mut rows = vec![0.0f32; exact.len() * exact.dim()];
    for (row_index, row) in rows.chunks_exact_mut(exact.dim()).enumerate() {
        exact.row(row_index as u32, row);
    }
    faiss::FaissGraph::build(settings, exact.dim(), &rows).map(Some)
}

impl VectorSegment for HnswSegment {
    fn name(&self) -> &'static str {
        "hnsw"
    }

    fn is_exact(&self) -> bool {
        false
    }

    fn len(&self) -> usize {
        self.exact.len()
    }

    fn dim(&self) -> usize {
        self.exact.dim()
    }

    fn row(&self, row_index: u32, out: &mut [f32]) -> bool {
        self.exact.row(row_index, out)
    }

    fn search(&self, query: &[f32], k: usize, allowed: &Bitmap) -> Result<Vec<SearchHit>, IndexError> {
        check_search(self, query, allowed)?;
        if self.should_use_graph(k, allowed.count()) {
            let hits = self.search_graph(query, k, allowed)?;
            if hits.len() == k {
                return Ok(hits);
            }
        }
        self.exact.search(query, k, allowed)
    }

    fn memory_bytes(&self) -> u64 {
        // faiss stores the rows again, and for each row about 2m + m/8 links of 4 bytes, a level and an offset.
        let links = u64::from(self.settings.m) * 17 / 2 + 16;
        self.exact.memory_bytes() * 2 + links * self.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance;
    use crate::sample::SeededRng;
    use std::sync::Arc;

    fn rows(seed: u64, count: usize, dim: usize) -> Vec<Vec<f32>> {
        let mut rng = SeededRng::new(seed);
        (0..count).map(|_| (0..dim).map(|_| rng.normal()).collect()).collect()
    }

    fn hnsw(rows: &[Vec<f32>], settings: &HnswSettings) -> Result<HnswSegment, IndexError> {
        HnswSegment::build(settings, ExactSegment::build(rows[0].len(), rows)?).map_err(|(_, error)| error)
    }

    #[test]
    fn hnsw_conforms() {
        // The minimum recall is disabled, because the suite includes identical rows, on which no graph has good recall.
        let settings = HnswSettings { recall_floor: 0.0, ..HnswSettings::default() };
        conformance::check(&|dim, rows| {
            let hnsw = HnswSegment::build(&settings, ExactSegment::build(dim, rows)?).map_err(|(_, error)| error)?;
            Ok(Box::new(hnsw))
        });
    }

    #[test]
    fn an_index_below_its_recall_floor_is_rejected() {
        let rows = rows(1, 3000, 32);
        let poor =
            HnswSettings { m: 4, ef_construction: 8, ef_search: 8, recall_floor: 0.999, ..HnswSettings::default() };
        match hnsw(&rows, &poor) {
            Err(IndexError::RecallBelowFloor { measured, floor }) => assert!(measured < floor, "{measured}"),
            other => panic!("{other:?}"),
        }
        let good = hnsw(&rows, &HnswSettings::default())
            .expect("the default settings should reach the default minimum recall");
        assert!(good.recall() >= 0.9 && good.recall() <= 1.0, "{}", good.recall());
    }

    #[test]
    fn the_graph_serves_wide_filters_and_the_exact_engine_narrow_ones() {
        let rows = rows(2, 1000, 8);
        let hnsw = hnsw(&rows, &HnswSettings::default()).expect("the rows should be valid");
        assert!(hnsw.should_use_graph(10, 1000));
        assert!(hnsw.should_use_graph(10, 200));
        assert!(
            !hnsw.should_use_graph(10, 199),
            "the graph should not be used when under 20 % of the rows are allowed"
        );
        assert!(!hnsw.should_use_graph(21, 1000), "the graph should not be used when k exceeds k_max");
        assert!(!hnsw.should_use_graph(0, 1000));
        let few = Bitmap::from_positions(1000, (0..1000).step_by(97));
        let expected = hnsw.exact.search(&rows[0], 5, &few).expect("the query should be valid");
        assert_eq!(hnsw.search(&rows[0], 5, &few).expect("the query should be valid"), expected);
    }

    #[test]
    fn the_same_rows_give_the_same_results() {
        let rows = rows(3, 2000, 16);
        let build = || {
            hnsw(&rows, &HnswSettings { ef_search: 16, recall_floor: 0.0, ..HnswSettings::default() })
                .expect("the rows should be valid")
        };
        let one = build();
        let two = build();
        let allowed = Bitmap::all(2000);
        for query in rows.iter().step_by(50) {
            assert_eq!(
                one.search_graph(query, 10, &allowed).expect("the first graph should be searchable"),
                two.search_graph(query, 10, &allowed).expect("the second graph should be searchable")
            );
        }
    }

    #[test]
    fn concurrent_searches_give_the_same_results_as_sequential_ones() {
        let rows = Arc::new(rows(4, 2000, 16));
        let hnsw = Arc::new(hnsw(&rows, &HnswSettings::default()).expect("the rows should be valid"));
        let allowed = Bitmap::from_positions(2000, (0..2000).filter(|p| p % 3 != 0));
        let sequential: Vec<Vec<SearchHit>> = rows
            .iter()
            .step_by(20)
            .map(|q| hnsw.search(q, 10, &allowed).expect("the search should succeed without concurrent ones"))
            .collect();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for (query, expected) in rows.iter().step_by(20).zip(&sequential) {
                        assert_eq!(&hnsw.search(query, 10, &allowed).expect("concurrent searches succeed"), expected);
                    }
                });
            }
        });
    }

    /// The `faiss` crate leaks 22 KB for each filtered search, which would be 440 MB here.
    #[cfg(target_os = "linux")]
    #[test]
    fn twenty_thousand_filtered_searches_leak_nothing() {
        let resident_kib = || {
            let status = std::fs::read_to_string("/proc/self/status").expect("Linux provides /proc/self/status");
            let line = status
                .lines()
                .find(|line| line.starts_with("VmRSS:"))
                .expect("/proc/self/status should have a VmRSS line");
            line.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok()).expect("VmRSS is a number of KiB")
        };
        let rows = rows(5, 200, 4);
        let graph = hnsw(&rows, &HnswSettings { ef_search: 8, recall_floor: 0.0, ..HnswSettings::default() })
            .expect("the rows should be valid");
        let allowed = Bitmap::from_positions(200, 0..150);
        let mut growth_kib: Vec<u64> = Vec::new();
        // The first round warms the allocator up.
        for _ in 0..6 {
            let before = resident_kib();
            for query in rows.iter().cycle().take(20_000) {
                let hits = graph.search_graph(query, 5, &allowed).expect("the query should be valid");
                assert!(hits.iter().all(|hit| hit.row_index < 150));
            }
            growth_kib.push(resident_kib().saturating_sub(before));
        }
        // Use the median, because other tests allocate concurrently. Leaking a 64-byte selector would add 1250 KiB.
        let rounds = &mut growth_kib[1..];
        rounds.sort_unstable();
        assert!(rounds[2] < 640, "searches leak memory: it grew by {rounds:?} KiB in rounds of 20,000 searches");
    }
}
