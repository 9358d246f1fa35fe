//! The scoring plans: every term of every kind of list, in the order in which they are added.
//!
//! To add a term, write a file like `terms/cart.rs` and list it here.

use crate::terms::{
    attributes, boost, cart, clicks, cold_start, distance, ended_search, freshness, ratings, same_order, shared_term,
};
use crate::{LiveTerm, ModelTerm};

/// The terms that are added to the base score in one kind of list.
#[derive(Debug)]
pub struct ScoringPlan {
    /// The lists that are scored by this plan.
    pub lists: &'static str,
    /// Where the base score comes from.
    pub base_score: &'static str,
    /// The terms that belong to a model version. Its job replays them, and an item shard may cache their sum.
    pub model_terms: &'static [ModelTerm],
    /// The terms that an item shard adds afterwards, for each request. A shard knows only whether a list is personal, so
    /// they are either [`PERSONAL_LIVE_TERMS`] or [`COMMON_LIVE_TERMS`].
    pub live_terms: &'static [LiveTerm],
}

/// The live terms of the recommendations for a user or a basket.
pub const PERSONAL_LIVE_TERMS: &[LiveTerm] = &[clicks::TERM, boost::TERM];
/// The live terms of all other lists.
pub const COMMON_LIVE_TERMS: &[LiveTerm] = &[boost::TERM];

/// All plans.
pub const PLANS: &[ScoringPlan] = &[
    PERSONAL,
    IMPORTED_RANKER,
    BLEND,
    OTHER_ALGORITHMS,
    WITHOUT_MODEL,
    BOUGHT_TOGETHER,
    SIMILAR,
    POPULAR,
    BUY_AGAIN,
    RECENT,
    TEXT,
    PERSONAL_SEARCH,
];

pub const PERSONAL: ScoringPlan = ScoringPlan {
    lists: "recommendations of a hybrid model",
    base_score: "the learned ranker",
    model_terms: &[
        cold_start::TERM,
        freshness::TERM,
        attributes::TERM,
        shared_term::TERM,
        cart::TERM,
        distance::TERM,
        ended_search::TERM,
        ratings::TERM,
    ],
    live_terms: PERSONAL_LIVE_TERMS,
};

/// The exported examples have neither ages nor items without likes, so imported trees cannot have learned about those.
pub const IMPORTED_RANKER: ScoringPlan = ScoringPlan {
    lists: "recommendations with an imported ranker",
    base_score: "the imported trees",
    model_terms: &[cold_start::TERM, freshness::TERM],
    live_terms: PERSONAL_LIVE_TERMS,
};

pub const BLEND: ScoringPlan = ScoringPlan {
    lists: "recommendations of a blend",
    base_score: "the weighted sum of its models",
    model_terms: &[ratings::TERM],
    live_terms: PERSONAL_LIVE_TERMS,
};

pub const OTHER_ALGORITHMS: ScoringPlan = ScoringPlan {
    lists: "recommendations of any other algorithm",
    base_score: "the algorithm's score",
    model_terms: &[],
    live_terms: PERSONAL_LIVE_TERMS,
};

pub const WITHOUT_MODEL: ScoringPlan = ScoringPlan {
    lists: "recommendations for a user whom no model can score",
    base_score: "popularity, which is a part of `clicks` once that applies",
    model_terms: &[],
    live_terms: PERSONAL_LIVE_TERMS,
};

pub const BOUGHT_TOGETHER: ScoringPlan = ScoringPlan {
    lists: "bought together",
    base_score: "the learned ranker",
    model_terms: &[same_order::TERM],
    live_terms: COMMON_LIVE_TERMS,
};

pub const SIMILAR: ScoringPlan = ScoringPlan {
    lists: "similar items, and because you viewed",
    base_score: "the model's similarity",
    model_terms: &[],
    live_terms: COMMON_LIVE_TERMS,
};

pub const POPULAR: ScoringPlan = ScoringPlan {
    lists: "popular and trending items, and backfill",
    base_score: "decayed likes or those in a window, weighted by sales, or their growth in a window",
    model_terms: &[],
    live_terms: COMMON_LIVE_TERMS,
};

pub const BUY_AGAIN: ScoringPlan = ScoringPlan {
    lists: "buy again",
    base_score: "the model's score with its terms if it ranks repeats, or else the number and recency of purchases",
    model_terms: &[],
    live_terms: COMMON_LIVE_TERMS,
};

pub const RECENT: ScoringPlan = ScoringPlan {
    lists: "recently viewed, continue and latest",
    base_score: "the order of the user's events, or of the items' publication",
    model_terms: &[],
    live_terms: COMMON_LIVE_TERMS,
};

pub const TEXT: ScoringPlan = ScoringPlan {
    lists: "items for a text",
    base_score: "the similarity of their content, times a factor from 1 to 2 by the user's taste",
    model_terms: &[],
    live_terms: COMMON_LIVE_TERMS,
};

/// The gateway computes the base score, because a rank depends on the hits of all shards.
pub const PERSONAL_SEARCH: ScoringPlan = ScoringPlan {
    lists: "personal search",
    base_score: "the search engine's score, fused with the hit's rank among the user's recommendations",
    model_terms: &[],
    live_terms: COMMON_LIVE_TERMS,
};
