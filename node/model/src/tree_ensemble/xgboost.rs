//! Reads the model of XGBoost, which has the same fields in JSON and in UBJSON. Its parameters are strings.

use super::TreeFileError::{self, Unsupported};
use super::tree::{DecisionTree, FileNode, SplitRule};
use super::{MAX_NODES, MAX_TREES, TreeEnsemble, malformed, ubjson};
use crate::arithmetic::ln;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::str::FromStr;

#[derive(Deserialize)]
struct ModelFile {
    learner: Option<Learner>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Learner {
    attributes: Parameters,
    learner_model_param: Parameters,
    objective: Parameters,
    feature_names: BoundedList<String>,
    gradient_booster: Booster,
}

/// The fields that matter in any of the file's groups of parameters.
#[derive(Default, Deserialize)]
struct Parameters {
    name: Option<String>,
    base_score: Option<String>,
    best_iteration: Option<String>,
    num_class: Option<String>,
    num_target: Option<String>,
    num_parallel_tree: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Booster {
    name: String,
    model: BoosterModel,
    /// In XGBoost 3.2 and earlier, a DART booster wraps an ordinary one and holds the weights itself.
    gbtree: Option<Box<Booster>>,
    weight_drop: BoundedList<f32>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct BoosterModel {
    gbtree_model_param: Parameters,
    trees: BoundedList<XgboostTree, MAX_TREES>,
    /// The weight of each tree of a DART model.
    weight_drop: BoundedList<f32>,
}

/// One tree, with an entry for each node in each list.
#[derive(Default, Deserialize)]
#[serde(default)]
struct XgboostTree {
    left_children: BoundedList<i32>,
    right_children: BoundedList<i32>,
    split_indices: BoundedList<u32>,
    /// A split's threshold, or a leaf's value.
    split_conditions: BoundedList<f32>,
    split_type: BoundedList<u8>,
    default_left: BoundedList<u8>,
    sum_hessian: BoundedList<f32>,
}

/// A list whose decoding stops at a limit, because its entries can be much larger in memory than in the file.
#[derive(Default)]
struct BoundedList<T, const LIMIT: usize = MAX_NODES>(Vec<T>);

impl<'de, T: Deserialize<'de>, const LIMIT: usize> Deserialize<'de> for BoundedList<T, LIMIT> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self(Vec::new()))
    }
}

impl<'de, T: Deserialize<'de>, const LIMIT: usize> Visitor<'de> for BoundedList<T, LIMIT> {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some(entry) = entries.next_element()? {
            if self.0.len() == LIMIT {
                return Err(A::Error::custom(format!(
                    "it exceeds the limit of {MAX_TREES} trees or {MAX_NODES} nodes"
                )));
            }
            self.0.push(entry);
        }
        Ok(self)
    }
}

pub(super) fn parse(file: &[u8]) -> Result<TreeEnsemble, TreeFileError> {
    // Both encodings start with a brace. In UBJSON, a letter for the type of the first key's length follows.
    let decoded: ModelFile = if file.get(1).is_some_and(u8::is_ascii_alphabetic) {
        ubjson::from_slice(file).map_err(malformed)?
    } else {
        serde_json::from_slice(file).map_err(malformed)?
    };
    let learner = decoded.learner.ok_or(TreeFileError::UnknownFormat)?;
    let booster = &learner.gradient_booster;
    if booster.name == "gblinear" {
        return Err(Unsupported("a linear booster (gblinear)"));
    }
    if parse_number(&learner.learner_model_param.num_class, 1)? > 1 {
        return Err(Unsupported("several classes (multiclass)"));
    }
    if parse_number(&learner.learner_model_param.num_target, 1)? > 1 {
        return Err(Unsupported("several targets (multi-output)"));
    }
    let (model, weights) = match &booster.gbtree {
        Some(wrapped) => (&wrapped.model, &booster.weight_drop.0),
        None => (&booster.model, &booster.model.weight_drop.0),
    };
    if !weights.is_empty() && weights.len() != model.trees.0.len() {
        return Err(malformed("weight_drop does not have one weight for each tree"));
    }

    // After early stopping, the file still has the trees of the later rounds.
    let round_count = parse_number(&learner.attributes.best_iteration, usize::MAX)?.saturating_add(1);
    let tree_count = round_count.saturating_mul(parse_number(&model.gbtree_model_param.num_parallel_tree, 1)?);
    let base_score = raw_base_score(&learner)?;
    let mut ensemble = TreeEnsemble::without_trees(learner.feature_names.0, base_score)?;
    for (index, tree) in model.trees.0.iter().take(tree_count).enumerate() {
        if tree.split_type.0.contains(&1) {
            return Err(Unsupported("categorical splits"));
        }
        let weight = weights.get(index).copied().unwrap_or(1.0);
        ensemble.push(DecisionTree::build(0, &|id| tree.node(usize::try_from(id).ok()?, weight))?)?;
    }
    Ok(ensemble)
}

/// Parses a parameter that is a number, or a list of one number.
fn parse_number<T: FromStr>(parameter: &Option<String>, default: T) -> Result<T, TreeFileError> {
    let Some(text) = parameter else { return Ok(default) };
    text.trim_matches(['[', ']']).parse().map_err(|_| malformed(format!("`{text:.32}` is not a valid parameter")))
}

/// Converts the base score, which is stored on the scale of the labels, to the scale of the leaves.
fn raw_base_score(learner: &Learner) -> Result<f32, TreeFileError> {
    let stored: f32 = parse_number(&learner.learner_model_param.base_score, 0.5)?;
    let odds = match learner.objective.name.as_deref().unwrap_or_default() {
        "rank:ndcg" | "rank:map" | "rank:pairwise" | "binary:logitraw" | "binary:hinge" => return Ok(stored),
        "reg:squarederror" | "reg:absoluteerror" | "reg:pseudohubererror" => return Ok(stored),
        "binary:logistic" | "reg:logistic" => stored / (1.0 - stored),
        "count:poisson" | "reg:gamma" | "reg:tweedie" => stored,
        other => return Err(TreeFileError::UnsupportedObjective(other.to_owned())),
    };
    if odds <= 0.0 || !odds.is_finite() {
        return Err(malformed("base_score is out of range for the objective"));
    }
    Ok(ln(f64::from(odds)) as f32)
}

impl XgboostTree {
    fn node(&self, index: usize, tree_weight: f32) -> Option<FileNode> {
        let left = *self.left_children.0.get(index)?;
        let condition = *self.split_conditions.0.get(index)?;
        if left < 0 {
            let weight = self.sum_hessian.0.get(index).copied().unwrap_or(1.0);
            return Some(FileNode::Leaf { value: tree_weight * condition, weight });
        }
        let rule = SplitRule {
            column: u8::try_from(*self.split_indices.0.get(index)?).ok()?,
            // XGBoost sends a value that equals the condition to the right.
            threshold: condition.next_down(),
            missing_goes_right: *self.default_left.0.get(index)? == 0,
        };
        Some(FileNode::Split { rule, children: [left, *self.right_children.0.get(index)?] })
    }
}
