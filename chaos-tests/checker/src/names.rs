//! Names of members, Raft groups and log positions, as used in faults, histories and reports.

use crate::text::{TextParseError, as_text, named};
use std::fmt;
use std::str::FromStr;

named! {
    /// The kind of process that a member runs.
    "role" MemberKind {
        /// Hosts shards and serves clients.
        Node = "node",
        /// Stores the cluster metadata.
        Coordinator = "coordinator",
    }
}

/// The name of one process in a cluster, such as `node-2` or `coordinator-1`.
///
/// The backend assigns the numbers. A wiped member keeps its number, even if the cluster gives it a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberName {
    /// Node or coordinator.
    pub role: MemberKind,
    /// Starts at 1.
    pub number: u32,
}

impl MemberName {
    pub fn node(number: u32) -> MemberName {
        MemberName { role: MemberKind::Node, number }
    }

    pub fn coordinator(number: u32) -> MemberName {
        MemberName { role: MemberKind::Coordinator, number }
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.role, self.number)
    }
}

impl FromStr for MemberName {
    type Err = TextParseError;
    fn from_str(text: &str) -> Result<MemberName, TextParseError> {
        let invalid = || TextParseError::new("member", text, "expected a name such as node-2 or coordinator-1");
        let (role, number) = text.split_once('-').ok_or_else(invalid)?;
        let number = number.parse().ok().filter(|number| *number > 0).ok_or_else(invalid)?;
        let role = role.parse().map_err(|_| invalid())?;
        Ok(MemberName { role, number })
    }
}

/// The name of a Raft group: a shard, or the coordinators' metadata group.
///
/// Each collection has its own history, so the collection's number in a text such as `users/3@7` is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupName {
    /// A user shard, written `users/3`.
    Users(u16),
    /// An item shard, written `items/0`.
    Items(u16),
    /// The coordinators' metadata group, written `catalog`.
    Metadata,
}

impl fmt::Display for GroupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupName::Users(index) => write!(f, "users/{index}"),
            GroupName::Items(index) => write!(f, "items/{index}"),
            GroupName::Metadata => f.write_str("catalog"),
        }
    }
}

impl FromStr for GroupName {
    type Err = TextParseError;
    fn from_str(text: &str) -> Result<GroupName, TextParseError> {
        let name = text.split_once('@').map_or(text, |(name, _collection)| name);
        let group = match name.split_once('/') {
            Some(("users", index)) => index.parse().ok().map(GroupName::Users),
            Some(("items", index)) => index.parse().ok().map(GroupName::Items),
            None if text == "catalog" => Some(GroupName::Metadata),
            _ => None,
        };
        group.ok_or_else(|| TextParseError::new("group", text, "expected a name such as users/3, items/0 or catalog"))
    }
}

/// A position in a group's log, written `users/3@42`, or `users/3@42t7` if the term is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordedLogPosition {
    pub group: GroupName,
    /// The log index.
    pub index: u64,
    /// The entry's term, if known. Responses to clients do not include it.
    pub term: Option<u64>,
}

impl fmt::Display for RecordedLogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.group, self.index)?;
        if let Some(term) = self.term {
            write!(f, "t{term}")?;
        }
        Ok(())
    }
}

impl FromStr for RecordedLogPosition {
    type Err = TextParseError;
    fn from_str(text: &str) -> Result<RecordedLogPosition, TextParseError> {
        let invalid = || TextParseError::new("position", text, "expected a position such as users/3@42");
        let (group, index_and_term) = text.rsplit_once('@').ok_or_else(invalid)?;
        let (index, term) = match index_and_term.split_once('t') {
            Some((index, term)) => (index, Some(term.parse().map_err(|_| invalid())?)),
            None => (index_and_term, None),
        };
        let group = group.parse()?;
        let index = index.parse().map_err(|_| invalid())?;
        Ok(RecordedLogPosition { group, index, term })
    }
}

as_text!(MemberName, GroupName, RecordedLogPosition);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn names_round_trip_through_text() {
        for text in ["node-1", "coordinator-33"] {
            assert_eq!(text.parse::<MemberName>().unwrap().to_string(), text);
        }
        for text in ["users/3", "items/0", "catalog"] {
            assert_eq!(text.parse::<GroupName>().unwrap().to_string(), text);
        }
        for text in ["users/3@42", "catalog@7t9"] {
            assert_eq!(text.parse::<RecordedLogPosition>().unwrap().to_string(), text);
        }
        assert!("node-0".parse::<MemberName>().is_err());
        assert!("shard-1".parse::<MemberName>().is_err());
        let json = serde_json::to_string(&MemberName::node(2)).unwrap();
        assert_eq!(json, "\"node-2\"");
        assert_eq!(serde_json::from_str::<MemberName>(&json).unwrap(), MemberName::node(2));
    }

    proptest! {
        #[test]
        fn a_parse_error_quotes_the_invalid_text(text in "\\PC{0,30}") {
            if let Err(error) = text.parse::<RecordedLogPosition>() {
                prop_assert!(error.to_string().contains("invalid "));
            }
        }
    }
}
