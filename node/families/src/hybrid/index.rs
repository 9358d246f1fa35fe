//! A shard's items under a hybrid: each channel proposes candidates, and every candidate gets all features.

use super::catalogue::{Catalogue, Entry, squared_km_from};
use super::features::{self, BUILT_IN, FACTORS_UNIT, Feature, GRAPH_UNIT, NAMES, NEXT_UNITS, nats};
use super::query::{Asked, Content, LAST, LATELY};
use super::version::Version;
use crate::graph::serve::{History, joined};
use crate::part::{Activity, Description, Pieces};
use crate::vectors::rows::Rows;
use docent_index::{EngineChoice, Exclude, Excluded, NeighbourIndex, Scored, ScoredItem, Settings};
use docent_model::arithmetic::{dot, inverse_norm, ln};
use docent_model::priors::Prior;
use docent_model::ranker::Features;
use docent_proto::internal::query::Query;
use docent_serving::family::{Kept, Retriever, Said, Search, ShardItems, excluded, ids_of};
use docent_shard::Opinion;
use docent_train::{SLOTS, wire};
use docent_types::context::Cue;
use docent_types::item::{Item, ItemState};
use docent_types::{ItemId, Result, SlotRange, query};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// Candidates of a channel over all shards; graph and factors give twice as many. A shard gives its share, so that the
/// ranker meets the same kind of candidates as in training, where all items are in one index.
const DEPTH: usize = 32;
/// Popular items that are looked at; a narrow filter leaves the rest to other channels and to back-fill.
const POPULAR_MAX: usize = 1_024;

#[derive(Debug)]
pub(super) struct HybridIndex {
    pub(super) version: Arc<Version>,
    graph: NeighbourIndex,
    transitions: NeighbourIndex,
    rows: Rows,
    catalogue: RwLock<Catalogue>,
    /// The place of each trained item in the order of the parts, by number.
    pub(super) trained: Vec<u32>,
    /// Numbers of the most liked items, best first: under each cue, and under `None` of all.
    popular: BTreeMap<Option<Cue>, Vec<u32>>,
    depth: usize,
}

/// The candidates of a query, ascending by number.
pub(super) struct Candidates {
    pub(super) numbers: Vec<u32>,
    pub(super) features: Vec<Features>,
}

impl HybridIndex {
    /// An index whose items have no content yet.
    pub(super) fn build(version: Arc<Version>, mut parts: Vec<Pieces>, items: &ShardItems<'_>) -> Result<HybridIndex> {
        let activity: Vec<Activity> = parts.iter_mut().flat_map(|part| std::mem::take(&mut part.activity)).collect();
        let (graph, transitions, rows): (Vec<_>, Vec<_>, Vec<_>) =
            parts.into_iter().map(|part| (part.graph, part.transitions, part.rows)).collect();
        let (slots, mut catalogue) = (items.slots.first..items.slots.end, Catalogue::default());
        let own = rows.iter().flat_map(|part| &part.items).zip(activity).filter(|(row, _)| slots.contains(&row.slot));
        let mut trained: Vec<_> = own.zip(0..).collect();
        // By id, so that numbers are also positions in the two indexes of neighbours.
        trained.sort_unstable_by_key(|((row, _), _)| &row.id);
        for ((row, activity), _) in &mut trained {
            catalogue.push(row.id.clone(), row.positives, std::mem::take(activity));
        }
        // A standard deviation more, because the best are not spread evenly.
        let share = (DEPTH * slots.len()).div_ceil(usize::from(SLOTS));
        Ok(HybridIndex {
            graph: joined::<History>(&graph, items.slots)?.index,
            transitions: joined::<History>(&transitions, items.slots)?.index,
            rows: Rows::with_first(&version.vectors, version.clone(), &rows, items)?,
            trained: trained.iter().map(|(_, place)| *place).collect(),
            popular: popular(&version.lexicon.priors, &catalogue.entries),
            catalogue: RwLock::new(catalogue),
            depth: (share + share.isqrt()).min(DEPTH),
            version,
        })
    }

    /// One index of all trained items as they were at the cut.
    pub(super) fn at_cut(version: Arc<Version>, mut parts: Vec<Pieces>) -> Result<HybridIndex> {
        let descriptions: Vec<Description> =
            parts.iter_mut().flat_map(|part| std::mem::take(&mut part.descriptions)).collect();
        let ids = parts.iter().flat_map(|part| &part.rows.items).map(|row| ItemId::new(&row.id));
        let ids: Vec<ItemId> = ids.collect::<Result<_>>()?;
        let items = &|visit: &mut dyn FnMut(&ItemState)| {
            ids.iter()
                .for_each(|id| visit(&ItemState { item: Item::stub(id.clone()), is_taken_down: false, events: 0 }));
            Ok(())
        };
        let (slots, settings) = (SlotRange { first: 0, end: SLOTS }, &Settings::default());
        let index =
            HybridIndex::build(version, parts, &ShardItems { slots, engine: EngineChoice::Exact, settings, items })?;
        for (id, description) in ids.iter().zip(descriptions) {
            index.set(id.as_str(), description, 0);
        }
        Ok(index)
    }

    fn set(&self, id: &str, description: Description, digest: u64) {
        let terms = self.version.lexicon.vector(&description);
        self.catalogue.write().set(id, terms, description, digest);
    }

    pub(super) fn number(&self, id: &str) -> Option<u32> {
        self.catalogue.read().number(id)
    }

    /// The query for a history whose items are all here.
    pub(super) fn ask(&self, said: &Said) -> Result<Asked> {
        let rows = said.liked.iter().filter_map(|one| Some((one.item_id.clone(), self.content(one.item_id.as_str())?)));
        Asked::new(&self.version, said, &rows.collect())
    }

    fn content(&self, id: &str) -> Option<Vec<f32>> {
        let catalogue = self.catalogue.read();
        let at = catalogue.number(id)? as usize;
        Some(Content::pack(self.rows.row(id)?, catalogue.places[at], &catalogue.entries[at]))
    }

    /// Candidates of a channel in this shard; the same for all lists of up to 64 items.
    fn depth_for(&self, n: usize) -> usize {
        self.depth.max(n * self.depth / (2 * DEPTH))
    }

    /// Candidates for a list of `n`.
    pub(super) fn candidates(&self, asked: &Asked, exclude: Exclude<'_>, n: usize) -> Result<Candidates> {
        let catalogue = self.catalogue.read();
        let channels = Channels::new(self, &catalogue, asked);
        let mut numbers = channels.propose(exclude, n);
        // Only the factors reach every item, so they make up for what the other channels lack.
        for k in [2 * self.depth_for(n), n] {
            let near = self.rows.nearest(&[&asked.vector], &[exclude], k).swap_remove(0)?;
            numbers.extend(near.iter().filter_map(|hit| catalogue.number(&hit.id)));
            numbers.sort_unstable();
            numbers.dedup();
            if numbers.len() >= n || near.len() < k {
                break;
            }
        }
        Ok(Candidates { features: channels.features(&numbers), numbers })
    }

    /// The features of the items with these numbers.
    pub(super) fn features_of(&self, asked: &Asked, numbers: &[u32]) -> Vec<Features> {
        Channels::new(self, &self.catalogue.read(), asked).features(numbers)
    }

    fn best(&self, query: &Query, exclude: Exclude<'_>, n: usize) -> Result<Vec<ScoredItem>> {
        let asked: Asked = query.read()?;
        let Candidates { numbers, features } = self.candidates(&asked, exclude, n)?;
        let (scores, catalogue) = (self.version.scoring(&asked).scores(asked.len, &features), self.catalogue.read());
        let mut scored: Vec<_> = numbers.iter().map(|at| &catalogue.entries[*at as usize].id).zip(scores).collect();
        scored.sort_unstable_by(|a, b| b.1.total_cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        Ok(scored.into_iter().take(n).map(|(id, score)| ScoredItem { id: id.clone(), score }).collect())
    }
}

fn popular(priors: &BTreeMap<Cue, Prior>, entries: &[Entry]) -> BTreeMap<Option<Cue>, Vec<u32>> {
    let best = |scored| docent_model::blend::merge(scored, POPULAR_MAX).into_iter().map(|(at, _)| at).collect();
    let by_print: BTreeMap<u64, (u32, u32)> =
        (0..).zip(entries).map(|(at, one)| (one.print, (at, one.positives))).collect();
    let under = |prior: &Prior| {
        let here = prior.likes.iter().filter_map(|(print, _)| by_print.get_key_value(print));
        best(here.map(|(print, (at, positives))| (*at, *positives as f32 * prior.lift(*print, *positives))).collect())
    };
    let all = best(by_print.values().map(|(at, positives)| (*at, *positives as f32)).collect());
    priors.iter().map(|(cue, prior)| (Some(*cue), under(prior))).chain([(None, all)]).collect()
}

/// One query's scores of all items, channel by channel.
struct Channels<'a> {
    index: &'a HybridIndex,
    catalogue: &'a Catalogue,
    asked: &'a Asked,
    graph: Scored<'a>,
    next: [Scored<'a>; 2],
    content: [Vec<f32>; 2],
}

impl<'a> Channels<'a> {
    fn new(index: &'a HybridIndex, catalogue: &'a Catalogue, asked: &'a Asked) -> Channels<'a> {
        Channels {
            index,
            catalogue,
            asked,
            graph: index.graph.scored(asked.history.sources()),
            next: asked.recent.each_ref().map(|recent| index.transitions.weighted(recent)),
            content: asked.profiles.each_ref().map(|profile| catalogue.similarities(profile)),
        }
    }

    /// The best of each channel but the factors, with repeats.
    fn propose(&self, exclude: Exclude<'_>, n: usize) -> Vec<u32> {
        let (Channels { index, catalogue, asked, .. }, excluded) = (self, Excluded::new(exclude));
        let (allowed, trained) = (index.graph.allowed(&excluded), index.trained.len());
        let is_allowed = &|at: u32| {
            let is_open = |new: &Entry| new.is_shown && !excluded.has(&new.id, new.print);
            allowed.contains(at) || at as usize >= trained && is_open(&catalogue.entries[at as usize])
        };
        let depth = index.depth_for(n);
        let next = self.next.iter().flat_map(|next| next.best(depth, &allowed));
        let mut numbers: Vec<u32> = next.chain(self.graph.best(2 * depth, &allowed)).map(|hit| hit.position).collect();
        let [all, last] = &self.content;
        let both = (0..).zip(all.iter().zip(last).map(|(all, last)| all + last));
        numbers.extend(catalogue.best(depth, both.take(trained), is_allowed));
        let new = (trained as u32..).zip(all.iter().skip(trained).copied());
        numbers.extend(catalogue.best(n.max(depth), new, is_allowed));
        if let Some(squared_km) = asked.place.map(squared_km_from) {
            let near =
                (0..).zip(&catalogue.places).filter_map(|(at, to)| Some((at, 1.0 / (0.01 + squared_km((*to)?)))));
            numbers.extend(catalogue.best(depth, near, is_allowed));
        }
        let cues = asked.attributes.iter().chain(&asked.context).chain(&asked.trend);
        let (each, of_all) =
            (depth.div_ceil(cues.clone().count().isqrt().max(1)), if asked.len == 0 { n.max(depth) } else { depth });
        for (cue, k) in cues.map(|cue| (Some(*cue), each)).chain((!asked.is_similar).then_some((None, of_all))) {
            let liked = index.popular.get(&cue).into_iter().flatten();
            numbers.extend(liked.filter(|at| is_allowed(**at)).take(k));
        }
        numbers
    }

    fn features(&self, numbers: &[u32]) -> Vec<Features> {
        let Channels { index, catalogue, asked, .. } = self;
        let priors = |cues: &[Cue]| -> Vec<&Prior> {
            cues.iter().filter_map(|cue| index.version.lexicon.priors.get(cue)).collect()
        };
        let [attributes, context, trend] = [&asked.attributes, &asked.context, asked.trend.as_slice()].map(priors);
        let places = [asked.place.as_slice(), &asked.places]
            .map(|of| of.iter().copied().map(squared_km_from).collect::<Vec<_>>());
        let per_user = inverse_norm(&asked.vector);
        let [history, session, gap] = [asked.len as f32, asked.session as f32, asked.gap].map(|count| nats(count, 1.0));
        let of = |&at: &u32| {
            let (number, entry) = (at as usize, &catalogue.entries[at as usize]);
            let row = index.rows.row(&entry.id).unwrap_or_default();
            let (factors, per_row) = (dot(&asked.vector, &row), inverse_norm(&row));
            let content = self.content.each_ref().map(|all| all.get(number).copied().unwrap_or(0.0));
            let lift = |priors: &[&Prior]| {
                priors.iter().fold(0.0, |sum, prior| sum + ln(prior.lift(entry.print, entry.positives).into()) as f32)
            };
            let near = places.each_ref().map(|from| {
                let nearest = catalogue.places[number].and_then(|to| from.iter().map(|from| from(to)).reduce(f32::min));
                // Falls with the logarithm of the distance between 100 metres and 100 kilometres.
                nearest.map_or(0.0, |squared_km| nats(100.0, 0.1 + squared_km.sqrt()))
            });
            let mut all = features::of([
                (Feature::Graph, nats(self.graph.at(at) / asked.len.max(1) as f32, GRAPH_UNIT)),
                (Feature::NextLast, nats(self.next[LAST].at(at), NEXT_UNITS[LAST])),
                (Feature::NextLately, nats(self.next[LATELY].at(at), NEXT_UNITS[LATELY])),
                (Feature::Factors, factors),
                (Feature::FactorsLog, nats(factors, FACTORS_UNIT)),
                (Feature::FactorsCosine, factors * per_user * per_row),
                (Feature::TasteLast, dot(&asked.tastes[LAST], &row) * per_row),
                (Feature::TasteLately, dot(&asked.tastes[LATELY], &row) * per_row),
                (Feature::Content, content[0]),
                (Feature::ContentLast, content[1]),
                (Feature::Popularity, nats(asked.moment.positives(entry.positives, &entry.activity) as f32, 1.0)),
                (Feature::Attributes, lift(&attributes)),
                (Feature::Context, lift(&context)),
                (Feature::NearPlace, near[0]),
                (Feature::NearHistory, near[1]),
                (Feature::History, history),
                (Feature::Session, session),
                (Feature::Gap, gap),
                (Feature::Trend, lift(&trend)),
            ]);
            let declared = index.version.lexicon.windows.values(&asked.moment, &entry.groups, &entry.activity);
            all[BUILT_IN..].iter_mut().zip(declared).for_each(|(place, value)| *place = value);
            all
        };
        numbers.iter().map(of).collect()
    }
}

impl Retriever for HybridIndex {
    fn search(&self, searches: &[Search<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = ids_of(searches);
        searches
            .iter()
            .zip(excluded(searches, &ids))
            .map(|(search, exclude)| self.best(search.query, exclude, n))
            .collect()
    }

    /// As for somebody who has this item alone.
    fn alike(&self, id: &str) -> Option<Query> {
        let liked = vec![Opinion { item_id: ItemId::new(id).ok()?, confidence: 1.0, last_ms: 0 }];
        Asked { is_similar: true, ..self.ask(&Said { liked, ..Said::default() }).ok()? }.encode()
    }

    /// Weights are the graph's, followed by those of transitions.
    fn kept(&self, ids: &[&str], kept: &Kept) -> Result<Vec<Option<Vec<f32>>>> {
        match kept {
            Kept::Row => self.rows.kept(ids, kept),
            Kept::Content => Ok(ids.iter().map(|id| self.content(id)).collect()),
            Kept::Weights(sources) => {
                let both = self.graph.weights(ids, sources).into_iter().zip(self.transitions.weights(ids, sources));
                Ok(both.map(|(graph, next)| Some([graph?, next?].concat())).collect())
            }
        }
    }

    fn features(&self, query: &Query, id: &str) -> Result<Vec<query::Feature>> {
        let asked: Asked = query.read()?;
        let Some(number) = self.rows.row(id).and(self.number(id)) else { return Ok(Vec::new()) };
        let values = self.features_of(&asked, &[number])[0];
        let declared = self.version.lexicon.windows.features.keys().map(|name| format!("window.{name}"));
        let named = NAMES
            .map(str::to_owned)
            .into_iter()
            .chain(declared)
            .zip(values)
            .zip(self.version.scoring(&asked).contributions(asked.len, &values));
        Ok(named.map(|((name, value), contribution)| query::Feature { name, value, contribution }).collect())
    }

    fn len(&self) -> usize {
        self.rows.len()
    }

    fn is_worn(&self) -> bool {
        self.rows.is_worn() || self.catalogue.read().is_worn()
    }

    fn probe(&self) -> Query {
        Query::new(&Asked { len: 1, vector: self.version.vectors.means.all.clone(), ..Asked::default() })
    }

    fn ids(&self) -> Vec<String> {
        self.catalogue.read().entries.iter().map(|entry| entry.id.to_string()).collect()
    }

    fn enter(&self, item: &Item) {
        // Staging enters every item again while the log is held back, and reading its text takes much longer than this.
        let (id, digest) =
            (item.item_id.as_str(), BuildHasherDefault::<DefaultHasher>::new().hash_one(wire::encode(item)));
        if self.catalogue.read().get(id).is_none_or(|entry| entry.digest != digest) {
            self.set(id, self.version.lexicon.describe(item), digest);
            self.rows.enter(item);
        }
    }

    fn show(&self, id: &str) {
        self.rows.show(id);
        self.graph.restore(id);
        self.transitions.restore(id);
        if self.catalogue.read().get(id).is_some_and(|entry| !entry.is_shown) {
            self.catalogue.write().set_shown(id, true);
        }
    }

    fn hide(&self, id: &str) {
        self.rows.hide(id);
        self.graph.remove(id);
        self.transitions.remove(id);
        self.catalogue.write().set_shown(id, false);
    }

    fn delete(&self, id: &str) {
        self.hide(id);
        self.rows.delete(id);
        self.catalogue.write().delete(id);
    }
}
