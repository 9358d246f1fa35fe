//! Encodes the segments in which counts travel from user shards to item shards.
//!
//! A segment with only organic likes of established users, and without exposure, is a plain list of counts. Any other
//! has its own first byte, and an extension after each item. Both are packed, because field numbers would be slow for
//! millions of buckets. A segment with goals has a second extension after each item.

use super::{ItemCounts, PopularityCounts, StoreCounts};
use crate::exposure::ExposureCounts;
use bytes::Bytes;
use docent_shard::layout::record::{corruption_error, decode, encode};
use docent_types::Result;
use docent_types::burst::HistoryDepth;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The first byte of an extended segment. It is far from the numbers of formats.
const EXTENDED_LAYOUT: u8 = 0xc1;
/// The first byte of an extended segment with goals. Since format 35.
const GOALS_LAYOUT: u8 = 0xc2;
const DESCRIPTION: &str = "a user shard's popularity counts";

/// The fields that the serialization of [`PopularityCounts`] skips.
#[derive(Serialize, Deserialize)]
struct CountsExtension<'a> {
    /// The depth of each bucket, or nothing if all users are established.
    depths: Vec<HistoryDepth>,
    /// The organic likes of each bucket, or nothing if all likes are organic.
    organic_likes: Vec<i32>,
    exposure: Option<Cow<'a, ExposureCounts>>,
}

/// What [`GOALS_LAYOUT`] adds.
#[derive(Serialize, Deserialize)]
struct GoalsExtension<'a> {
    /// The goals of each bucket, or nothing if the item has none.
    goals: Vec<i32>,
    stores: Option<Cow<'a, StoreCounts>>,
}

fn has_goals(counts: &PopularityCounts) -> bool {
    counts.stores.is_some() || counts.buckets.iter().any(|bucket| bucket.goals != 0)
}

fn has_newcomers(counts: &PopularityCounts) -> bool {
    counts.buckets.iter().any(|bucket| bucket.depth != HistoryDepth::Established)
}

fn has_other_than_organic_likes(counts: &PopularityCounts) -> bool {
    counts.buckets.iter().any(|bucket| bucket.organic_likes != bucket.likes)
}

/// Encodes entries in the smallest layout that can express them.
pub fn encode_segment(entries: &[(&str, PopularityCounts)]) -> Bytes {
    let has_any_goals = entries.iter().any(|(_, counts)| has_goals(counts));
    if !has_any_goals
        && !entries.iter().any(|(_, counts)| {
            counts.exposure.is_some() || has_newcomers(counts) || has_other_than_organic_likes(counts)
        })
    {
        return encode(&entries);
    }
    let mut bytes = vec![if has_any_goals { GOALS_LAYOUT } else { EXTENDED_LAYOUT }];
    for (id, counts) in entries {
        let mut extension = CountsExtension {
            depths: Vec::new(),
            organic_likes: Vec::new(),
            exposure: counts.exposure.as_deref().map(Cow::Borrowed),
        };
        if has_newcomers(counts) {
            extension.depths.extend(counts.buckets.iter().map(|bucket| bucket.depth));
        }
        if has_other_than_organic_likes(counts) {
            extension.organic_likes.extend(counts.buckets.iter().map(|bucket| bucket.organic_likes));
        }
        postcard::to_extend(&(id, counts, extension), &mut bytes).expect("writing to a vector cannot fail");
        if has_any_goals {
            let mut extension =
                GoalsExtension { goals: Vec::new(), stores: counts.stores.as_deref().map(Cow::Borrowed) };
            if has_goals(counts) {
                extension.goals.extend(counts.buckets.iter().map(|bucket| bucket.goals));
            }
            postcard::to_extend(&extension, &mut bytes).expect("writing to a vector cannot fail");
        }
    }
    bytes.into()
}

/// Returns the entries of several segments, one after the other.
///
/// # Errors
/// `Corrupt` if a segment cannot be decoded.
pub fn decode_segments<'a>(segments: impl IntoIterator<Item = &'a [u8]>) -> Result<ItemCounts<'a>> {
    let mut entries = Vec::new();
    for segment in segments {
        match segment {
            [layout @ (EXTENDED_LAYOUT | GOALS_LAYOUT), body @ ..] => decode_extended(*layout, body, &mut entries)?,
            _ => {
                for (id, mut counts) in decode::<ItemCounts<'a>>(DESCRIPTION, segment)? {
                    set_organic_likes(&mut counts, &[]);
                    entries.push((id, counts));
                }
            }
        }
    }
    Ok(entries)
}

fn set_organic_likes(counts: &mut PopularityCounts, encoded: &[i32]) {
    for (index, bucket) in counts.buckets.iter_mut().enumerate() {
        bucket.organic_likes = encoded.get(index).copied().unwrap_or(bucket.likes);
    }
}

/// Decodes the start of `body`, and advances it.
fn take_value<'a, T: Deserialize<'a>>(body: &mut &'a [u8]) -> Result<T> {
    let (value, rest) = postcard::take_from_bytes::<T>(body)
        .map_err(|error| corruption_error(format!("{DESCRIPTION} cannot be decoded: {error}")))?;
    *body = rest;
    Ok(value)
}

fn decode_extended<'a>(layout: u8, mut body: &'a [u8], entries: &mut ItemCounts<'a>) -> Result<()> {
    while !body.is_empty() {
        let (id, mut counts, extension): (&str, PopularityCounts, CountsExtension<'_>) = take_value(&mut body)?;
        for (bucket, depth) in counts.buckets.iter_mut().zip(extension.depths) {
            bucket.depth = depth;
        }
        set_organic_likes(&mut counts, &extension.organic_likes);
        counts.exposure = extension.exposure.map(|exposure| Box::new(exposure.into_owned()));
        if layout == GOALS_LAYOUT {
            let extension: GoalsExtension<'_> = take_value(&mut body)?;
            for (bucket, goals) in counts.buckets.iter_mut().zip(extension.goals) {
                bucket.goals = goals;
            }
            counts.stores = extension.stores.map(|stores| Box::new(stores.into_owned()));
        }
        entries.push((id, counts));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exposure::DailyExposure;
    use crate::popularity_counts::BucketCounts;

    #[test]
    fn plain_counts_keep_their_released_bytes_and_extended_ones_are_read_back() {
        let bucket = BucketCounts { start: 3, likes: 2, organic_likes: 2, ..BucketCounts::default() };
        let mut counts = PopularityCounts { event_count: 1, buckets: vec![bucket], ..PopularityCounts::default() };
        assert_eq!(encode_segment(&[("a", counts.clone())]).to_vec(), [33, 1, 1, b'a', 2, 1, 6, 4, 0, 0]);

        let plain = counts.clone();
        counts.buckets.push(BucketCounts { depth: HistoryDepth::OneItem, organic_likes: 1, ..bucket });
        counts.exposure.get_or_insert_default().days.add_at(
            7,
            &DailyExposure { shown: 5, clicks: 1, ..Default::default() },
            1,
        );
        let entries = vec![("a", counts), ("b", plain)];
        let bytes = encode_segment(&entries);
        assert_eq!(decode_segments([&bytes[..]]).unwrap(), entries);
        assert!(decode_segments([&bytes[..bytes.len() - 1]]).is_err());
    }
}
