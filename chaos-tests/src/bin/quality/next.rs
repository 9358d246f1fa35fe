//! `--next`: the next item of each user, leave-one-out over the full catalogue (the protocol of the data README).

use crate::text;
use anyhow::{Context, Result};
use docent_chaos::lab::{Lab, Options};
use docent_chaos::lists::{self, Lists};
use docent_chaos::{data, judge};
use std::fmt::Write as _;

/// Files whose lines begin with a user and an item, and end with a time.
const FILES: [&str; 2] = ["amazon-grocery/interactions.csv", "ml-latest-small/ratings.csv"];

/// Prints HR@10 and NDCG@10 of decayed transitions beside the graph filter, which knows no order; both with their defaults.
pub(crate) fn measure() -> Result<()> {
    for name in FILES {
        let lab = Lab::start(&Options::default())?;
        let [events, train, test, top] = ["events.csv", "train", "test", "top"].map(|name| lab.dir().join(name));
        let mut histories = sequences(name)?;
        let last = histories.iter_mut().map(|(user, items)| (user.clone(), items.split_off(items.len() - 1)));
        lists::write(&test, &last.collect())?;
        lists::write(&train, &histories)?;
        // A second apart, so that equal times keep the order of the protocol.
        let mut csv = "user_id,item_id,timestamp\n".to_owned();
        for (user, items) in &histories {
            (1_700_000_000..).zip(items).try_for_each(|(time, item)| writeln!(csv, "{user},{item},{time}"))?;
        }
        std::fs::write(&events, csv)?;
        lab.docent(&["import", "csv", text(&events)?, "--type", "like"])?;
        for family in ["graph", "transitions"] {
            lab.docent(&["train", "--wait", "--force", "--holdout", "0", "--algorithm", family])?;
            lab.docent(&["export", "recommendations", "-n", "10", "--out", text(&top)?])?;
            let judge::Figures { users, hit_rate, ndcg, .. } = judge::ours(&top, &train, &test, 10)?;
            let off = 1.96 * (hit_rate * (1.0 - hit_rate) / users as f64).sqrt();
            println!("{name:<32} {family:<12} {users} users: HR@10 {hit_rate:.4} +-{off:.4}, NDCG@10 {ndcg:.4}");
        }
    }
    Ok(())
}

/// Each user's items by time, equal times as in the file, without repeats; users with three or more.
fn sequences(name: &str) -> Result<Lists> {
    let file =
        std::fs::read_to_string(data::shared(name).with_context(|| format!("../shared/data/{name} is not here"))?)?;
    let row = |line: &str| {
        let mut fields = line.trim().split([',', '\t']).map(str::to_owned);
        Some((fields.next()?, fields.next()?, fields.next_back()?.parse::<i64>().ok()?))
    };
    let rows = file.lines().skip(1).map(|line| row(line).with_context(|| format!("{name}: {line}")));
    let mut rows: Vec<_> = rows.collect::<Result<_>>()?;
    rows.sort_by_key(|(.., time)| *time);
    let mut lists = Lists::new();
    for (user, item, _) in rows {
        let items = lists.entry(user).or_default();
        if !items.contains(&item) {
            items.push(item);
        }
    }
    lists.retain(|_, items| items.len() >= 3);
    Ok(lists)
}
