//! An evaluation protocol, and its run on a cluster.

use crate::quality::scoring::{ItemsByUser, QualityReport, ScoresByUser};
use crate::quality::{QualityArgs, ablation};
use anyhow::{Context, Result};
use docent_chaos::corpus::{CorpusCluster, CorpusEvent, CorpusMetadata, seeded_random};
use docent_chaos::test_cluster::TestCluster;
use docent_model::metrics::RankingMetrics;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

pub(super) const DAY_MS: i64 = 86_400_000;

/// One request and the items that count as hits.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TestCase {
    /// The body of the request, without the length of the list.
    pub(super) request: Value,
    /// What a baseline knows about the request: the user's items or those of the basket. Protocols whose baselines
    /// depend on order or repeats keep both, oldest first.
    pub(super) known_items: Vec<u32>,
    pub(super) relevant_items: BTreeSet<u32>,
}

impl TestCase {
    /// Returns a request with default options for each user in `test` who has training items. Only items that are new
    /// to the user count as hits, and users without such an item are left out.
    pub(super) fn for_known_users(train: &ItemsByUser, test: &ItemsByUser) -> Vec<TestCase> {
        let mut cases = Vec::new();
        for (user, test_items) in test {
            let Some(train_items) = train.get(user) else { continue };
            let relevant_items = test_items - train_items;
            if !relevant_items.is_empty() {
                let request = json!({ "user_id": user.to_string() });
                cases.push(TestCase { request, known_items: train_items.iter().copied().collect(), relevant_items });
            }
        }
        cases
    }
}

/// The data to train on and the requests to score.
#[derive(Debug)]
pub(super) struct EvaluationProtocol {
    /// The training events. Their times are in milliseconds relative to the moment of the requests, so none is above 0.
    pub(super) events: Vec<CorpusEvent>,
    pub(super) metadata: CorpusMetadata,
    /// Items of `metadata` that are in the catalog during training even if they have no events.
    pub(super) listed_items: BTreeSet<u32>,
    pub(super) cases: Vec<TestCase>,
    /// The length of the lists.
    pub(super) k: usize,
}

impl EvaluationProtocol {
    /// Creates a protocol without metadata whose requests are made at `end_ms`, in the time of the events.
    pub(super) fn new(mut events: Vec<CorpusEvent>, end_ms: i64, cases: Vec<TestCase>, k: usize) -> EvaluationProtocol {
        for event in &mut events {
            event.time_ms -= end_ms;
        }
        EvaluationProtocol { events, metadata: CorpusMetadata::default(), listed_items: BTreeSet::new(), cases, k }
    }

    /// Creates a protocol like [`EvaluationProtocol::new`] whose requests are made at the time of the last event.
    pub(super) fn ending_with_last_event(
        events: Vec<CorpusEvent>,
        cases: Vec<TestCase>,
        k: usize,
    ) -> EvaluationProtocol {
        let end_ms = events.iter().map(|event| event.time_ms).max().unwrap_or(0);
        EvaluationProtocol::new(events, end_ms, cases, k)
    }

    /// Keeps a reproducible random sample of `count` cases, or of as many as `--users` says.
    pub(super) fn sample(&mut self, args: &QualityArgs, count: usize) {
        let mut numbered: Vec<(usize, TestCase)> = self.cases.drain(..).enumerate().collect();
        numbered.sort_by_cached_key(|(number, _)| seeded_random("sample", number));
        numbered.truncate(args.users.map_or(count, |users| users as usize));
        self.cases = numbered.into_iter().map(|(_, case)| case).collect();
    }

    /// Returns the request of each case, with `options` added.
    pub(super) fn requests(&self, options: &[(&str, Value)]) -> Vec<Value> {
        let mut requests = Vec::new();
        for case in &self.cases {
            let mut request = case.request.clone();
            request["n"] = json!(self.k);
            for (key, value) in options {
                request[key] = value.clone();
            }
            requests.push(request);
        }
        requests
    }

    /// Scores one list for each case. The result is keyed by the index of the case.
    pub(super) fn score(&self, lists: &[Vec<u32>]) -> ScoresByUser {
        let mut scores = ScoresByUser::new();
        for (index, (case, list)) in (0..).zip(self.cases.iter().zip(lists)) {
            let hits = list.iter().map(|item| case.relevant_items.contains(item));
            scores.insert(index, RankingMetrics::from_hits(hits, case.relevant_items.len(), self.k));
        }
        scores
    }

    /// Scores the lists that a baseline makes from each case's known items.
    pub(super) fn score_baseline(&self, recommend: impl Fn(&[u32]) -> Vec<u32>) -> ScoresByUser {
        let lists: Vec<Vec<u32>> = self.cases.iter().map(|case| recommend(&case.known_items)).collect();
        self.score(&lists)
    }

    /// Writes what a cluster would get, and the cases, for `bench/peer_splits.py`. `ignored_items` are never hits.
    pub(super) fn write_split(&self, path: &Path, ignored_items: &[u32]) -> Result<()> {
        let mut events = Vec::new();
        let mut catalog_items = self.listed_items.clone();
        for event in self.events_ending_at(0) {
            events.push(json!([event.user, event.item, event.time_ms, event.event_type, event.session]));
            catalog_items.insert(event.item);
        }
        let mut catalog = self.metadata.items.clone();
        catalog.retain(|item, _| catalog_items.contains(item));
        let cases: Vec<Value> = self.cases.iter().map(|case| json!([case.request, case.relevant_items])).collect();
        let split = json!({
            "events": events,
            "cases": cases,
            "list_length": self.k,
            "catalog": catalog,
            "ignored_items": ignored_items,
        });
        std::fs::write(path, split.to_string()).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Returns the events to import if the requests are made at `now_ms`. Events that differ only in their session are
    /// dropped, so that the number of stored events is known.
    fn events_ending_at(&self, now_ms: i64) -> Vec<CorpusEvent> {
        let mut seen = BTreeSet::new();
        let distinct = self.events.iter().filter(|event| seen.insert((event.user, event.item, event.time_ms)));
        distinct.map(|event| CorpusEvent { time_ms: now_ms + event.time_ms, ..event.clone() }).collect()
    }
}

/// A cluster that holds a protocol's training data.
pub(super) struct ProtocolCluster<'a> {
    args: &'a QualityArgs,
    protocol: &'a EvaluationProtocol,
    /// The time at which the training data ends, in milliseconds since 1970.
    end_ms: i64,
    pub(super) cluster: CorpusCluster,
}

impl<'a> ProtocolCluster<'a> {
    /// Starts a single node and imports the training data, shifted so that it ends now.
    pub(super) fn start(args: &'a QualityArgs, protocol: &'a EvaluationProtocol) -> Result<ProtocolCluster<'a>> {
        ProtocolCluster::start_cluster(args, protocol, 1, jiff::Timestamp::now().as_millisecond())
    }

    /// Replaces the cluster with one of `nodes` nodes that holds the same events with the same times.
    pub(super) fn restart_with_nodes(self, nodes: usize) -> Result<ProtocolCluster<'a>> {
        drop(self.cluster);
        ProtocolCluster::start_cluster(self.args, self.protocol, nodes, self.end_ms)
    }

    fn start_cluster(
        args: &'a QualityArgs,
        protocol: &'a EvaluationProtocol,
        nodes: usize,
        end_ms: i64,
    ) -> Result<ProtocolCluster<'a>> {
        let options = args.unreplicated_cluster_options(nodes);
        let events = protocol.events_ending_at(end_ms);
        let cluster = CorpusCluster::load(TestCluster::start(&options)?, &events, &protocol.metadata)?;
        cluster.put_entities("item", &protocol.metadata.items, &protocol.listed_items)?;
        Ok(ProtocolCluster { args, protocol, end_ms, cluster })
    }

    /// Trains with no flags but those of `--train-args`, and scores the lists of the new version.
    pub(super) fn train_and_score(&mut self, report: &mut QualityReport) -> Result<ScoresByUser> {
        self.train(report, &self.args.train_args)?;
        self.score_live_version()
    }

    /// Trains a version and makes it live. Returns once the live counts include all events.
    pub(super) fn train(&mut self, report: &mut QualityReport, flags: &str) -> Result<()> {
        let cpu_seconds_before = self.cluster.cluster.cpu_seconds()?;
        let trained = self.cluster.train(flags)?;
        let cpu_seconds = self.cluster.cluster.cpu_seconds()? - cpu_seconds_before;
        report.print_line(&format!(
            "  {} on {} events in {:.0} s, {cpu_seconds:.0} CPU-s: docent train --wait --force {}",
            trained.algorithm,
            self.protocol.events.len(),
            trained.seconds,
            flags.trim()
        ));
        if self.args.verbose {
            for line in trained.output.lines() {
                report.print_line(&format!("    | {line}"));
            }
        }
        Ok(())
    }

    pub(super) fn score_live_version(&self) -> Result<ScoresByUser> {
        Ok(self.protocol.score(&self.recommend(&[])?))
    }

    /// Returns the list of each case. `options` are added to every request.
    pub(super) fn recommend(&self, options: &[(&str, Value)]) -> Result<Vec<Vec<u32>>> {
        self.cluster.send_queries(&self.protocol.requests(options))
    }

    /// Fills a column of the ablation, if one is running. `options` are added to every request.
    pub(super) fn ablate(&mut self, column: &str, options: &[(&str, Value)]) -> Result<()> {
        ablation::measure(self.args, column, &mut self.cluster, |cluster, sample_size| {
            // Sampling has shuffled the cases.
            let mut requests = self.protocol.requests(options);
            requests.truncate(sample_size);
            // Without a fixed time, a stored user's visit could end between two restarts.
            for request in requests.iter_mut().filter(|request| request.get("user_id").is_some()) {
                request["at"] = json!(self.end_ms);
            }
            Ok(self.protocol.score(&cluster.send_queries(&requests)?))
        })
    }
}

/// Converts item numbers to the ids that requests carry.
pub(super) fn item_ids(items: &[u32]) -> Vec<String> {
    items.iter().map(u32::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_items_of_users_with_a_history_are_tested() {
        let train = ItemsByUser::from([(1, [10].into()), (2, [10].into())]);
        let test = ItemsByUser::from([(1, [10, 11].into()), (2, [10].into()), (3, [12].into())]);
        let expected =
            TestCase { request: json!({ "user_id": "1" }), known_items: vec![10], relevant_items: [11].into() };
        assert_eq!(TestCase::for_known_users(&train, &test), [expected]);
    }

    #[test]
    fn the_imported_events_end_now_and_keep_their_distances() {
        let events = vec![CorpusEvent::like(1, 1, 100), CorpusEvent::like(1, 1, 100), CorpusEvent::like(1, 1, 130)];
        let protocol = EvaluationProtocol::ending_with_last_event(events, Vec::new(), 10);
        let times: Vec<i64> = protocol.events_ending_at(5_000).iter().map(|event| event.time_ms).collect();
        assert_eq!(times, [4_970, 5_000]);
    }

    #[test]
    fn a_written_split_has_the_cases_and_only_what_a_cluster_would_get() {
        let case = TestCase { request: json!({ "user_id": "1" }), known_items: vec![7], relevant_items: [8].into() };
        let mut protocol = EvaluationProtocol::new(vec![CorpusEvent::like(1, 7, 100); 2], 130, vec![case], 10);
        protocol.metadata.items = (7..10).map(|item| (item, json!({}))).collect();
        protocol.listed_items.insert(8);
        let file = tempfile::NamedTempFile::new().unwrap();
        protocol.write_split(file.path(), &[5]).unwrap();
        let written: Value = serde_json::from_slice(&std::fs::read(file.path()).unwrap()).unwrap();
        let expected = json!({
            "events": [[1, 7, -30, "like", null]],
            "cases": [[{ "user_id": "1" }, [8]]],
            "list_length": 10,
            "catalog": { "7": {}, "8": {} },
            "ignored_items": [5],
        });
        assert_eq!(written, expected);
    }

    #[test]
    fn hits_count_by_their_rank_and_only_within_the_first_k() {
        let case = TestCase { request: json!({}), known_items: Vec::new(), relevant_items: [7, 8, 9].into() };
        let protocol = EvaluationProtocol::new(Vec::new(), 0, vec![case], 2);
        let metrics = protocol.score(&[vec![1, 7, 8]])[&0];
        let second_rank_gain = 1.0 / 3_f64.log2();
        assert_eq!([metrics.hit_rate, metrics.mrr, metrics.recall], [1.0, 0.5, 1.0 / 3.0]);
        assert!((metrics.ndcg - second_rank_gain / (1.0 + second_rank_gain)).abs() < 1e-12);
    }
}
