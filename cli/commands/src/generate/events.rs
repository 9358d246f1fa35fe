//! Generates the events, user by user and session by session. Each user's events are in chronological order.

use crate::generate::dataset::{
    FIRST_EVENT_MS, GENERATOR_VERSION, GeneratorSettings, SPAN_MS, SyntheticDataset, UserPreferences,
};
use crate::generate::rng::{RandomStream, StreamPurpose};
use crate::generate::words;
use docent_proto::v1::Event;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The maximum number of events in a session.
const MAX_SESSION_EVENTS: u64 = 12;
/// The number of a user's most recent items that the generator avoids repeating.
const MAX_RECENT_ITEMS: usize = 64;

/// An iterator over all events of a dataset. It holds only one session in memory.
pub struct EventGenerator {
    dataset: Arc<SyntheticDataset>,
    /// The prefix of every event id. It is a hash of the settings, so that different datasets do not share ids.
    event_id_prefix: String,
    generated_count: u64,
    next_user: u64,
    cumulative_activity: u128,
    current_user: Option<SimulatedUser>,
    session: VecDeque<Event>,
}

/// The user whose events are being generated.
struct SimulatedUser {
    number: u64,
    rng: RandomStream,
    preferences: UserPreferences,
    total_events: u64,
    generated_events: u64,
    /// The earliest time of the user's first session.
    joined_ms: i64,
    /// The time of the user's next event.
    next_event_ms: i64,
    session_count: u64,
    recent_ranks: VecDeque<u32>,
}

impl EventGenerator {
    /// Creates a generator that starts at the dataset's first event.
    pub fn new(dataset: Arc<SyntheticDataset>) -> EventGenerator {
        let GeneratorSettings { users, items, events, seed } = dataset.settings();
        let name = format!("docent generator {GENERATOR_VERSION}: {users} {items} {events} {seed}");
        let event_id_prefix = format!("g{}", &blake3::hash(name.as_bytes()).to_hex()[..15]);
        EventGenerator {
            dataset,
            event_id_prefix,
            generated_count: 0,
            next_user: 0,
            cumulative_activity: 0,
            current_user: None,
            session: VecDeque::new(),
        }
    }

    /// Returns the number of events generated so far.
    pub fn position(&self) -> u64 {
        self.generated_count
    }

    /// Advances to the next user who has any events.
    fn next_user(&mut self) -> Option<SimulatedUser> {
        while self.next_user < self.dataset.settings().users {
            let number = self.next_user;
            self.next_user += 1;
            let (events, activity) = self.dataset.event_count_for_user(number, self.cumulative_activity);
            self.cumulative_activity = activity;
            if events == 0 {
                continue;
            }
            let mut rng = RandomStream::new(self.dataset.settings().seed, StreamPurpose::Events, number);
            // Every user joins within the first 80 % of the time span and stays active until its end.
            let joined_ms = FIRST_EVENT_MS + to_signed_ms(rng.next_below(SPAN_MS.unsigned_abs() / 5 * 4));
            let preferences = self.dataset.preferences(number);
            let recent_ranks = VecDeque::new();
            return Some(SimulatedUser {
                number,
                rng,
                preferences,
                total_events: events,
                generated_events: 0,
                joined_ms,
                next_event_ms: 0,
                session_count: 0,
                recent_ranks,
            });
        }
        None
    }

    /// Generates the next session into `self.session`. Returns false when all users are finished.
    fn next_session(&mut self) -> bool {
        if self.current_user.as_ref().is_none_or(|user| user.generated_events == user.total_events) {
            self.current_user = self.next_user();
        }
        let Some(user) = &mut self.current_user else { return false };
        let session_length =
            (1 + user.rng.next_below(MAX_SESSION_EVENTS)).min(user.total_events - user.generated_events);
        let favorite_cluster = match user.rng.next_below(100) {
            0..60 => user.preferences[0],
            60..85 => user.preferences[1],
            _ => user.preferences[2],
        };
        // Spread the sessions evenly between the user's first event and the end of the time span.
        let active_span_ms = u128::from((FIRST_EVENT_MS + SPAN_MS - user.joined_ms).unsigned_abs());
        let offset_ms = active_span_ms * u128::from(user.generated_events) / u128::from(user.total_events);
        let jitter_ms = to_signed_ms(user.rng.next_below(3_600_000));
        let start_ms = user.joined_ms + i64::try_from(offset_ms).unwrap_or(SPAN_MS) + jitter_ms;
        user.next_event_ms = start_ms.max(user.next_event_ms + 1_000);
        user.session_count += 1;
        let session_id = format!("{}-{}", user.number + 1, user.session_count);
        let device = *user.rng.choose(&words::DEVICES);
        for _ in 0..session_length {
            let event_id = format!("{}.{}", self.event_id_prefix, self.generated_count);
            self.generated_count += 1;
            user.generated_events += 1;
            let mut event = user.next_event(&self.dataset, favorite_cluster);
            event.event_id = event_id;
            event.session_id.clone_from(&session_id);
            event.context = BTreeMap::from([("device".to_owned(), device.to_owned())]);
            self.session.push_back(event);
        }
        true
    }
}

impl SimulatedUser {
    fn next_event(&mut self, dataset: &SyntheticDataset, favorite_cluster: usize) -> Event {
        let mut rank = 0;
        // Try a few times to draw an item that the user has not had recently. In a tiny catalog, items repeat anyway.
        for _ in 0..8 {
            let cluster = self.rng.next_bool_percent(75).then_some(favorite_cluster);
            rank = dataset.sample_rank(&mut self.rng, cluster);
            if !self.recent_ranks.contains(&rank) || self.rng.next_bool_percent(3) {
                break;
            }
        }
        if self.recent_ranks.len() == MAX_RECENT_ITEMS {
            self.recent_ranks.pop_front();
        }
        self.recent_ranks.push_back(rank);
        let (event_type, value) = match self.rng.next_below(100) {
            0..60 => ("view", None),
            60..82 => ("click", None),
            82..90 => ("purchase", None),
            _ => {
                let is_favorite = self.preferences.contains(&dataset.cluster_for_rank(rank));
                // Ratings come in half stars: 3 to 5 for an item of a favorite cluster, and 1 to 4 otherwise.
                let halves = if is_favorite { 6 + self.rng.next_below(5) } else { 2 + self.rng.next_below(7) };
                #[allow(clippy::cast_precision_loss, reason = "at most 10")]
                let stars = halves as f32 / 2.0;
                ("rating", Some(stars))
            }
        };
        let timestamp_ms = Some(self.next_event_ms);
        self.next_event_ms += 5_000 + to_signed_ms(self.rng.next_below(120_000));
        Event {
            user_id: SyntheticDataset::user_id(self.number),
            item_id: dataset.item_id(rank),
            r#type: event_type.to_owned(),
            value,
            timestamp_ms,
            ..Event::default()
        }
    }
}

fn to_signed_ms(duration_ms: u64) -> i64 {
    i64::try_from(duration_ms).expect("a duration is at most a few years")
}

impl Iterator for EventGenerator {
    type Item = Event;

    fn next(&mut self) -> Option<Event> {
        if self.session.is_empty() && !self.next_session() {
            return None;
        }
        self.session.pop_front()
    }
}
