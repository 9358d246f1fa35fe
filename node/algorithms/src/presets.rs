//! The algorithms that users can train. Each is a list of channels, and those with several channels add a ranker.

use crate::Algorithm;
use crate::channels::Channel;
use crate::channels::content::ContentChannel;
use crate::channels::ease::EaseChannel;
use crate::channels::fresh::FreshChannel;
use crate::channels::gradient::SoftmaxAlgorithm;
use crate::channels::graph::{GraphAlgorithm, GraphChannel};
use crate::channels::ials::IalsAlgorithm;
use crate::channels::imported::ImportedAlgorithm;
use crate::channels::imported::channel::ImportedChannel;
use crate::channels::nearby::NearbyChannel;
use crate::channels::orders::OrdersChannel;
use crate::channels::popular::PopularChannel;
use crate::channels::repeats::RepeatsChannel;
use crate::channels::sequence::{SequenceAlgorithm, SequenceChannel};
use crate::channels::transitions::{TransitionsAlgorithm, TransitionsChannel};
use crate::channels::trending::TrendingChannel;
use crate::channels::vectors::VectorChannel;
use crate::composite::CompositePreset;
use crate::ranker::RankerKind;

/// The default algorithm: every channel under a learned ranker.
pub static HYBRID: CompositePreset = CompositePreset {
    name: "hybrid",
    description: "graph, transitions, orders, sequence, ials, content, trends and repeats under a learned ranker",
    channels: &[
        &GraphChannel,
        &TransitionsChannel,
        &OrdersChannel,
        &SequenceChannel,
        &VectorChannel,
        &ContentChannel,
        &NearbyChannel,
        &PopularChannel,
        &TrendingChannel,
        &RepeatsChannel,
        &FreshChannel,
        &ImportedChannel,
    ],
    ranker: RankerKind::Learned,
    extra_features: &[],
    candidates_per_list: 32,
    candidates_per_pruned_list: 32,
    min_candidates_per_shard: 0,
    // On ID-only data the additional channels contribute nothing, and the blend is cheaper.
    id_only_replacement: Some("blend"),
};

/// A weighted sum of the graph filter, a vector model and popularity. It beat both of its models on all six datasets
/// that were measured. In a small catalog it may add EASE.
pub static BLEND: CompositePreset = CompositePreset {
    name: "blend",
    description: "graph, another algorithm and popularity in one ranking",
    channels: &[&GraphChannel, &VectorChannel, &PopularChannel, &EaseChannel],
    ranker: RankerKind::Blend,
    extra_features: &[],
    candidates_per_list: 50,
    // On gowalla, lists of twice this length change about one item in 75,000 of the users' top 20.
    candidates_per_pruned_list: 25,
    min_candidates_per_shard: 50,
    id_only_replacement: None,
};

/// Returns the sorted names that `serving.disabled_scoring` accepts: all terms, and the hybrid's optional channels.
pub fn optional_scoring_names() -> Vec<String> {
    let channels = HYBRID.channels.iter().filter(|channel| channel.name() != VectorChannel.name());
    let mut names: Vec<String> = channels.map(|channel| format!("channel.{}", channel.name())).collect();
    for plan in docent_scoring::plan::PLANS {
        names.extend(plan.model_terms.iter().map(|term| term.name.to_owned()));
        names.extend(plan.live_terms.iter().map(|term| term.name.to_owned()));
    }
    names.sort();
    names.dedup();
    names
}

/// All algorithms, in order of preference. A job that names none trains the first that accepts its settings.
///
/// A model of one channel needs no ranker, so its algorithm trains and serves it directly, and its results are exact.
pub static ALGORITHMS: &[&dyn Algorithm] = &[
    &HYBRID,
    &BLEND,
    &IalsAlgorithm,
    &GraphAlgorithm,
    &SoftmaxAlgorithm,
    &SequenceAlgorithm,
    &TransitionsAlgorithm,
    &ImportedAlgorithm,
];
