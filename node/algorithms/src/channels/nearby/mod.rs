//! The nearby channel, which proposes the items that are closest to the request's location. Where users stay
//! within a range, it also proposes suitable items around their last like, or around the viewed item.
//!
//! Items are sorted by latitude. A search goes north and south from the request until the difference in latitude alone
//! exceeds the distance of the worst candidate, so it is exact and reads only a band of the map.
//!
//! Its section of the global part holds that range, and is empty if users have none.

use super::{
    CandidateList, CandidateRequest, Channel, ChannelIndex, ChannelInput, ChannelScores, ChannelSearch, CompositeQuery,
};
use crate::items::{IndexedItems, ItemEntry};
use docent_model::content::similarity;
use docent_types::Result;
use std::collections::BTreeMap;

const KM_PER_DEGREE: f32 = 111.2;
/// The number of items around a user whose content is compared with the history, for each one that is proposed.
const LOCAL_ITEMS_PER_CANDIDATE: usize = 16;
const MAX_LOCAL_ITEMS: usize = 512;
/// The number of locations to the north and to the south that a shard reads to find those items.
const MAX_LOCAL_STEPS: usize = 2_048;

/// Proposes the items near the request, and measures distances to the request and to the history.
pub struct NearbyChannel;

impl Channel for NearbyChannel {
    fn name(&self) -> &'static str {
        "nearby"
    }

    fn build_index(&self, input: &ChannelInput<'_>) -> Result<Box<dyn ChannelIndex>> {
        // Which items are around a place depends on how they are divided, and a job's results must not.
        let has_travel_range = !input.global_section.is_empty() && !input.items.is_in_training;
        Ok(Box::new(NearbyIndex { locations: BTreeMap::new(), has_travel_range }))
    }
}

/// Returns an integer that increases with the latitude. Non-negative floats have the order of their bits.
fn latitude_key([latitude, _]: [f32; 2]) -> u32 {
    (latitude + 90.0).max(0.0).to_bits()
}

/// Returns the squared distance between two locations in square kilometers.
///
/// It uses an equirectangular projection around `from` with Bhaskara's approximation of the cosine, because the C
/// library's trigonometry differs between machines.
fn squared_km(from: [f32; 2], to: [f32; 2]) -> f32 {
    let [latitude, longitude] = from;
    let cosine = (32_400.0 - 4.0 * latitude * latitude) / (32_400.0 + latitude * latitude);
    let north = to[0] - latitude;
    // The difference in longitude wraps around at 180 degrees.
    let east = (180.0 - (180.0 - (to[1] - longitude).abs()).abs()) * cosine;
    (north * north + east * east) * (KM_PER_DEGREE * KM_PER_DEGREE)
}

/// Returns the distance in kilometers from the nearest of `places` to a location, or `None` if there are none.
pub(crate) fn km_to_nearest(places: &[[f32; 2]], location: [f32; 2]) -> Option<f32> {
    places.iter().map(|place| squared_km(*place, location)).reduce(f32::min).map(f32::sqrt)
}

#[derive(Debug, Default)]
struct NearbyIndex {
    /// The latitude and longitude of each item, keyed by its [`latitude_key`] and its number.
    locations: BTreeMap<(u32, u32), [f32; 2]>,
    has_travel_range: bool,
}

impl ChannelIndex for NearbyIndex {
    fn search<'a>(&'a self, query: &'a CompositeQuery, items: &'a IndexedItems) -> Box<dyn ChannelSearch + 'a> {
        Box::new(NearbySearch { index: self, query, items })
    }

    fn insert(&mut self, number: u32, entry: &ItemEntry) {
        if let Some(location) = entry.location {
            self.locations.insert((latitude_key(location), number), location);
        }
    }

    fn remove(&mut self, number: u32, entry: &ItemEntry) {
        if let Some(location) = entry.location {
            self.locations.remove(&(latitude_key(location), number));
        }
    }
}

struct NearbySearch<'a> {
    index: &'a NearbyIndex,
    query: &'a CompositeQuery,
    items: &'a IndexedItems,
}

/// Offers an item to `list`. Returns false if neither it nor any item beyond its latitude can enter the list.
fn offer_location(
    request: &CandidateRequest<'_>,
    list: &mut CandidateList,
    center: [f32; 2],
    (&(_, number), &location): (&(u32, u32), &[f32; 2]),
) -> bool {
    request.offer(list, number, -squared_km(center, location));
    // The margin covers the rounding of latitudes to their keys.
    let latitude_km = ((location[0] - center[0]).abs() - 1e-4).max(0.0) * KM_PER_DEGREE;
    -(latitude_km * latitude_km) >= list.min_score()
}

impl NearbySearch<'_> {
    /// Returns the `count` allowed items that are nearest to `center`, among `max_steps` items in each direction.
    fn nearest(
        &self,
        request: &CandidateRequest<'_>,
        center: [f32; 2],
        count: usize,
        max_steps: usize,
    ) -> CandidateList {
        let start = (latitude_key(center), 0);
        let mut northward = self.index.locations.range(start..);
        let mut southward = self.index.locations.range(..start).rev();
        let mut list = CandidateList::new(count);
        let mut continues_north = true;
        let mut continues_south = true;
        for _ in 0..max_steps {
            if !continues_north && !continues_south {
                break;
            }
            if continues_north {
                continues_north = northward.next().is_some_and(|item| offer_location(request, &mut list, center, item));
            }
            if continues_south {
                continues_south = southward.next().is_some_and(|item| offer_location(request, &mut list, center, item));
            }
        }
        list
    }

    /// Returns the items around `center` whose content is most like that of the history. The content channel alone would
    /// spread its candidates over all towns.
    fn similar_around(&self, request: &CandidateRequest<'_>, center: [f32; 2]) -> CandidateList {
        let local_count = (LOCAL_ITEMS_PER_CANDIDATE * request.depth).min(MAX_LOCAL_ITEMS);
        let mut list = CandidateList::new(request.depth);
        for number in self.nearest(request, center, local_count, MAX_LOCAL_STEPS).numbers() {
            request.offer(&mut list, number, similarity(&self.items.entry(number).terms, &self.query.profile));
        }
        list
    }
}

impl ChannelSearch for NearbySearch<'_> {
    fn propose(&self, request: &CandidateRequest<'_>) -> Result<Vec<CandidateList>> {
        let mut lists = Vec::new();
        if let Some(center) = self.query.location {
            lists.push(self.nearest(request, center, request.depth, usize::MAX));
        }
        if self.index.has_travel_range
            && (self.query.is_personal() || self.query.seeks_nearby_alternatives)
            && let Some(newest) = self.query.history_locations.first()
        {
            lists.push(self.similar_around(request, self.query.location.unwrap_or(*newest)));
        }
        Ok(lists)
    }

    fn score(&self, number: u32, scores: &mut ChannelScores) {
        let Some(location) = self.items.entry(number).location else { return };
        scores.km_to_request = self.query.location.map(|center| squared_km(center, location).sqrt());
        scores.km_to_history = km_to_nearest(&self.query.history_locations, location);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_index::Exclusions;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_candidates_equal_those_of_a_scan_of_all_items(
            locations in prop::collection::vec((-90f32..90.0, -180f32..180.0), 0..200),
            center in (-90f32..90.0, -180f32..180.0),
        ) {
            let mut items = IndexedItems::default();
            let mut index = NearbyIndex::default();
            for location in &locations {
                let number = items.push(format!("item-{}", items.len()).into(), 1, Vec::new());
                let entry = items.entry_mut(number);
                entry.location = Some((*location).into());
                entry.is_visible = number % 5 != 0;
                index.insert(number, entry);
            }
            let query = CompositeQuery { location: Some(center.into()), ..CompositeQuery::default() };
            let request = CandidateRequest::new(&items, Exclusions::default(), 8, 8);

            let found = index.search(&query, &items).propose(&request).unwrap();
            let mut expected = CandidateList::new(8);
            for (number, location) in (0..).zip(locations) {
                request.offer(&mut expected, number, -squared_km(center.into(), location.into()));
            }
            prop_assert_eq!(Vec::from_iter(found[0].numbers()), Vec::from_iter(expected.numbers()));
        }
    }
}
