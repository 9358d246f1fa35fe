//! Reads the column of a log that says whether the user acted on the item that was shown.

use crate::cells::parse_flag;
use crate::item_lists::IMPRESSION_TYPE;
use crate::messages::shorten_quote;
use crate::names::{has_stem, simplify};
use crate::row::RejectReason;
use crate::table::is_missing;
use crate::time::parse_date;
use docent_proto::v1::Event;

/// Parts of the names of columns in which a yes means that the user passed the item over.
pub(crate) const NEGATIVE_STEMS: &str = "skip ignor dismiss bounce dislik reject notclick noclick nonclick unclick \
    notinterest uninterest notlike notrelevant irrelevant notwatch unwatch notopen unopen unread thumbsdown downvot";

/// Reads a flag, or the word for yes or no in one of several languages.
pub(crate) fn parse_yes_no(cell: &str) -> Option<bool> {
    parse_flag(cell).or_else(|| match simplify(cell).as_str() {
        "ja" | "oui" | "si" | "sí" | "sì" | "sim" | "tak" | "evet" | "да" | "はい" | "是" | "wahr" | "vrai" => {
            Some(true)
        }
        "nein" | "non" | "não" | "nee" | "nej" | "nie" | "hayır" | "нет" | "いいえ" | "否" | "falsch" | "faux" => {
            Some(false)
        }
        _ => None,
    })
}

/// Reads a flag, a count, or a word such as `ignored`.
pub(crate) fn parse_outcome(cell: &str) -> Option<bool> {
    if let Ok(number) = cell.parse::<f32>() {
        return number.is_finite().then_some(number > 0.0);
    }
    match simplify(cell).as_str() {
        "click" | "clicked" | "accepted" | "opened" | "liked" | "positive" => Some(true),
        "noclick" | "notclicked" | "ignored" | "skipped" | "dismissed" | "rejected" | "shown" | "negative" => {
            Some(false)
        }
        "up" | "thumbsup" | "upvote" | "recommended" => Some(true),
        "down" | "thumbsdown" | "downvote" | "notrecommended" => Some(false),
        _ => parse_yes_no(cell),
    }
}

/// Makes an impression of an event whose user did not act, according to its `cell` in `column`. An empty cell is a no.
pub(crate) fn apply_outcome(event: &mut Event, column: &str, cell: &str) -> Result<(), RejectReason> {
    // The time of an action is a yes, except for the zero time that some programs write in place of nothing.
    let outcome = parse_outcome(cell).or(is_missing(cell).then_some(false));
    let Some(is_yes) = outcome.or_else(|| parse_date(cell).ok().map(|time_ms| time_ms > 0)) else {
        return Err(RejectReason::for_field("outcome", format!("{:?} is neither yes nor no", shorten_quote(cell))));
    };
    let has_acted = is_yes != has_stem(&simplify(column), NEGATIVE_STEMS);
    if !has_acted {
        IMPRESSION_TYPE.clone_into(&mut event.r#type);
        event.value = None;
    } else if event.r#type.eq_ignore_ascii_case(IMPRESSION_TYPE) {
        // A log may call all its rows impressions. This one gets the default type instead.
        event.r#type.clear();
    }
    Ok(())
}
