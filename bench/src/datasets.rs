//! Train/test splits of datasets. A split comes from a known public dataset, from a directory, or from the generator.

use crate::dataset_dir;
use anyhow::{Context, Result, bail, ensure};
use docent_chaos::item_lists::{self, ItemLists, read};
use docent_chaos::test_cluster;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A training set and a test set, each stored as a file with lines of the form `user item item ...`.
#[derive(Clone, Debug)]
pub(crate) struct DatasetSplit {
    pub(crate) name: String,
    /// Items that each user has seen; none of them may be recommended.
    pub(crate) train: PathBuf,
    /// Held-out items against which recommendations are scored.
    pub(crate) test: PathBuf,
    /// Arguments for `docent import`.
    pub(crate) import_args: Vec<String>,
    /// The `docent evaluate --split` value for tuning. It matches the way the test set was split off.
    pub(crate) holdout_split: &'static str,
    /// Whether this is gowalla, the dataset that the acceptance thresholds apply to.
    pub(crate) is_gowalla: bool,
}

/// The public datasets for which an evaluation protocol is defined.
pub(crate) const KNOWN_DATASETS: [&str; 3] = ["gowalla", "citeulike", "ml-latest-small"];

/// The fraction of ratings that fall before the cut-off time of the temporal split.
const TRAIN_FRACTION: f64 = 0.8;

impl DatasetSplit {
    /// Returns gowalla's split. If `generated` is set or this machine lacks gowalla, generates a dataset in `dir`
    /// instead.
    pub(crate) fn gowalla_or_generated(dir: &Path, generated: bool) -> Result<DatasetSplit> {
        if generated {
            return DatasetSplit::generate(dir);
        }
        match dataset_dir::find_path("gowalla") {
            Some(_) => DatasetSplit::from_name(dir, "gowalla"),
            None => {
                println!(
                    "{}; running on generated data, without pass thresholds",
                    dataset_dir::missing_message("gowalla")
                );
                DatasetSplit::generate(dir)
            }
        }
    }

    /// Returns the split for one of [`KNOWN_DATASETS`], or for a directory containing `train.txt` and `test.txt`. Any
    /// converted files are written to `dir`.
    pub(crate) fn from_name(dir: &Path, name: &str) -> Result<DatasetSplit> {
        if KNOWN_DATASETS.contains(&name) {
            let source_dir = dataset_dir::require_path(name)?;
            return match name {
                "citeulike" => DatasetSplit::citeulike(&source_dir, dir),
                "ml-latest-small" => DatasetSplit::movielens(&source_dir, dir),
                _ => DatasetSplit::from_directory(&source_dir, name),
            };
        }
        let source_dir = Path::new(name);
        ensure!(source_dir.is_dir(), "{name} is neither one of {} nor a directory", KNOWN_DATASETS.join(", "));
        DatasetSplit::from_directory(source_dir, name)
    }

    /// Returns the split stored in a directory's `train.txt` and `test.txt`.
    fn from_directory(source_dir: &Path, name: &str) -> Result<DatasetSplit> {
        let train = source_dir.join("train.txt");
        let test = source_dir.join("test.txt");
        ensure!(train.is_file() && test.is_file(), "{} has no train.txt and test.txt", source_dir.display());
        let import_args = vec!["adjacency".to_owned(), path_to_string(&train)?];
        Ok(DatasetSplit {
            name: name.to_owned(),
            train,
            test,
            import_args,
            holdout_split: "random",
            is_gowalla: name == "gowalla",
        })
    }

    /// Converts CiteULike's warm-item split, in which the publishers divided the user-item pairs at random.
    fn citeulike(source_dir: &Path, dir: &Path) -> Result<DatasetSplit> {
        item_lists::write(&dir.join("train.txt"), &read_csv_pairs(&source_dir.join("warm_emb.csv"))?)?;
        item_lists::write(&dir.join("test.txt"), &read_csv_pairs(&source_dir.join("warm_test.csv"))?)?;
        Ok(DatasetSplit { is_gowalla: false, ..DatasetSplit::from_directory(dir, "citeulike, warm items")? })
    }

    /// Splits MovieLens by time. The oldest 80 % of the ratings are the training set. The test set holds the later
    /// ratings of 3.5 or more by users who occur in the training set.
    fn movielens(source_dir: &Path, dir: &Path) -> Result<DatasetSplit> {
        let path = source_dir.join("ratings.csv");
        let text = std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let mut ratings = Vec::new();
        for line in text.lines().skip(1) {
            let fields: Vec<&str> = line.trim().split(',').collect();
            let [user, item, value, time] = fields[..] else { bail!("{}: {line}", path.display()) };
            ratings.push((time.parse::<i64>()?, user.to_owned(), item.to_owned(), value.parse::<f64>()?));
        }
        let mut times: Vec<i64> = ratings.iter().map(|rating| rating.0).collect();
        times.sort_unstable();
        let cutoff_time = times[(times.len() as f64 * TRAIN_FRACTION) as usize];
        let mut train = ItemLists::new();
        let mut test = ItemLists::new();
        let mut events = "user_id,item_id,timestamp,value\n".to_owned();
        for (time, user, item, value) in &ratings {
            if *time < cutoff_time {
                writeln!(events, "{user},{item},{time},{value}")?;
                train.entry(user.clone()).or_default().push(item.clone());
            } else if *value >= 3.5 {
                test.entry(user.clone()).or_default().push(item.clone());
            }
        }
        // Drop users without training data, because no model can predict what they like.
        test.retain(|user, _| train.contains_key(user));
        item_lists::write(&dir.join("train.txt"), &train)?;
        item_lists::write(&dir.join("test.txt"), &test)?;
        let file = dir.join("ratings.csv");
        std::fs::write(&file, events)?;
        let import_args = ["csv", &path_to_string(&file)?, "--type", "rating"].map(str::to_owned).to_vec();
        let name = "ml-latest-small, later ratings of 3.5 and more".to_owned();
        Ok(DatasetSplit { name, import_args, holdout_split: "time", ..DatasetSplit::from_directory(dir, "")? })
    }

    /// Generates a dataset in `dir` and holds out the last fifth of each user's items.
    pub(crate) fn generate(dir: &Path) -> Result<DatasetSplit> {
        let out = dir.join("generated");
        let flags = ["--users", "3000", "--items", "2000", "--events", "150000", "--seed", "7", "--format", "jsonl"];
        let output =
            Command::new(test_cluster::docent_binary()?).arg("generate").args(flags).arg("--out").arg(&out).output()?;
        ensure!(output.status.success(), "docent generate: {}", String::from_utf8_lossy(&output.stderr));
        let mut lists = ItemLists::new();
        for line in std::fs::read_to_string(out.join("events.jsonl"))?.lines() {
            let event: Value = serde_json::from_str(line)?;
            let text = |key: &str| event[key].as_str().map(str::to_owned).with_context(|| format!("no {key}: {line}"));
            let user = text("user_id")?;
            let item = text("item_id")?;
            let items = lists.entry(user).or_default();
            if !items.contains(&item) {
                items.push(item);
            }
        }
        let train = out.join("train.txt");
        let test = out.join("test.txt");
        let (train_lists, test_lists) = item_lists::hold_out(lists);
        item_lists::write(&train, &train_lists)?;
        item_lists::write(&test, &test_lists)?;
        DatasetSplit::from_directory(&out, "generated (3,000 users, 2,000 items)")
    }

    /// Counts the distinct items in the training and test sets together.
    pub(crate) fn count_items(&self) -> Result<usize> {
        let train = read(&self.train)?;
        let test = read(&self.test)?;
        Ok(train.values().chain(test.values()).flatten().collect::<BTreeSet<_>>().len())
    }
}

/// Reads a CSV file of `user,item` lines that follow a header.
fn read_csv_pairs(path: &Path) -> Result<ItemLists> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let mut lists = ItemLists::new();
    for line in text.lines().skip(1) {
        let (user, item) = line.split_once(',').with_context(|| format!("{}: {line}", path.display()))?;
        lists.entry(user.to_owned()).or_default().push(item.trim().to_owned());
    }
    Ok(lists)
}

fn path_to_string(path: &Path) -> Result<String> {
    Ok(path.to_str().context("path is not UTF-8")?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_split_has_a_training_item_in_the_same_users_test_set() {
        for name in KNOWN_DATASETS.into_iter().filter(|name| dataset_dir::find_path(name).is_some()) {
            let dir = tempfile::tempdir().unwrap();
            let split = DatasetSplit::from_name(dir.path(), name).unwrap();
            let train = read(&split.train).unwrap();
            let test = read(&split.test).unwrap();
            // Few MovieLens users return after the cut-off time, because most rated everything on a single day.
            assert!(test.len() > 20, "{name}: {} users", test.len());
            for (user, items) in &test {
                let seen: BTreeSet<&String> = train.get(user).into_iter().flatten().collect();
                assert!(items.iter().all(|item| !seen.contains(item)), "{name}: user {user}");
            }
        }
    }
}
