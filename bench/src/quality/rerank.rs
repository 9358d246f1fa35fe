//! Section `rerank`: measures how much accuracy each re-ranking option costs and how much it improves its target
//! metric. None of the metrics uses the model's vectors.

use crate::quality::experiment::{QualityExperiment, recommend_for_users};
use crate::quality::scoring::{ItemsByUser, MeanEstimate, NDCG_10, QualityReport, RankingsByUser};
use crate::quality::{QualityArgs, datasets};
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

/// The measurements of one re-ranking option, with one point for each of [`STRENGTHS`].
#[derive(Default)]
struct TradeoffCurves {
    ndcg: Vec<MeanEstimate>,
    /// The metric that the option is meant to raise.
    target: Vec<MeanEstimate>,
}

/// Measures on MovieLens with titles and genres, training on each user's oldest 80 % of ratings.
pub(crate) fn movielens(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let movies = datasets::movies()?;
    let experiment = QualityExperiment::start(args, datasets::movielens(args.validation)?, &movies, "", 10)?;
    measure(args, report, &experiment, &movies)
}

fn measure(
    args: &QualityArgs,
    report: &mut QualityReport,
    experiment: &QualityExperiment<'_>,
    movies: &CorpusMetadata,
) -> Result<()> {
    let default_lists = recommend_with_option(experiment, "diversity", 0.0)?;
    let audiences = ItemAudiences::new(&experiment.seen, default_lists.clone());
    let baseline = experiment.score(&default_lists)?;

    let mut curves_by_option = <[TradeoffCurves; 3]>::default();
    let mut rows = Vec::new();
    for ((option, metric_name, metric), curves) in RERANK_OPTIONS.into_iter().zip(&mut curves_by_option) {
        for strength in STRENGTHS {
            let lists = if strength == 0.0 {
                default_lists.clone()
            } else {
                recommend_with_option(experiment, option, strength)?
            };
            let scores = experiment.score(&lists)?;
            let target = metric(&audiences, &lists);
            let ndcg = MeanEstimate::for_metric(NDCG_10, &scores);
            let change = MeanEstimate::paired_difference(NDCG_10, &scores, &baseline);
            let genre_counts = lists.values().map(|list| count_genres(movies, list) as f64);
            let MeanEstimate { mean, margin } = MeanEstimate::from_values(genre_counts);
            rows.push(format!(
                "| `{option}` | {strength} | {ndcg} | {change:+} | {metric_name} {target} | {mean:.1} ±{margin:.1} |"
            ));
            curves.ndcg.push(ndcg);
            curves.target.push(target);
        }
    }

    report.print_title("Re-ranking", baseline.len());
    println!("\n| option | value | NDCG@10 | change | target metric | genres per list |\n|---|---|---|---|---|---|");
    println!("{}\n", rows.join("\n"));
    for ((option, metric_name, _), curves) in RERANK_OPTIONS.iter().zip(&curves_by_option) {
        let is_rising = curves.target.is_sorted_by(|a, b| a.mean < b.mean);
        report.record_verdict(&format!("{metric_name} must rise at each step of {option}"), is_rising);
    }
    if let Some(file) = &args.chart {
        draw_chart(file, &curves_by_option).with_context(|| format!("--chart {}", file.display()))?;
    }
    Ok(())
}

/// Returns each test user's top 10 items with one re-ranking option set.
fn recommend_with_option(experiment: &QualityExperiment<'_>, option: &str, strength: f64) -> Result<RankingsByUser> {
    recommend_for_users(&experiment.cluster, &experiment.ground_truth, |_| json!({ "n": 10, option: strength }))
}

/// Counts the distinct genres of the movies in a list.
fn count_genres(movies: &CorpusMetadata, list: &[u32]) -> usize {
    let genres = list.iter().filter_map(|item| movies.items.get(item)?["categories"].as_array()).flatten();
    genres.map(|genre| genre.as_str()).collect::<BTreeSet<_>>().len()
}

/// The users who interacted with each item in the training set. Items count as similar if they share users.
struct ItemAudiences {
    seen: ItemsByUser,
    /// The lists with all re-ranking options at 0.
    default_lists: RankingsByUser,
    /// For each item, a bitset of its users and the number of those users.
    by_item: BTreeMap<u32, (Vec<u64>, f64)>,
}

impl ItemAudiences {
    fn new(seen: &ItemsByUser, default_lists: RankingsByUser) -> ItemAudiences {
        let mut by_item = BTreeMap::new();
        for (user, items) in seen.values().enumerate() {
            for item in items {
                let (bits, count) = by_item.entry(*item).or_insert_with(|| (vec![0; seen.len().div_ceil(64)], 0.0));
                bits[user / 64] |= 1 << (user % 64);
                *count += 1.0;
            }
        }
        ItemAudiences { seen: seen.clone(), default_lists, by_item }
    }

    /// Returns the mean cosine distance over all pairs of distinct items, one from `list` and one from `others`.
    fn distance<'a>(&self, list: &[u32], others: impl IntoIterator<Item = &'a u32>) -> f64 {
        let list: Vec<_> = list.iter().filter_map(|item| self.by_item.get_key_value(item)).collect();
        let mut distances = Vec::new();
        for other in others {
            let Some((other_users, other_count)) = self.by_item.get(other) else { continue };
            for &(item, (users, count)) in &list {
                if item != other {
                    let shared_count: u32 = users.iter().zip(other_users).map(|(a, b)| (a & b).count_ones()).sum();
                    distances.push(1.0 - f64::from(shared_count) / (count * other_count).sqrt());
                }
            }
        }
        MeanEstimate::from_values(distances.into_iter()).mean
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
fn draw_chart(file: &Path, curves_by_option: &[TradeoffCurves; 3]) -> Result<()> {
    const ROW_COLORS: [RGBColor; 2] = [RGBColor(0, 114, 178), RGBColor(213, 94, 0)];
    let ndcg_top = curves_by_option.iter().map(|curves| axis_top(&curves.ndcg)).fold(0.0, f64::max);
    let area = SVGBackend::new(file, (960, 520)).into_drawing_area();
    area.fill(&WHITE)?;
    for (panel_index, panel) in area.split_evenly((2, 3)).iter().enumerate() {
        let row = panel_index / 3;
        let column = panel_index % 3;
        let (option, metric_name, _) = RERANK_OPTIONS[column];
        let curves = &curves_by_option[column];
        let curve = if row == 0 { &curves.ndcg } else { &curves.target };
        let color = ROW_COLORS[row];
        let (label, top) = if row == 0 { (NDCG_10.0, ndcg_top) } else { (metric_name, axis_top(curve)) };
        let mut builder = ChartBuilder::on(panel);
        builder.margin(12).x_label_area_size(40).y_label_area_size(56);
        let mut chart = builder.build_cartesian_2d(-0.05_f64..1.05, 0.0..top)?;
        let mut mesh = chart.configure_mesh();
        mesh.disable_x_mesh().max_light_lines(0).x_labels(3).y_labels(6).label_style(("sans-serif", 15));
        mesh.x_desc(option).y_desc(label).draw()?;
        let points = || STRENGTHS.into_iter().zip(curve);
        chart.draw_series(LineSeries::new(points().map(|(x, y)| (x, y.mean)), color.stroke_width(2)).point_size(2))?;
        let bars = points().map(|(x, y)| PathElement::new([(x, y.mean - y.margin), (x, y.mean + y.margin)], color));
        chart.draw_series(bars)?;
    }
    Ok(area.present()?)
}

/// Returns an upper end for the y axis that leaves a margin above the highest error bar.
fn axis_top(curve: &[MeanEstimate]) -> f64 {
    curve.iter().map(|point| point.mean + point.margin).fold(0.01, f64::max) * 1.1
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
