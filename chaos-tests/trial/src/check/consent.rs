//! Checks that restrictions apply immediately and persist.
//!
//! Once an opt-out, block, take-down, deletion or erasure is acknowledged, no response from any node may contradict it.
//! Only the opposite call lifts a restriction. For example, an event does not restore a deleted item, an erasure does
//! not lift an opt-out, and a deletion does not lift a take-down.

use super::writers::{Write, Writers};
use super::{Findings, Verdict, at};
use crate::history::{Answer, Call, History, Listing, Operation, Outcome};
use std::collections::{BTreeMap, BTreeSet};

/// The writes that restrict responses, by user id or item id.
#[derive(Default)]
struct Writes<'a> {
    recommend: BTreeMap<&'a str, Vec<Write<bool>>>,
    blocks: BTreeMap<&'a str, Vec<Write<&'a BTreeSet<String>>>>,
    /// The value is `true` for a take-down and `false` for a restore.
    taken_down: BTreeMap<&'a str, Vec<Write<bool>>>,
    /// The value is `true` for a deletion and `false` for a put.
    deleted: BTreeMap<&'a str, Vec<Write<bool>>>,
    /// The value is `true` for an erasure and `false` for an event, after which responses may be personalized again.
    kept: BTreeMap<&'a str, Vec<Write<bool>>>,
}

static NOTHING: BTreeSet<String> = BTreeSet::new();

impl<'a> Writes<'a> {
    fn of(history: &'a History) -> Writes<'a> {
        let mut writes = Writes::default();
        for operation in history.operations.iter().filter(|one| !matches!(one.outcome, Outcome::Rejected(_))) {
            writes.note(operation);
        }
        // Events only matter for users who were erased at some point.
        writes.kept.retain(|_, of_user| of_user.iter().any(|write| write.value));
        writes
    }

    fn note(&mut self, operation: &'a Operation) {
        let (id, called_us, acked_us) = (operation.id, operation.called_us, operation.acked_us());
        macro_rules! write {
            ($map:ident, $key:expr, $value:expr) => {
                self.$map.entry($key.as_str()).or_default().push(Write { id, called_us, acked_us, value: $value })
            };
        }
        // The user or item did not exist, so the write had no effect.
        if matches!(operation.answer(), Some(Answer::Absent {})) {
            return;
        }
        match &operation.call {
            Call::SetConsent { user, consent } => write!(recommend, user, consent.recommend),
            Call::SetBlocks { user, items } => write!(blocks, user, items),
            Call::TakeDown { item } => write!(taken_down, item, true),
            Call::Restore { item } => write!(taken_down, item, false),
            Call::DeleteItem { item } => write!(deleted, item, true),
            Call::PutItem { item, .. } => write!(deleted, item, false),
            Call::EraseUser { user } => {
                write!(blocks, user, &NOTHING);
                write!(kept, user, true);
            }
            Call::Event { user, .. } => {
                let is_refused =
                    matches!(operation.answer(), Some(Answer::Event { outcome, .. }) if !outcome.is_kept());
                if !is_refused {
                    write!(kept, user, false);
                }
            }
            _ => {}
        }
    }
}

fn by_key<T>(writes: BTreeMap<&str, Vec<Write<T>>>) -> BTreeMap<&str, Writers<T>> {
    writes.into_iter().map(|(key, writes)| (key, Writers::new(writes))).collect()
}

pub(super) fn check(history: &History) -> Verdict {
    let writes = Writes::of(history);
    let judge = Judge {
        recommend: by_key(writes.recommend),
        blocks: by_key(writes.blocks),
        taken_down: by_key(writes.taken_down),
        deleted: by_key(writes.deleted),
        kept: by_key(writes.kept),
    };
    let mut findings = Findings::default();
    for operation in &history.operations {
        let user = operation.call.user().unwrap_or_default();
        match operation.answer() {
            Some(Answer::Listing(listing)) => {
                judge.personal(operation, user, listing, &mut findings);
                judge.blocked(operation, user, listing, &mut findings);
                let ids = listing.items.iter().map(|item| item.id.as_str());
                ids.for_each(|id| judge.gone(operation, id, true, &mut findings));
            }
            Some(Answer::Item { is_taken_down, .. }) => {
                if let Call::ReadItem { item } = &operation.call {
                    judge.gone(operation, item, !is_taken_down, &mut findings);
                }
            }
            _ => {}
        }
    }
    findings.verdict("no answer came after an opt-out, a block, a take-down, a deletion or an erasure")
}

struct Judge<'a> {
    recommend: BTreeMap<&'a str, Writers<bool>>,
    blocks: BTreeMap<&'a str, Writers<&'a BTreeSet<String>>>,
    taken_down: BTreeMap<&'a str, Writers<bool>>,
    deleted: BTreeMap<&'a str, Writers<bool>>,
    kept: BTreeMap<&'a str, Writers<bool>>,
}

impl Judge<'_> {
    fn personal(&self, operation: &Operation, user: &str, listing: &Listing, findings: &mut Findings) {
        let returned = operation.returned_us.unwrap_or(u64::MAX);
        let for_all = |writers: Option<&Writers<bool>>, forbids: bool| {
            let (candidates, may_be_none) = writers?.candidates(operation.called_us, returned);
            let is_forbidden = !may_be_none && candidates.iter().all(|write| write.value == forbids);
            is_forbidden.then(|| candidates.first().map(|write| (write.id, write.acked_us.unwrap_or_default())))?
        };
        let rules = [
            (for_all(self.recommend.get(user), false), "personal after opt-out", "opted out"),
            (for_all(self.kept.get(user), true), "personal after erasure", "was erased"),
        ];
        for (forbidden, kind, what) in rules {
            let Some((write, acked)) = forbidden else { continue };
            findings.judged += 1;
            if listing.is_personal() {
                let what = format!(
                    "{} answered {user} personally at {}, who {what} at {}",
                    operation.gateway,
                    at(returned),
                    at(acked)
                );
                findings.add(kind, what, vec![write, operation.id], Some(returned));
            }
        }
    }

    /// Checks that no blocked item is recommended, even if the leader of the user's shard was unreachable.
    fn blocked(&self, operation: &Operation, user: &str, listing: &Listing, findings: &mut Findings) {
        let Some(writers) = self.blocks.get(user) else { return };
        if !matches!(operation.call, Call::Recommend { .. }) {
            return;
        }
        let returned = operation.returned_us.unwrap_or(u64::MAX);
        let (candidates, may_be_none) = writers.candidates(operation.called_us, returned);
        if may_be_none || candidates.iter().all(|write| write.value.is_empty()) {
            return;
        }
        findings.judged += 1;
        let is_blocked = |id: &&String| candidates.iter().all(|write| write.value.contains(*id));
        for id in listing.items.iter().map(|item| &item.id).filter(is_blocked) {
            let what = format!("{} showed {id} to {user}, who blocks it", operation.gateway);
            let writes = candidates.iter().map(|write| write.id).chain([operation.id]).collect();
            findings.add("blocked item shown", what, writes, Some(returned));
        }
    }

    /// Checks that an item in a response is neither deleted nor taken down. `is_shown` is false if the response marks
    /// the item as taken down, in which case only deletion is checked.
    fn gone(&self, operation: &Operation, id: &str, is_shown: bool, findings: &mut Findings) {
        let returned = operation.returned_us.unwrap_or(u64::MAX);
        let rules = [
            (self.deleted.get(id), "deleted item shown", "was deleted"),
            (self.taken_down.get(id).filter(|_| is_shown), "taken-down item shown", "is taken down"),
        ];
        for (writers, kind, what) in rules {
            let Some(writers) = writers else { continue };
            let (candidates, may_be_none) = writers.candidates(operation.called_us, returned);
            findings.judged += 1;
            if !may_be_none && candidates.iter().all(|write| write.value) {
                let what = format!("{} showed {id} at {}, which {what}", operation.gateway, at(returned));
                let writes = candidates.iter().map(|write| write.id).chain([operation.id]).collect();
                findings.add(kind, what, writes, Some(returned));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::story::{Story, answer, blocks, consent, degraded, end, event, kinds};
    use super::*;
    use crate::history::{EventOutcome, Source};

    fn judged(tell: impl FnOnce(&mut Story)) -> Verdict {
        let mut story = Story::new();
        tell(&mut story);
        check(&story.history)
    }

    fn personal() -> Listing {
        answer(Source::Model, &["i1", "i2"])
    }

    fn item(call: fn(String) -> Call) -> Call {
        call("i1".to_owned())
    }

    #[test]
    fn an_answer_that_obeys_passes() {
        let verdict = judged(|story| {
            story
                .done((0, 5), consent(false))
                .done((0, 5), blocks(&["i9"]))
                .done((0, 5), item(|item| Call::TakeDown { item }));
            story.listing((6, 9), "u1", answer(Source::Popular, &["i2", "i3"]));
        });
        assert!(verdict.is_pass(), "{verdict}");
        assert!(matches!(judged(|story| end(story.listing((6, 9), "u1", personal()))), Verdict::NotApplicable { .. }));
    }

    #[test]
    fn a_personal_answer_after_an_acked_opt_out_fails_on_any_gateway() {
        let verdict =
            judged(|story| end(story.done((0, 5), consent(false)).by(2, 3).listing((6, 9), "u1", personal())));
        assert_eq!(kinds(&verdict), ["personal after opt-out"]);
    }

    #[test]
    fn an_answer_beside_the_opt_out_or_after_another_word_is_free() {
        let free: [fn(&mut Story); 4] = [
            |story| end(story.done((0, 5), consent(false)).listing((4, 9), "u1", personal())),
            |story| end(story.unknown((0, 5), consent(false)).listing((6, 9), "u1", personal())),
            |story| {
                end(story.done((0, 5), consent(false)).unknown((6, 9), consent(true)).listing(
                    (10, 11),
                    "u1",
                    personal(),
                ))
            },
            |story| {
                end(story.done((0, 5), consent(false)).done((3, 9), consent(true)).listing((10, 11), "u1", personal()))
            },
        ];
        for tell in free {
            assert!(!judged(tell).is_fail(), "{}", judged(tell));
        }
        let refused: fn(&mut Story) = |story| {
            end(story.done((0, 5), consent(false)).rejected((6, 9), consent(true)).listing((10, 11), "u1", personal()))
        };
        assert_eq!(kinds(&judged(refused)), ["personal after opt-out"]);
    }

    #[test]
    fn a_blocked_item_fails_unless_the_answer_says_that_it_could_not_know() {
        let block = |story: &mut Story| end(story.done((0, 5), blocks(&["i1"])));
        let shown = judged(|story| {
            block(story);
            story.by(2, 2).listing((6, 9), "u1", answer(Source::Popular, &["i1", "i2"]));
        });
        assert_eq!(kinds(&shown), ["blocked item shown"]);
        let unread = judged(|story| {
            block(story);
            story.listing(
                (6, 9),
                "u1",
                degraded(answer(Source::Popular, &["i1"]), crate::history::Missing::UserState, "users/0"),
            );
        });
        assert_eq!(kinds(&unread), ["blocked item shown"]);
        let unblocked = judged(|story| {
            block(story);
            story.unknown((6, 7), blocks(&[])).listing((8, 9), "u1", personal());
        });
        assert!(!unblocked.is_fail(), "{unblocked}");
        let other = judged(|story| {
            block(story);
            story.unknown((6, 7), blocks(&["i1", "i2"])).listing((8, 9), "u1", personal());
        });
        assert_eq!(kinds(&other), ["blocked item shown"], "both lists have it");
    }

    #[test]
    fn a_taken_down_item_fails_until_it_may_be_shown_again() {
        let down = |story: &mut Story| end(story.done((0, 5), item(|item| Call::TakeDown { item })));
        let shown = judged(|story| {
            down(story);
            story.by(2, 2).listing((6, 9), "u2", answer(Source::Popular, &["i1"]));
        });
        assert_eq!(kinds(&shown), ["taken-down item shown"]);
        let read = judged(|story| {
            down(story);
            let seen = Answer::Item { title: String::new(), is_taken_down: false, events: 0 };
            story.call((6, 9), item(|item| Call::ReadItem { item }), Outcome::Ok(seen));
        });
        assert_eq!(kinds(&read), ["taken-down item shown"]);
        let after = |back: fn(String) -> Call| {
            judged(|story| {
                down(story);
                story.unknown((6, 7), item(back)).listing((8, 9), "u2", answer(Source::Popular, &["i1"]));
            })
        };
        assert!(!after(|item| Call::Restore { item }).is_fail());
        assert_eq!(
            kinds(&after(|item| Call::DeleteItem { item })),
            ["taken-down item shown"],
            "a deletion lifts nothing"
        );
    }

    #[test]
    fn a_deleted_item_fails_until_somebody_puts_it_again() {
        let delete = |story: &mut Story| end(story.done((0, 5), item(|item| Call::DeleteItem { item })));
        let late = judged(|story| {
            delete(story);
            story.call((6, 7), event("a"), Outcome::Ok(Answer::Done {}));
            story.by(2, 2).listing((8, 9), "u2", answer(Source::Popular, &["i1"]));
        });
        assert_eq!(kinds(&late), ["deleted item shown"], "an event does not bring it back");
        let read = judged(|story| {
            delete(story);
            let seen = Answer::Item { title: String::new(), is_taken_down: true, events: 0 };
            story.call((6, 9), item(|item| Call::ReadItem { item }), Outcome::Ok(seen));
        });
        assert_eq!(kinds(&read), ["deleted item shown"]);
        let put = judged(|story| {
            delete(story);
            story.unknown((6, 7), item(|item| Call::PutItem { item, title: String::new() }));
            story.listing((8, 9), "u2", answer(Source::Popular, &["i1"]));
        });
        assert!(!put.is_fail(), "{put}");
    }

    #[test]
    fn an_opt_out_outlives_the_erasure() {
        let verdict = judged(|story| {
            story.done((0, 1), consent(false)).done((2, 3), Call::EraseUser { user: "u1".to_owned() });
            story.unknown((4, 5), event("b")).listing((6, 7), "u1", personal());
        });
        assert_eq!(kinds(&verdict), ["personal after opt-out"]);
    }

    #[test]
    fn an_item_that_was_not_there_was_not_taken_down() {
        let verdict = judged(|story| {
            story.call((0, 5), item(|item| Call::TakeDown { item }), Outcome::Ok(Answer::Absent {}));
            story.listing((6, 9), "u2", answer(Source::Popular, &["i1"]));
        });
        assert!(!verdict.is_fail(), "{verdict}");
    }

    #[test]
    fn an_erased_user_is_a_stranger_until_the_next_event() {
        let erase = || Call::EraseUser { user: "u1".to_owned() };
        let erased = judged(|story| {
            story.event((0, 2), "a", EventOutcome::Accepted, "").done((5, 6), erase());
            story.listing((7, 8), "u1", personal());
        });
        assert_eq!(kinds(&erased), ["personal after erasure"]);
        let again = judged(|story| {
            story.done((5, 6), erase()).unknown((6, 7), event("b")).listing((8, 9), "u1", personal());
        });
        assert!(!again.is_fail(), "{again}");
    }
}
