//! A prior for users who stay near the items that they liked before.
//! See `docs/design/models.md#terms-beside-the-ranker`.

use crate::{ModelTerm, RankedCandidate, TermContext};
use serde::{Deserialize, Serialize};

pub const TERM: ModelTerm = ModelTerm {
    name: "prior.distance",
    description: "Lowers the items beyond the distance within which users stay, if they do.",
    log_odds,
};

/// The multiple of the radius from which an item counts as entirely out of range.
const FAR_RADII: f32 = 3.0;

/// The distance within which users stay, and how strongly they prefer it. Models store this layout.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct TravelRange {
    /// Above 0.
    pub radius_km: f32,
    /// The logarithm of how many times likelier a like is for an item in range than for one out of range.
    pub log_odds: f32,
}

impl TravelRange {
    /// Returns 0 for a distance within the radius, and rises to 1 for one that is entirely out of range.
    pub fn remoteness(&self, km: f32) -> f32 {
        ((km / self.radius_km - 1.0) / (FAR_RADII - 1.0)).clamp(0.0, 1.0)
    }

    /// Returns the kilometers to a typical item in range, and to one out of range.
    pub fn typical_distances_km(&self) -> [f32; 2] {
        [self.radius_km / 4.0, 2.0 * FAR_RADII * self.radius_km]
    }

    /// Returns true if both values are finite and the radius is positive.
    pub fn is_valid(&self) -> bool {
        self.radius_km > 0.0 && self.radius_km.is_finite() && self.log_odds.is_finite()
    }
}

fn log_odds(context: &TermContext<'_>, candidate: &RankedCandidate<'_>) -> f32 {
    let Some(range) = &context.parameters.travel_range else { return 0.0 };
    let Some(distance_km) = candidate.evidence.distance_km else { return 0.0 };
    // Distance must not count twice where the ranker has learned it, and a negative weight must be made up for.
    let penalty = (range.log_odds - context.ranker_distance_log_odds).max(0.0);
    -penalty * range.remoteness(distance_km)
}
