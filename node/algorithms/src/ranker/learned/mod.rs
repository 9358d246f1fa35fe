//! The learned ranker: a linear model, plus boosted trees if they help.
//!
//! | module | contents |
//! |---|---|
//! | `scorer` | the fitted and fixed weights, and the regressions for cold-start items |
//! | `training`, `boosted_trees` | fitting and selecting the ranker |
//! | `freshness_training` | fitting what an item's age adds to its score |
//! | `calibration` | limiting the model terms that make held-out lists worse |
//! | `sequence_selection` | deciding whether the sequence model is kept |
//! | `imported` | trees that were trained elsewhere, in the place of the fitted ones |
//! | `report` | comparing the replayed lists with those of simple baselines |
//! | `position_bias` | estimating and correcting position bias |

mod boosted_trees;
mod calibration;
mod freshness_training;
mod imported;
mod position_bias;
mod report;
mod scorer;
mod sequence_selection;
mod training;

pub use imported::ImportedScorer;
pub(super) use scorer::ColdStartLines;
pub use scorer::LearnedScorer;
pub(crate) use training::{MIN_REPLAYED_USERS, ReusedRankerChoices, fit_ranker, ndcg_gain, standalone_ndcg};

use docent_types::click_model::MAX_POSITION_BIAS;
use docent_types::training::SettingDefault::{Fixed, FromData, Unset};
use docent_types::training::{DatasetSize, flag, integer, number};

docent_types::settings! {
    /// The settings of graph and iALS apply too.
    pub(crate) struct LearnedRankerOptions {
        /// Largest number of a user's next likes that the ranker learns to predict; the nearer ones count more
        horizon: u16 = integer(1, 1_000), Fixed("100");
        /// Number of boosted trees in the ranker; they are used only if they beat its linear weights
        trees: u16 = integer(0, 500), Fixed("40");
        /// Approximate number of requests that are replayed on the held-out events to fit and evaluate the ranker
        replay_points: u32 = integer(64, 65_536), FromData("8192, and up to 32768 above 5 million positives", default_replay_points);
        /// Position bias: a like at list position p (from 1) is weighted by p to this power, at most by 10
        position_bias: f64 = number(0.0, MAX_POSITION_BIAS), Fixed("0.5");
        /// Estimate the position bias instead, if at least 100 shown lists with a click are usable
        estimate_position_bias: bool = flag(), Fixed("true");
        /// Learn from the hour and weekday (UTC) of events; lists then change with the time of the request
        time_context: bool = flag(), Fixed("false");
        /// Hold out up to 256 users entirely, to learn what suits new users, unless enough begin after the cut;
        /// always false without refit
        cold_start_holdout: bool = flag(), Fixed("true");
        /// Keep the ranker's training examples for a few hours, for `docent export examples`
        keep_examples: Option<bool> = flag(), Unset("false");
    }
}

/// The default has a limit, because one worker fits the ranker and a split by time has a bounded holdout.
fn default_replay_points(size: DatasetSize) -> f64 {
    (8_192.0 * size.budget_factor()).min(32_768.0)
}
