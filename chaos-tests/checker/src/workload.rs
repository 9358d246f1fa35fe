//! The client workload of a run: request rates, the mix of calls, and their generation from a seed.

use crate::history::{ClientCall, RecordedConsent, UserListCall, UserListKind};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The rates and mix of client calls. User ids are `u0`, `u1`, ... and item ids are `i0`, `i1`, ...
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Workload {
    /// The total number of writes per second.
    pub writes_per_s: f64,
    /// The total number of queries and other reads per second.
    pub reads_per_s: f64,
    pub users: u32,
    pub items: u32,
    /// The number of items that a query requests.
    pub n: u32,
    /// The percentage of writes that set a user's consent. Half of them opt out.
    pub consent_percent: u8,
    /// The percentage of writes that replace a block list.
    pub blocks_percent: u8,
    /// The percentage of writes that take an item down or restore it.
    pub take_down_percent: u8,
    /// The percentage of writes that replace a profile.
    pub profile_percent: u8,
    /// The percentage of writes that erase a user.
    pub erase_percent: u8,
    /// The percentage of writes that delete an item or put it again.
    pub delete_item_percent: u8,
    /// The percentage of writes that change the schema. The schema is cluster-wide, so leave this at 0 on a shared
    /// cluster.
    #[serde(skip_serializing_if = "is_zero")]
    pub schema_percent: u8,
    /// The percentage of events that are deleted after they are acknowledged.
    pub delete_event_percent: u8,
    /// The percentage of reads that fetch consent, block lists, users, items or cluster metadata. The rest are queries.
    pub lookup_percent: u8,
    /// The percentage of reads that request items to buy again, items bought together, a list with reserved positions,
    /// or a page with all three. It is taken before `lookup_percent`. If it is above 0, all events are purchases.
    #[serde(skip_serializing_if = "is_zero")]
    pub user_list_percent: u8,
    /// If true, users report impressions and clicks on their lists, and all nodes must agree on the click rates in the
    /// end. That changes how the whole cluster ranks, so leave it off on a shared cluster.
    #[serde(skip_serializing_if = "is_zero")]
    pub sends_feedback: bool,
    /// The percentage of acknowledged events that are resent under the same id.
    pub resend_percent: u8,
    /// Periods of increased open-loop load.
    pub surges: Vec<LoadSurge>,
    /// An optional account with an abnormally long history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub crawler: Option<CrawlerSpec>,
    /// The number of new items that appear at the start of the chaos phase, with five events each.
    #[serde(skip_serializing_if = "is_zero")]
    pub new_items: u32,
    /// The number of clients that request megabytes during the chaos phase and read one kilobyte per second.
    #[serde(skip_serializing_if = "is_zero")]
    pub slow_readers: u32,
    /// The number of clients that request hundreds of long lists at a time during the chaos phase, and read them at
    /// full speed.
    #[serde(skip_serializing_if = "is_zero")]
    pub greedy_readers: u32,
}

/// A word in the title of every item that the workload puts.
const TITLE_WORD: &str = "workload";

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// The type of the events that report a shown item. Unlike the others, they do not hide it.
pub const IMPRESSION_TYPE: &str = "impression";

/// The user id of the account that [`CrawlerSpec`] describes.
pub const CRAWLER_USER_ID: &str = "crawler";

/// One user who has seen nearly every item, such as a crawler, a monitor, or an id shared by all anonymous visitors.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CrawlerSpec {
    /// The number of items that the user has seen, once each, before the baseline phase.
    pub items: u32,
    /// Queries per second for this user, from the start of the chaos phase.
    pub reads_per_s: f64,
}

/// A period of increased load.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadSurge {
    /// The start time, relative to the start of the chaos phase.
    pub at_ms: u64,
    pub for_ms: u64,
    /// The factor by which the request rates are multiplied.
    pub factor: f64,
}

impl Default for Workload {
    fn default() -> Workload {
        Workload {
            writes_per_s: 100.0,
            reads_per_s: 50.0,
            users: 100,
            items: 200,
            n: 10,
            consent_percent: 5,
            blocks_percent: 5,
            take_down_percent: 2,
            profile_percent: 3,
            erase_percent: 0,
            delete_item_percent: 0,
            schema_percent: 0,
            delete_event_percent: 3,
            lookup_percent: 30,
            user_list_percent: 0,
            sends_feedback: false,
            resend_percent: 5,
            surges: Vec::new(),
            crawler: None,
            new_items: 0,
            slow_readers: 0,
            greedy_readers: 0,
        }
    }
}

/// An upper bound on rates, above what any test machine can send.
const MAX_RATE_PER_S: f64 = 1_000_000.0;

impl Workload {
    /// Checks that all rates, counts and percentages are in range.
    ///
    /// # Errors
    /// Returns the first invalid key and a description of the problem.
    pub fn validate(&self) -> Result<(), (&'static str, &'static str)> {
        let is_rate = |rate: f64| rate.is_finite() && (0.0..=MAX_RATE_PER_S).contains(&rate);
        let sum: u32 = self.write_percentages().into_iter().map(u32::from).sum();
        let rules = [
            (is_rate(self.writes_per_s), "writes_per_s", "must be 0 to 1000000"),
            (is_rate(self.reads_per_s), "reads_per_s", "must be 0 to 1000000"),
            (self.users > 0, "users", "must be at least 1"),
            (self.items > 0, "items", "must be at least 1"),
            ((1..=1_000).contains(&self.n), "n", "must be 1 to 1000"),
            (sum <= 100, "consent_percent", "and the other write percentages must add up to at most 100"),
            (self.lookup_percent <= 100, "lookup_percent", "must be at most 100"),
            (self.user_list_percent <= 100, "user_list_percent", "must be at most 100"),
            (
                self.user_list_percent == 0 || self.schema_percent == 0,
                "user_list_percent",
                "must be 0 if schema_percent is set, because those schemas declare no purchases",
            ),
            (self.resend_percent <= 100, "resend_percent", "must be at most 100"),
            (self.delete_event_percent <= 100, "delete_event_percent", "must be at most 100"),
            (
                self.crawler.is_none_or(|crawler| is_rate(crawler.reads_per_s)),
                "crawler",
                "must have a reads_per_s of 0 to 1000000",
            ),
            (self.new_items <= 100_000, "new_items", "must be at most 100000"),
            (self.slow_readers <= 1_000, "slow_readers", "must be at most 1000"),
            (self.greedy_readers <= 1_000, "greedy_readers", "must be at most 1000"),
            (self.surges.iter().all(|surge| is_rate(surge.factor)), "surges", "must have a factor of 0 to 1000000"),
        ];
        match rules.into_iter().find(|(is_valid, ..)| !is_valid) {
            Some((_, field, reason)) => Err((field, reason)),
            None => Ok(()),
        }
    }

    /// Returns the percentages of the writes that are not events, in the order that `generate_write` matches on.
    fn write_percentages(&self) -> [u8; 7] {
        [
            self.consent_percent,
            self.blocks_percent,
            self.take_down_percent,
            self.profile_percent,
            self.erase_percent,
            self.delete_item_percent,
            self.schema_percent,
        ]
    }

    /// Returns the type of the events of ordinary users.
    pub fn event_type(&self) -> &'static str {
        if self.user_list_percent > 0 { "purchase" } else { "like" }
    }

    /// Returns the rate multiplier at a given time in the chaos phase. Of overlapping surges, the largest applies.
    pub fn factor_at(&self, at_ms: u64) -> f64 {
        let active_surges =
            self.surges.iter().filter(|surge| (surge.at_ms..surge.at_ms.saturating_add(surge.for_ms)).contains(&at_ms));
        active_surges.map(|surge| surge.factor).fold(1.0, f64::max)
    }

    /// Generates the write with the given sequence number, deterministically for a seed.
    ///
    /// Event ids are `{name}-{number}`, so each sequence in a run needs its own `name`, or ids would collide.
    pub fn generate_write(&self, seed: u64, name: &str, number: u64) -> ClientCall {
        let mut rng = CallRng::new(seed, number, 1);
        let user = format!("u{}", rng.below(self.users));
        let item = format!("i{}", rng.below(self.items));
        match rng.pick_bucket(&self.write_percentages()) {
            Some(0) => {
                let recommend = rng.below(2) == 0;
                ClientCall::SetConsent {
                    user,
                    consent: RecordedConsent { collect: true, recommend, train: rng.below(4) != 0 },
                }
            }
            Some(1) => {
                let count = rng.below(4);
                let items: BTreeSet<String> = (0..count).map(|_| format!("i{}", rng.below(self.items))).collect();
                ClientCall::SetBlocks { user, items }
            }
            Some(2) if rng.below(2) == 0 => ClientCall::TakeDown { item },
            Some(2) => ClientCall::Restore { item },
            Some(3) => {
                ClientCall::PutUser { user, attributes: [("version".to_owned(), format!("{name}-{number}"))].into() }
            }
            Some(4) => ClientCall::EraseUser { user },
            Some(5) if rng.below(2) == 0 => ClientCall::DeleteItem { item },
            Some(5) => ClientCall::PutItem { item, title: format!("{TITLE_WORD} {name}-{number}") },
            Some(6) => ClientCall::SetSchema { weight: 1 + rng.below(9) },
            _ => ClientCall::Event {
                event_id: format!("{name}-{number}"),
                user,
                item,
                event_type: self.event_type().to_owned(),
            },
        }
    }

    /// Generates the read or query with the given sequence number, deterministically for a seed.
    pub fn generate_read(&self, seed: u64, number: u64) -> ClientCall {
        let mut rng = CallRng::new(seed, number, 2);
        let user = format!("u{}", rng.below(self.users));
        let item = format!("i{}", rng.below(self.items));
        if rng.pick_bucket(&[self.lookup_percent]).is_some() {
            return match rng.below(if self.schema_percent == 0 { 5 } else { 6 }) {
                0 => ClientCall::ReadConsent { user },
                1 => ClientCall::ReadBlocks { user },
                2 => ClientCall::ReadUser { user },
                // Only a workload that deletes items also puts them, with titles.
                3 if self.delete_item_percent > 0 && rng.below(2) == 0 => {
                    ClientCall::FindItems { title: TITLE_WORD.to_owned() }
                }
                3 => ClientCall::ReadItem { item },
                4 => ClientCall::ReadMetadata {},
                _ => ClientCall::ReadSchema {},
            };
        }
        match rng.below(10) {
            0 if rng.below(2) == 0 => ClientCall::Trending { n: self.n },
            0 => ClientCall::Popular { n: self.n },
            1 => ClientCall::Similar { item, n: self.n },
            _ => ClientCall::Recommend { user, n: self.n, exclude: BTreeSet::new(), session: None },
        }
    }

    /// Generates the lists that are requested together instead of the read with this sequence number. Returns none if
    /// that read is to be made.
    pub fn generate_user_lists(&self, seed: u64, number: u64) -> Vec<ClientCall> {
        let mut rng = CallRng::new(seed, number, 5);
        if rng.pick_bucket(&[self.user_list_percent]).is_none() {
            return Vec::new();
        }
        let user = format!("u{}", rng.below(self.users));
        let all_lists = [
            UserListKind::BuyAgain {},
            UserListKind::BoughtTogether { item: format!("i{}", rng.below(self.items)) },
            UserListKind::WithReserve { items: (0..self.n).map(|_| format!("i{}", rng.below(self.items))).collect() },
            // These lists are requested only as the last rows of a page.
            UserListKind::WithFormula {},
            UserListKind::Search { items: (0..self.n).map(|_| format!("i{}", rng.below(self.items))).collect() },
        ];
        let lists = match rng.below(4) as usize {
            3 => &all_lists[..],
            index => &all_lists[index..=index],
        };
        let calls = UserListCall::for_request(&user, lists, self.n, &format!("page-{number}"));
        calls.into_iter().map(ClientCall::UserList).collect()
    }

    /// Returns true if the event with this sequence number is to be resent after it is acknowledged.
    pub fn should_resend(&self, seed: u64, number: u64) -> bool {
        CallRng::new(seed, number, 3).pick_bucket(&[self.resend_percent]).is_some()
    }

    /// Returns true if the event with this sequence number is to be deleted after it is acknowledged.
    pub fn should_delete_event(&self, seed: u64, number: u64) -> bool {
        CallRng::new(seed, number, 4).pick_bucket(&[self.delete_event_percent]).is_some()
    }
}

/// The random stream for one call, which is independent of the streams of all other calls.
struct CallRng(ChaCha8Rng);

impl CallRng {
    fn new(seed: u64, number: u64, purpose: u64) -> CallRng {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ purpose.rotate_left(56));
        rng.set_stream(number);
        CallRng(rng)
    }

    fn below(&mut self, end: u32) -> u32 {
        (self.0.next_u64() % u64::from(end.max(1))) as u32
    }

    /// Picks an index with the given probabilities in percent. Returns `None` with the remaining probability.
    fn pick_bucket(&mut self, shares: &[u8]) -> Option<usize> {
        let mut drawn = self.below(100);
        for (index, share) in shares.iter().enumerate() {
            match drawn.checked_sub(u32::from(*share)) {
                Some(rest) => drawn = rest,
                None => return Some(index),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn a_seed_determines_the_calls_and_they_cover_every_kind() {
        let workload = Workload { erase_percent: 1, delete_item_percent: 1, schema_percent: 1, ..Workload::default() };
        let calls = |seed| -> Vec<ClientCall> {
            (0..3_000)
                .flat_map(|number| [workload.generate_write(seed, "w", number), workload.generate_read(seed, number)])
                .collect()
        };
        assert_eq!(calls(5), calls(5));
        assert_ne!(calls(5), calls(6));
        let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
        for call in calls(5) {
            *kinds.entry(call.name()).or_default() += 1;
        }
        let expected_kinds = [
            "event",
            "set_consent",
            "set_blocks",
            "take_down",
            "restore",
            "put_user",
            "erase_user",
            "delete_item",
            "put_item",
            "set_schema",
            "read_schema",
            "read_consent",
            "read_blocks",
            "read_user",
            "read_item",
            "find_items",
            "read_metadata",
            "recommend",
            "similar",
            "popular",
            "trending",
        ];
        assert!(expected_kinds.iter().all(|kind| kinds.get(kind).is_some_and(|count| *count > 5)), "{kinds:?}");
        assert!((2_300..2_700).contains(&kinds["event"]), "about 82 % of the writes should be events: {kinds:?}");
    }

    #[test]
    fn event_ids_are_unique_and_some_events_are_repeated() {
        let workload = Workload::default();
        let ids: BTreeSet<String> = (0..1_000)
            .filter_map(|number| match workload.generate_write(1, "w", number) {
                ClientCall::Event { event_id, .. } => Some(event_id),
                _ => None,
            })
            .collect();
        assert!(ids.len() > 700);
        let repeats = (0..1_000).filter(|number| workload.should_resend(1, *number)).count();
        assert!((20..90).contains(&repeats), "5 of 100: {repeats}");
    }

    #[test]
    fn shares_above_100_percent_are_rejected() {
        let invalid = Workload { consent_percent: 60, blocks_percent: 60, ..Workload::default() };
        assert_eq!(invalid.validate().unwrap_err().0, "consent_percent");
        assert_eq!(Workload { reads_per_s: f64::NAN, ..Workload::default() }.validate().unwrap_err().0, "reads_per_s");
        assert!(Workload::default().validate().is_ok());
    }
}
