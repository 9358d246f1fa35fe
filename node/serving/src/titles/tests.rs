//! Tests of matching, ranking and the life of a title index.

use super::*;
use docent_types::item::{Item, ItemState};
use futures::executor::block_on;

/// Returns the ids of the matches. `stored` supplies the titles for building the index, which also serve as item ids.
fn search<'a>(index: &TitleIndex, text: &str, stored: impl FnOnce() -> Vec<&'a str>) -> Vec<String> {
    let read_titles = || Ok(stored().into_iter().map(|title| (ItemId::new(title).unwrap(), title.into())).collect());
    let ranks = index.search(block_on(index.acquire_permit()), text, None, 10, read_titles).unwrap();
    ranks.iter().map(|rank| rank.item_id.as_str().to_owned()).collect()
}

fn matches(text: &str, title: &str) -> bool {
    !search(&TitleIndex::default(), text, || vec![title]).is_empty()
}

fn put(index: &TitleIndex, id: &str, title: &str) {
    let item = Item { title: Some(title.to_owned()), ..Item::stub(ItemId::new(id).unwrap()) };
    let items_upserted = vec![ItemState::new(item, false)];
    index.apply_effects(&[ApplyEffects { items_upserted, ..ApplyEffects::default() }]);
}

#[test]
fn spellings_unfinished_words_and_typing_errors_match() {
    for (title, texts) in [
        ("T-LIGHT", &["tlight", "t light", "t-l", "light"][..]),
        ("iPhone15 500 ml", &["iphone 15", "iphone", "500ml"]),
        ("東京の赤い傘", &["東京", "傘", "赤 東京"]),
        ("L'Oréal Café mug", &["cafe", "mugs", "loreal", "l’oreal", "oreal"]),
        ("Childrens 12\" ❤️toy", &["children's toy: 12\""]),
        ("blue candle", &["bue candle", "bluue c", "glue c", "lbue c", "bleu c", "blu c", "lue c", "cnad"]),
        ("Лампа", &["лмапа", "лмпа"]),
    ] {
        for text in texts {
            assert!(matches(text, title), "{text} should match {title}");
        }
    }
    for text in ["", "*", "rug", "1996", "can mug", "cnadel mug", "mug cup", "京東"] {
        assert!(!matches(text, "candle mug 1995 東京"), "{text} should not match");
    }
}

#[test]
fn whole_words_rank_before_prefixes_and_typing_errors_and_then_short_titles_come_first() {
    let ranked = ["red candle", "a much longer candle", "candlestick", "handle", "handles"];
    assert_eq!(search(&TitleIndex::default(), "candle", || ranked.to_vec()), ranked);
}

#[test]
fn a_write_during_the_build_is_found_without_another_build() {
    let index = TitleIndex::default();
    search(&index, "mug", || {
        put(&index, "mug", "cup");
        vec!["mug"]
    });
    assert_eq!(search(&index, "cup", Vec::new), ["mug"]);
    assert!(search(&index, "mug", Vec::new).is_empty());
    put(&index, "mug", "mug");
    assert_eq!(search(&index, "mug", Vec::new), ["mug"]);
}

#[test]
fn only_many_changed_titles_or_a_long_pause_drop_the_index() {
    let index = TitleIndex::default();
    let titles: Vec<String> = (0..=MAX_CHANGED_TITLES).map(|number| number.to_string()).collect();
    search(&index, "", || titles.iter().map(String::as_str).collect());
    titles.iter().for_each(|title| put(&index, title, title));
    index.clear_if_idle(0);
    assert_eq!(search(&index, "999", Vec::new), ["999"]);

    titles.iter().for_each(|title| put(&index, title, "other"));
    assert_eq!(search(&index, "rebuilt", || vec!["rebuilt"]), ["rebuilt"]);

    index.clear_if_idle(0);
    index.clear_if_idle(MAX_IDLE_MS + 1);
    assert!(search(&index, "rebuilt", Vec::new).is_empty());
}
