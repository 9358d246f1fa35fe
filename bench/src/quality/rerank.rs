//! Section `dials`: measures how much accuracy each re-ranking option costs and how much it improves its target metric.
//! None of the metrics uses the model's vectors.

use crate::quality::QualityArgs;
use crate::quality::experiment::{QualityExperiment, recommend_for_users};
use crate::quality::scoring::{ItemsByUser, MeanEstimate, NDCG_10, QualityReport, RankingsByUser};
use anyhow::{Context, Result};
use docent_chaos::corpus::CorpusMetadata;
use plotters::prelude::*;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const STRENGTHS: [f64; 5] = [0.0, 0.25, 0.5, 0.75, 1.0];

type ListMetricFn = fn(&ItemAudiences, &RankingsByUser) -> MeanEstimate;

const RERANK_OPTIONS: [(&str, &str, ListMetricFn); 3] = [
    ("diversity", "intra-list distance", ItemAudiences::intra_list_distance),
    ("exploration", "share outside the plain list", ItemAudiences::explored_fraction),
    ("serendipity", "unexpectedness", ItemAudiences::unexpectedness),
];

/// NDCG and the option's target metric, at each strength.
type TradeoffCurves = [Vec<MeanEstimate>; 2];

pub(crate) fn measure(
    args: &QualityArgs,
    report: &mut QualityReport,
    trial: &QualityExperiment<'_>,
    movies: &CorpusMetadata,
) -> Result<()> {
    let lists_at = |dial: &str, setting: f64| {
        recommend_for_users(&trial.cluster, &trial.ground_truth, |_| json!({ "n": 10, dial: setting }))
    };
    let plain = lists_at("diversity", 0.0)?;
    let audiences = ItemAudiences::new(&trial.seen, plain.clone());
    let baseline = trial.score(&plain)?;
    let genres = |list: &Vec<u32>| {
        let genres = list.iter().filter_map(|item| movies.items.get(item)?["categories"].as_array()).flatten();
        genres.map(|genre| genre.as_str()).collect::<BTreeSet<_>>().len() as f64
    };
    let mut all = <[TradeoffCurves; 3]>::default();
    let mut rows = Vec::new();
    for ((dial, name, measure), [ndcgs, owns]) in RERANK_OPTIONS.into_iter().zip(&mut all) {
        for setting in STRENGTHS {
            let lists = if setting == 0.0 { plain.clone() } else { lists_at(dial, setting)? };
            let scores = trial.score(&lists)?;
            let own = measure(&audiences, &lists);
            let ndcg = MeanEstimate::for_metric(NDCG_10, &scores);
            let change = MeanEstimate::paired_difference(NDCG_10, &scores, &baseline);
            let MeanEstimate { mean, margin } = MeanEstimate::from_values(lists.values().map(genres));
            rows.push(format!(
                "| `{dial}` | {setting} | {ndcg} | {change:+} | {name} {own} | {mean:.1} ±{margin:.1} |"
            ));
            ndcgs.push(ndcg);
            owns.push(own);
        }
    }
    report.print_title("7. Dials", baseline.len());
    println!("\n| dial | at | NDCG@10 | change | its measure | genres per list |\n|---|---|---|---|---|---|");
    println!("{}\n", rows.join("\n"));
    for ((dial, name, _), [_, owns]) in RERANK_OPTIONS.iter().zip(&all) {
        report.record_verdict(
            &format!("{name} must rise at each step of {dial}"),
            owns.is_sorted_by(|a, b| a.mean < b.mean),
        );
    }
    args.chart.iter().try_for_each(|file| draw_chart(file, &all).with_context(|| format!("--chart {}", file.display())))
}

/// The training users of each item.
struct ItemAudiences {
    seen: ItemsByUser,
    /// The lists with all re-ranking options at 0.
    default_lists: RankingsByUser,
    /// For each item, a bitset of its users and the number of those users.
    by_item: BTreeMap<u32, (Vec<u64>, f64)>,
}

impl ItemAudiences {
    fn new(seen: &ItemsByUser, plain: RankingsByUser) -> ItemAudiences {
        let mut by_item = BTreeMap::new();
        for (user, items) in seen.values().enumerate() {
            for item in items {
                let (bits, count) = by_item.entry(*item).or_insert_with(|| (vec![0; seen.len().div_ceil(64)], 0.0));
                bits[user / 64] |= 1 << (user % 64);
                *count += 1.0;
            }
        }
        ItemAudiences { seen: seen.clone(), default_lists: plain, by_item }
    }

    /// Returns the mean cosine distance over all pairs of distinct items, one from `list` and one from `others`.
    fn distance<'a>(&self, list: &[u32], others: impl IntoIterator<Item = &'a u32>) -> f64 {
        let list: Vec<_> = list.iter().filter_map(|item| self.by_item.get_key_value(item)).collect();
        let others = others.into_iter().filter_map(|item| self.by_item.get_key_value(item));
        let distances = others.flat_map(|(other, (theirs, their_count))| {
            list.iter().filter(move |(item, _)| *item != other).map(move |(_, (bits, count))| {
                let both: u32 = bits.iter().zip(theirs).map(|(a, b)| (a & b).count_ones()).sum();
                1.0 - f64::from(both) / (count * their_count).sqrt()
            })
        });
        MeanEstimate::from_values(distances).mean
    }

    fn intra_list_distance(&self, lists: &RankingsByUser) -> MeanEstimate {
        MeanEstimate::from_values(lists.values().map(|list| self.distance(list, list)))
    }

    fn unexpectedness(&self, lists: &RankingsByUser) -> MeanEstimate {
        MeanEstimate::from_values(
            lists.iter().map(|(user, list)| self.distance(list, self.seen.get(user).into_iter().flatten())),
        )
    }

    /// Returns the fraction of each list that is not in the default list. Catalog coverage would hardly change, because
    /// exploration samples only from the top 50 items.
    fn explored_fraction(&self, lists: &RankingsByUser) -> MeanEstimate {
        let share = |(user, list): (&u32, &Vec<u32>)| {
            list.iter().filter(|item| !self.default_lists[user].contains(item)).count() as f64 / list.len() as f64
        };
        MeanEstimate::from_values(lists.iter().map(share))
    }
}

/// Draws one column per option, with NDCG on a shared scale above and the option's target metric below. Error bars show
/// 95 % confidence intervals.
fn draw_chart(file: &Path, all: &[TradeoffCurves; 3]) -> Result<()> {
    const INKS: [RGBColor; 2] = [RGBColor(0, 114, 178), RGBColor(213, 94, 0)];
    let top = |curve: &[MeanEstimate]| curve.iter().map(|point| point.mean + point.margin).fold(0.01, f64::max) * 1.1;
    let ndcg_top = all.iter().map(|[ndcgs, _]| top(ndcgs)).fold(0.0, f64::max);
    let area = SVGBackend::new(file, (960, 520)).into_drawing_area();
    area.fill(&WHITE)?;
    for (at, panel) in area.split_evenly((2, 3)).iter().enumerate() {
        let row = at / 3;
        let column = at % 3;
        let (dial, name, _) = RERANK_OPTIONS[column];
        let curve = &all[column][row];
        let color = INKS[row];
        let (label, top) = if row == 0 { (NDCG_10.0, ndcg_top) } else { (name, top(curve)) };
        let mut builder = ChartBuilder::on(panel);
        builder.margin(12).x_label_area_size(40).y_label_area_size(56);
        let mut chart = builder.build_cartesian_2d(-0.05_f64..1.05, 0.0..top)?;
        let mut mesh = chart.configure_mesh();
        mesh.disable_x_mesh().max_light_lines(0).x_labels(3).y_labels(6).label_style(("sans-serif", 15));
        mesh.x_desc(dial).y_desc(label).draw()?;
        let points = || STRENGTHS.into_iter().zip(curve);
        chart.draw_series(LineSeries::new(points().map(|(x, y)| (x, y.mean)), color.stroke_width(2)).point_size(2))?;
        let bars = points().map(|(x, y)| PathElement::new([(x, y.mean - y.margin), (x, y.mean + y.margin)], color));
        chart.draw_series(bars)?;
    }
    Ok(area.present()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measures_follow_the_items_training_users() {
        let seen = ItemsByUser::from([(0, [1, 2].into()), (1, [1, 3].into()), (2, [2, 3].into()), (3, [4].into())]);
        let plain = RankingsByUser::from([(3, vec![1, 3]), (0, vec![4, 3])]);
        let audiences = ItemAudiences::new(&seen, plain);
        let lists = RankingsByUser::from([(3, vec![1, 2]), (0, vec![3, 4])]);
        assert_eq!(RERANK_OPTIONS.map(|(.., measure)| measure(&audiences, &lists).mean), [0.75, 0.25, 0.875]);
    }
}
