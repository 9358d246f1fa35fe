//! Combines the entries of a batch that name the same user.
//!
//! A shard reads and rewrites the user's whole record for each entry. The record can have megabytes, so a small batch
//! that named one user 10,000 times would hold the shard for seconds.

use docent_types::UserId;
use docent_types::user::{Profile, User};
use std::collections::BTreeMap;

/// Keeps only the last profile of each user, since it replaces the others. `places` holds the position of each profile
/// in the request, and is returned for those that remain.
pub(crate) fn last_profiles(places: Vec<usize>, profiles: Vec<Profile>) -> (Vec<usize>, Vec<Profile>) {
    let ids = profiles.iter().map(|profile| profile.user_id.clone());
    let last_places: BTreeMap<UserId, usize> = ids.zip(places.iter().copied()).collect();
    places.into_iter().zip(profiles).filter(|(place, profile)| last_places[&profile.user_id] == *place).unzip()
}

/// The entries of one user that can be combined. A shard treats an entry differently once the user has been merged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MergePhase {
    Before,
    /// The entry names the user that this one was merged into.
    Merged,
    After,
}

/// Combines imported users into at most three entries for each id, with the effect of importing them in order.
pub(crate) fn combined_users(users: Vec<User>) -> Vec<User> {
    let mut combined: Vec<User> = Vec::with_capacity(users.len());
    let mut positions: BTreeMap<(UserId, MergePhase), usize> = BTreeMap::new();
    for user in users {
        let phase = if user.merged_into.is_some() {
            MergePhase::Merged
        } else if positions.contains_key(&(user.user_id.clone(), MergePhase::Merged)) {
            MergePhase::After
        } else {
            MergePhase::Before
        };
        let position = *positions.entry((user.user_id.clone(), phase)).or_insert(combined.len());
        let Some(earlier) = combined.get_mut(position) else {
            combined.push(user);
            continue;
        };
        let User { user_id: _, attributes, consent, blocks, events: _, merged_into, merged } = user;
        earlier.attributes = attributes;
        earlier.consent = earlier.consent.and(consent);
        earlier.blocks.extend(blocks);
        earlier.merged_into = merged_into;
        earlier.merged.extend(merged);
    }
    combined
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use docent_types::user::Consent;

    #[test]
    fn only_the_last_profile_of_a_user_is_written() {
        let profile = |id: &str| Profile { user_id: UserId::new(id).unwrap(), attributes: BTreeMap::new() };
        let (places, profiles) = last_profiles(vec![1, 4, 6], vec![profile("a"), profile("b"), profile("a")]);
        assert_eq!(places, [4, 6]);
        assert_eq!(profiles, [profile("b"), profile("a")]);
    }

    #[test]
    fn combining_imported_users_loses_no_opt_out_or_block() {
        let user = |number: usize| User {
            user_id: UserId::new("ann").unwrap(),
            attributes: [("version".to_owned(), number.to_string())].into(),
            consent: Consent { train: number != 3, ..Consent::default() },
            blocks: vec![ItemId::new(format!("i{number}")).unwrap()],
            events: 0,
            merged_into: None,
            merged: Vec::new(),
        };
        let [combined] = &combined_users((0..100).map(user).collect())[..] else { panic!("expected one entry") };
        assert_eq!(combined.attributes["version"], "99");
        assert!(!combined.consent.train);
        assert_eq!(combined.blocks.len(), 100);
    }
}
