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
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}-{}", self.role, self.number)
    }
}

impl FromStr for MemberName {
    type Err = TextParseError;
    fn from_str(text: &str) -> Result<MemberName, TextParseError> {
        let bad = || TextParseError::new("member", text, "node-2 or coordinator-1 was expected");
        let (role, number) = text.split_once('-').ok_or_else(bad)?;
        let number = number.parse().ok().filter(|number| *number > 0).ok_or_else(bad)?;
        Ok(MemberName { role: role.parse().map_err(|_| bad())?, number })
    }
}

/// The name of a Raft group: a shard, or the coordinators' metadata group.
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
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupName::Users(index) => write!(to, "users/{index}"),
            GroupName::Items(index) => write!(to, "items/{index}"),
            GroupName::Metadata => to.write_str("catalog"),
        }
    }
}

impl FromStr for GroupName {
    type Err = TextParseError;
    fn from_str(text: &str) -> Result<GroupName, TextParseError> {
        let group = match text.split_once('/') {
            Some(("users", index)) => index.parse().ok().map(GroupName::Users),
            Some(("items", index)) => index.parse().ok().map(GroupName::Items),
            None if text == "catalog" => Some(GroupName::Metadata),
            _ => None,
        };
        group.ok_or_else(|| TextParseError::new("group", text, "users/3, items/0 or catalog was expected"))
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
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}@{}", self.group, self.index)?;
        self.term.map_or(Ok(()), |term| write!(to, "t{term}"))
    }
}

impl FromStr for RecordedLogPosition {
    type Err = TextParseError;
    fn from_str(text: &str) -> Result<RecordedLogPosition, TextParseError> {
        let bad = || TextParseError::new("position", text, "users/3@42 was expected");
        let (group, place) = text.split_once('@').ok_or_else(bad)?;
        let (index, term) = match place.split_once('t') {
            Some((index, term)) => (index, Some(term.parse().map_err(|_| bad())?)),
            None => (place, None),
        };
        Ok(RecordedLogPosition { group: group.parse()?, index: index.parse().map_err(|_| bad())?, term })
    }
}

as_text!(MemberName, GroupName, RecordedLogPosition);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn names_are_read_as_they_are_written() {
        for text in ["node-1", "coordinator-33"] {
            assert_eq!(text.parse::<MemberName>().unwrap().to_string(), text);
        }
        for text in ["users/3", "items/0", "catalog"] {
            assert_eq!(text.parse::<GroupName>().unwrap().to_string(), text);
        }
        for text in ["users/3@42", "catalog@7t9"] {
            assert_eq!(text.parse::<RecordedLogPosition>().unwrap().to_string(), text);
        }
        assert!("node-0".parse::<MemberName>().is_err() && "shard-1".parse::<MemberName>().is_err());
        let json = serde_json::to_string(&MemberName::node(2)).unwrap();
        assert_eq!(
            (json.as_str(), serde_json::from_str::<MemberName>(&json).unwrap()),
            ("\"node-2\"", MemberName::node(2))
        );
    }

    proptest! {
        #[test]
        fn any_other_text_is_refused_and_named(text in "\\PC{0,30}") {
            if let Err(error) = text.parse::<RecordedLogPosition>() {
                prop_assert!(error.to_string().contains("read from"));
            }
        }
    }
}
