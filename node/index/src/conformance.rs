//! The conformance suite for engines, checked against brute force. A new engine calls [`check`] in a test.

use crate::bitmap::Bitmap;
use crate::error::IndexError;
use crate::limits::MAX_COMPONENT;
use crate::sample::SeededRng;
use crate::score::dot;
use crate::segment::{SegmentQuery, VectorSegment};
use crate::top_k::SearchHit;

/// Builds the engine under test from a dimension and rows.
pub type SegmentFactory<'a> = &'a dyn Fn(usize, &[Vec<f32>]) -> Result<Box<dyn VectorSegment>, IndexError>;

/// The minimum recall of an approximate engine over the entire suite, in which most cases are small.
const MIN_RECALL: f64 = 0.9;

/// Runs the entire suite. Panics with a description of the first case that fails.
pub fn check(build: SegmentFactory<'_>) {
    let mut recall = RecallCounter::default();
    for dim in [1, 2, 3, 7, 8, 15, 16, 17, 31, 33, 64, 65, 100, 128, 130] {
        for len in [1, 2, 63, 64, 65, 300] {
            check_case(build, &random_rows(dim as u64 * 1000 + len as u64, len, dim), &mut recall);
        }
    }
    check_case(build, &random_rows(7, 3000, 24), &mut recall);
    check_ties(build);
    check_empty(build);
    check_rows(build);
    check_rejections(build);
    assert!(recall.ratio() >= MIN_RECALL, "the recall over all cases is only {}", recall.ratio());
}

#[derive(Default)]
struct RecallCounter {
    correct: usize,
    total: usize,
}

impl RecallCounter {
    fn ratio(&self) -> f64 {
        if self.total == 0 { 1.0 } else { self.correct as f64 / self.total as f64 }
    }
}

fn random_rows(seed: u64, len: usize, dim: usize) -> Vec<Vec<f32>> {
    let mut rng = SeededRng::new(seed);
    (0..len).map(|_| (0..dim).map(|_| rng.normal()).collect()).collect()
}

/// Returns the correct result by scoring every allowed row.
fn brute_force(rows: &[Vec<f32>], query: &[f32], k: usize, allowed: &Bitmap) -> Vec<SearchHit> {
    let mut hits: Vec<SearchHit> = (0u32..)
        .zip(rows)
        .filter(|(row_index, _)| allowed.contains(*row_index))
        .map(|(row_index, row)| SearchHit { row_index, score: dot(query, row) })
        .collect();
    hits.sort();
    hits.truncate(k);
    hits
}

/// Returns random filters that exclude about 0, 1, 50, 99 and 100 percent of the rows.
fn filters(len: usize, rng: &mut SeededRng) -> Vec<Bitmap> {
    [0, 1, 50, 99, 100]
        .into_iter()
        .map(|excluded| Bitmap::from_positions(len, (0..len as u32).filter(|_| rng.below(100) >= excluded)))
        .collect()
}

fn check_case(build: SegmentFactory<'_>, rows: &[Vec<f32>], recall: &mut RecallCounter) {
    let len = rows.len();
    let dim = rows[0].len();
    let segment = build(dim, rows).expect("the rows should be valid");
    assert_eq!((segment.len(), segment.dim(), segment.is_empty()), (len, dim, false));
    assert!(segment.memory_bytes() >= (len * dim * 4) as u64, "{}", segment.memory_bytes());
    let mut rng = SeededRng::new(len as u64);
    let queries = random_rows(99 + dim as u64, 3, dim);
    let filters = filters(len, &mut rng);
    for k in [0, 1, 10, len, len + 5] {
        let mut batch = Vec::new();
        let mut single_results = Vec::new();
        for query in &queries {
            for allowed in &filters {
                let hits = segment.search(query, k, allowed).expect("the query should be valid");
                check_hits(segment.as_ref(), rows, query, k, allowed, &hits, recall);
                batch.push(SegmentQuery { query, allowed, shared_subset: None });
                single_results.push(hits);
            }
        }
        assert_eq!(
            segment.search_batch(&batch, k).expect("the queries should be valid"),
            single_results,
            "a batch must return the same hits as single searches, k {k}"
        );
    }
}

fn check_hits(
    segment: &dyn VectorSegment,
    rows: &[Vec<f32>],
    query: &[f32],
    k: usize,
    allowed: &Bitmap,
    hits: &[SearchHit],
    recall: &mut RecallCounter,
) {
    let case =
        format!("{} of {} rows x {}, k {k}, {} allowed", segment.name(), rows.len(), segment.dim(), allowed.count());
    assert_eq!(
        hits.len(),
        k.min(allowed.count()),
        "{case}: the number of hits must be k, or the number of allowed rows"
    );
    assert!(
        hits.windows(2).all(|pair| pair[0] < pair[1]),
        "{case}: hits must be distinct and sorted by score, then by row"
    );
    for hit in hits {
        assert!(allowed.contains(hit.row_index), "{case}: row {} is excluded by the filter", hit.row_index);
        let expected = dot(query, &rows[hit.row_index as usize]);
        assert_eq!(
            hit.score.to_bits(),
            expected.to_bits(),
            "{case}: score {} of {} is not {expected}",
            hit.score,
            hit.row_index
        );
    }
    let expected_hits = brute_force(rows, query, k, allowed);
    if segment.is_exact() {
        assert_eq!(hits, expected_hits, "{case}: the hits must equal those of a brute-force search");
    }
    if let Some(worst) = expected_hits.last() {
        recall.correct += hits.iter().filter(|hit| hit.score >= worst.score).count();
        recall.total += expected_hits.len();
    }
}

/// Checks that results are fully determined even when many scores are equal.
fn check_ties(build: SegmentFactory<'_>) {
    let mut rng = SeededRng::new(3);
    let coarse: Vec<Vec<f32>> = (0..500).map(|_| (0..4).map(|_| rng.below(3) as f32 - 1.0).collect()).collect();
    let identical = vec![vec![0.5f32; 8]; 200];
    let zero = vec![vec![0.0f32; 8]; 200];
    let mut unmeasured = RecallCounter::default();
    for rows in [coarse, identical, zero] {
        let segment = build(rows[0].len(), &rows).expect("the rows should be valid");
        for filter in filters(rows.len(), &mut rng) {
            for k in [1, 10, 64, 150] {
                let query = &rows[7];
                let hits = segment.search(query, k, &filter).expect("the query should be valid");
                check_hits(segment.as_ref(), &rows, query, k, &filter, &hits, &mut unmeasured);
            }
        }
    }
}

fn check_empty(build: SegmentFactory<'_>) {
    let segment = build(5, &[]).expect("an empty segment is valid");
    assert_eq!((segment.len(), segment.is_empty()), (0, true));
    assert_eq!(segment.search(&[1.0; 5], 10, &Bitmap::none(0)).expect("the query should be valid"), []);
    assert!(!segment.row(0, &mut [0.0; 5]));
}

fn check_rows(build: SegmentFactory<'_>) {
    let rows = random_rows(11, 130, 6);
    let segment = build(6, &rows).expect("the rows should be valid");
    let mut out = [0.0; 6];
    for (row_index, row) in (0u32..).zip(&rows) {
        assert!(segment.row(row_index, &mut out));
        assert_eq!(out.as_slice(), row.as_slice(), "row {row_index} should be returned unchanged");
    }
    assert!(
        !segment.row(130, &mut out) && !segment.row(u32::MAX, &mut out),
        "a row index past the end should be rejected"
    );
    assert!(!segment.row(0, &mut [0.0; 5]), "a buffer of the wrong length should be rejected");
}

fn check_rejections(build: SegmentFactory<'_>) {
    let bad_values = [f32::NAN, f32::INFINITY, f32::NEG_INFINITY, MAX_COMPONENT * 4.0];
    for bad in bad_values {
        let error = build(2, &[vec![0.0, 1.0], vec![bad, 0.0]]).err();
        assert!(
            matches!(error, Some(IndexError::InvalidComponent { component: 0, .. })),
            "a row that contains {bad} should be invalid: {error:?}"
        );
    }
    assert!(matches!(build(2, &[vec![1.0]]).err(), Some(IndexError::VectorLength { expected: 2, found: 1 })));
    assert!(matches!(build(0, &[]).err(), Some(IndexError::InvalidDimension { dim: 0 })));

    let segment = build(2, &random_rows(5, 100, 2)).expect("the rows should be valid");
    let all = Bitmap::all(100);
    for bad in bad_values {
        let error = segment.search(&[0.0, bad], 3, &all).err();
        assert!(
            matches!(error, Some(IndexError::InvalidComponent { component: 1, .. })),
            "a query that contains {bad} should be invalid: {error:?}"
        );
    }
    assert!(matches!(segment.search(&[0.0], 3, &all), Err(IndexError::VectorLength { expected: 2, found: 1 })));
    assert!(matches!(
        segment.search(&[0.0; 2], 3, &Bitmap::all(99)),
        Err(IndexError::FilterLength { expected: 100, found: 99 })
    ));
    let batch = [
        SegmentQuery { query: &[0.0; 2], allowed: &all, shared_subset: None },
        SegmentQuery { query: &[0.0; 3], allowed: &all, shared_subset: None },
    ];
    assert!(matches!(segment.search_batch(&batch, 3), Err(IndexError::VectorLength { .. })));
}
