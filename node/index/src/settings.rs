//! Engine selection and tuning parameters.

use serde::{Deserialize, Serialize};

use crate::error::IndexError;

/// The engine that searches a segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SearchEngineKind {
    /// Uses HNSW from `hnsw_rows_min` rows on, if it is compiled in and reaches its recall floor, and exact search
    /// otherwise.
    #[default]
    Auto,
    /// Always uses exact search.
    Exact,
    /// Always uses faiss HNSW, and fails if that is not possible.
    Hnsw,
}

/// The settings of an [`ItemIndex`](crate::ItemIndex).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct IndexSettings {
    /// The number of rows from which `auto` chooses HNSW. An exact scan of 500,000 rows of 64 components takes about 6
    /// ms of one core. Below that size, exact results are worth the time.
    pub hnsw_rows_min: usize,
    /// Maximum number of items in the overlay. Each costs a query about 70 ns at 64 components, ten times as much as a
    /// segment row (`examples/index-bench.rs`). The owner therefore rebuilds long before this limit.
    pub overlay_items_max: usize,
    pub hnsw: HnswSettings,
}

impl Default for IndexSettings {
    fn default() -> Self {
        Self { hnsw_rows_min: 500_000, overlay_items_max: 65_536, hnsw: HnswSettings::default() }
    }
}

/// The settings of the HNSW engine (Malkov and Yashunin, arXiv 1603.09320, section 4).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HnswSettings {
    /// The number of links per node and level, from 4 to 128. The lowest level has twice as many. They take about `8 *
    /// m` bytes per row.
    pub m: u32,
    /// The size of the candidate list while a row is inserted, from 8 to 4096.
    pub ef_construction: u32,
    /// The size of the candidate list during a search, from 8 to 4096.
    pub ef_search: u32,
    /// The minimum recall@10 that a new index must reach on sample queries, from 0 to 1.
    pub recall_floor: f64,
    /// Searches for more than this many items use the exact engine. HNSW's measured recall@100 is 0.6 to 0.87 where its
    /// recall@10 is 0.95 to 0.99.
    pub k_max: usize,
}

impl Default for HnswSettings {
    /// Returns a starting point for shards with more than a million rows.
    fn default() -> Self {
        Self { m: 32, ef_construction: 100, ef_search: 256, recall_floor: 0.9, k_max: 20 }
    }
}

impl HnswSettings {
    /// Checks that every setting is within its documented range.
    pub fn validate(&self) -> Result<(), IndexError> {
        let checks = [
            ("hnsw.m", f64::from(self.m), 4.0, 128.0, "4..=128"),
            ("hnsw.ef_construction", f64::from(self.ef_construction), 8.0, 4096.0, "8..=4096"),
            ("hnsw.ef_search", f64::from(self.ef_search), 8.0, 4096.0, "8..=4096"),
            ("hnsw.recall_floor", self.recall_floor, 0.0, 1.0, "0..=1"),
        ];
        for (name, value, min, max, range) in checks {
            if !(min..=max).contains(&value) {
                return Err(IndexError::InvalidSetting { name, value, range });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_a_partial_file_keeps_them() {
        HnswSettings::default().validate().expect("defaults are within their ranges");
        let settings: IndexSettings =
            serde_json::from_str(r#"{"hnsw": {"m": 16}}"#).expect("omitted settings have defaults");
        assert_eq!(
            settings,
            IndexSettings { hnsw: HnswSettings { m: 16, ..HnswSettings::default() }, ..IndexSettings::default() }
        );
        assert_eq!(
            serde_json::from_str::<SearchEngineKind>(r#""hnsw""#).expect("the engine name should be known"),
            SearchEngineKind::Hnsw
        );
    }

    #[test]
    fn a_setting_out_of_range_is_rejected_by_name() {
        let rejected_setting = |settings: HnswSettings| match settings.validate() {
            Err(IndexError::InvalidSetting { name, .. }) => name,
            other => panic!("{other:?}"),
        };
        assert_eq!(rejected_setting(HnswSettings { m: 3, ..Default::default() }), "hnsw.m");
        assert_eq!(rejected_setting(HnswSettings { ef_search: 5000, ..Default::default() }), "hnsw.ef_search");
        assert_eq!(
            rejected_setting(HnswSettings { recall_floor: f64::NAN, ..Default::default() }),
            "hnsw.recall_floor"
        );
    }
}
