//! Combines the entries of a batch that name the same user.
//!
//! A shard reads and rewrites the user's whole record for each entry. The record can have megabytes, so a small batch
//! that named one user 10,000 times would block the shard for seconds.

use docent_types::UserId;
use docent_types::user::{User, UserProfile};
use std::collections::BTreeMap;

/// Keeps only the last profile of each user, since it replaces the others.
pub fn last_profiles(profiles: Vec<UserProfile>) -> Vec<UserProfile> {
    let by_user: BTreeMap<UserId, UserProfile> =
        profiles.into_iter().map(|profile| (profile.user_id.clone(), profile)).collect();
    by_user.into_values().collect()
}

/// Combines imported users into one entry for each id, with the effect of importing them in order.
pub fn combined_users(users: Vec<User>) -> Vec<User> {
    let mut combined: Vec<User> = Vec::with_capacity(users.len());
    let mut positions: BTreeMap<UserId, usize> = BTreeMap::new();
    for user in users {
        let position = *positions.entry(user.user_id.clone()).or_insert(combined.len());
        let Some(earlier) = combined.get_mut(position) else {
            combined.push(user);
            continue;
        };
        earlier.attributes = user.attributes;
        earlier.consent = earlier.consent.intersect(user.consent);
        earlier.opt_out_periods.add_all(&user.opt_out_periods);
        earlier.blocks.extend(user.blocks);
        // The combined entry is newer than an erasure only if all of its parts are.
        earlier.last_erased_ms = earlier.last_erased_ms.min(user.last_erased_ms);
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
        let profile = |id: &str, version: &str| UserProfile {
            user_id: UserId::new(id).unwrap(),
            attributes: [("version".to_owned(), version.to_owned())].into(),
        };
        let profiles = last_profiles(vec![profile("a", "1"), profile("b", "2"), profile("a", "3")]);
        assert_eq!(profiles, [profile("a", "3"), profile("b", "2")]);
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
            last_erased_ms: None,
            opt_out_periods: Default::default(),
        };
        let [combined] = &combined_users((0..100).map(user).collect())[..] else { panic!("expected one entry") };
        assert_eq!(combined.attributes["version"], "99");
        assert!(!combined.consent.train);
        assert_eq!(combined.blocks.len(), 100);
    }
}
