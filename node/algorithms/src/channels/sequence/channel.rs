//! The sequence model as an optional channel of a composite model.
//!
//! Unlike those of the other channels, its parts need not list the version's items. They are empty if the version has
//! no sequence model, and in a large catalog they have only the most liked items.

use crate::channels::vectors::tail::{TailIndex, TailInput};
use crate::channels::{
    AbsentChannel, CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch,
    ChannelTrainer, CompositeQuery,
};
use crate::items::IndexedItems;
use crate::part::{PartFormatError, VectorPart};
use docent_index::{Bitmap, IndexSettings, ItemIndex, SearchEngineKind, prefetch};
use docent_model::arithmetic::dot;
use docent_model::blend::top_n;
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::index_build_error;
use docent_train::VIRTUAL_WORKERS;
use docent_types::{Error, Result};

/// The score that is assumed for an item without a row, such as a rarely liked one in a large catalog. Another channel
/// has proposed it, so it is taken to be well above a random item, at 0, and below the best, at about 0.6.
const SCORE_WITHOUT_ROW: f32 = 0.3;
/// Under a selective filter, a shard tests this many items beyond the head, and scores this many of those that pass.
const MAX_TESTED_RUNNERS_UP: usize = 16_384;
const MAX_SCORED_RUNNERS_UP: usize = 256;

/// Proposes the items that the sequence model predicts next.
pub struct SequenceChannel;

impl Channel for SequenceChannel {
    fn name(&self) -> &'static str {
        "sequence"
    }

    fn trainer(&self) -> Option<&dyn ChannelTrainer> {
        Some(self)
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        let Some(model) = input.sequence else { return Ok(Box::new(AbsentChannel)) };
        Ok(Box::new(SequenceIndex::build(input, model.row_len(), model.temperature())?))
    }
}

/// The sequence model's rows on one shard.
#[derive(Debug)]
struct SequenceIndex {
    temperature: f32,
    /// The row of each trained item, by item number.
    rows: Vec<Option<Box<[f32]>>>,
    /// The rows that a search scans. In a large catalog these are the most liked items of each model part, which are
    /// the same for any sharding. Hidden items stay in it.
    head: ItemIndex,
    /// The item number of each row of the head.
    head_numbers: Vec<u32>,
    /// The numbers of the most liked items that are not in the head, most liked first.
    runners_up: Vec<u32>,
    tail: Option<TailIndex>,
}

impl SequenceIndex {
    fn build(input: &ChannelInput<'_>, row_len: usize, temperature: f32) -> Result<SequenceIndex> {
        let head_per_part = input.search_limits.vector_head_size().div_ceil(usize::from(VIRTUAL_WORKERS));
        let mut rows: Vec<Option<Box<[f32]>>> = vec![None; input.items.len()];
        let mut head_rows = Vec::new();
        for range in input.parts {
            let part = VectorPart::decode(range.bytes)?;
            if usize::from(part.dim) != row_len {
                return Err(PartFormatError::Corrupt("its sequence rows have the wrong length").into());
            }
            for (item, row) in part.items.iter().zip(part.vectors.chunks_exact(row_len)) {
                if let Some(number) = input.items.number(&item.id) {
                    rows[number as usize] = Some(row.into());
                }
            }
            let popularity = (0..).zip(part.items.iter().map(|item| item.positives as f32)).collect();
            for (index, _) in top_n(popularity, head_per_part.min(part.items.len())) {
                let id = &part.items[index as usize].id;
                if input.items.number(id).is_some() {
                    head_rows.push((id.to_string(), part.vectors[index as usize * row_len..][..row_len].to_vec()));
                }
            }
        }
        let head = ItemIndex::build(SearchEngineKind::Exact, &IndexSettings::default(), row_len, head_rows);
        let head = head.map_err(index_build_error)?.with_fingerprints(fingerprint);
        let head_numbers: Vec<u32> = head.iter().filter_map(|(id, _)| input.items.number(&id)).collect();

        let beyond_head = !Bitmap::from_positions(rows.len(), head_numbers.iter().copied());
        let with_rows = beyond_head.positions().filter(|number| rows[*number as usize].is_some());
        let popularity = with_rows.map(|number| (number, input.items.entry(number).positives as f32)).collect();
        let runners_up = top_n(popularity, MAX_TESTED_RUNNERS_UP).iter().map(|(number, _)| *number).collect();
        let tail = TailIndex::build_if_useful(TailInput {
            channel: SequenceChannel.name(),
            items: input.items,
            rows: (0..).zip(&rows).filter_map(|(number, row)| Some((number, row.as_deref()?))).collect(),
            head_numbers: &head_numbers,
            has_bias: input.sequence.is_some_and(|model| model.has_bias()),
        })?;
        Ok(SequenceIndex { temperature, rows, head, head_numbers, runners_up, tail })
    }
}

impl ChannelIndex for SequenceIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, _: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        if query.sequence_vector.is_empty() {
            return Box::new(AbsentChannel);
        }
        Box::new(SequenceSearch { index: self, vector: &query.sequence_vector })
    }

    fn sequence_row(&self, number: u32) -> Option<&[f32]> {
        self.rows.get(number as usize)?.as_deref()
    }
}

struct SequenceSearch<'a> {
    index: &'a SequenceIndex,
    vector: &'a [f32],
}

impl SequenceSearch<'_> {
    /// Makes up for the part of the head that a selective filter rejects.
    fn offer_runners_up(&self, request: &CandidateRequest<'_>, list: &mut CandidateList) {
        if !request.has_selective_filter() {
            return;
        }
        let passing = self.index.runners_up.iter().copied().filter(|number| request.passes_filter(*number));
        let numbers: Vec<u32> = passing.take(MAX_SCORED_RUNNERS_UP).collect();
        for number in &numbers {
            self.prefetch(*number);
        }
        for number in numbers {
            if let Some(row) = self.index.sequence_row(number) {
                request.offer(list, number, dot(self.vector, row));
            }
        }
    }
}

impl ChannelSearch for SequenceSearch<'_> {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        let capacity = 2 * request.depth;
        let mut count = capacity + capacity / 8 + 1;
        loop {
            let hits = self.index.head.search_segment(self.vector, count, request.exclusions);
            let hits = hits.map_err(|error| Error::invalid("vector", error.to_string()))?;
            let mut list = CandidateList::new(capacity);
            for hit in &hits {
                request.offer(&mut list, self.index.head_numbers[hit.row_index as usize], hit.score);
            }
            // Hidden items or ties may have taken the places of items that belong in the list.
            if hits.get(count - 1).is_none_or(|last| last.score < list.min_score()) {
                self.offer_runners_up(request, &mut list);
                let Some(tail) = &self.index.tail else { return Ok(vec![list]) };
                let exact_score = |number| Some(dot(self.vector, self.index.sequence_row(number)?));
                let from_tail = tail.propose(request, self.vector, &list, exact_score)?;
                return Ok(vec![list, from_tail]);
            }
            count *= 4;
        }
    }

    fn prefetch(&self, number: u32) {
        if let Some(row) = self.index.sequence_row(number) {
            prefetch(row);
        }
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        let score = self.index.sequence_row(number).map_or(SCORE_WITHOUT_ROW, |row| dot(self.vector, row));
        scores.sequence_logit = score / self.index.temperature;
    }
}
