//! Tests each library's conventions on handwritten files. `bench/ranker_files.py` compares with the real libraries.

use super::*;
use serde_json::{Value, json};

const NAN: f32 = f32::NAN;

const LIGHTGBM: &str = "tree
num_tree_per_iteration=1
feature_names=a b_c unused

Tree=0
split_feature=0 1
threshold=0.1 -1
decision_type=8 2
left_child=-1 -2
right_child=1 -3
leaf_value=1 2 4
leaf_count=6 1 1
is_linear=0

Tree=1
leaf_value=10

end of trees
";

/// Returns a model of two trees, each of which gives 1 below 0.1 and 2 from there on.
fn xgboost() -> Value {
    let tree = json!({
        "left_children": [1, -1, -1], "right_children": [2, -1, -1], "split_indices": [0, 0, 0],
        "split_conditions": [0.1, 1.0, 2.0], "default_left": [0, 0, 0], "split_type": [0, 0, 0],
    });
    json!({
        "attributes": {},
        "feature_names": ["a"],
        "gradient_booster": { "name": "gbtree", "model": { "trees": [tree, tree] } },
        "learner_model_param": { "base_score": "[5E-1]", "num_class": "0", "num_target": "1" },
        "objective": { "name": "rank:ndcg" },
    })
}

fn ubjson_string(text: &str) -> Vec<u8> {
    [&b"L"[..], &(text.len() as u64).to_be_bytes(), text.as_bytes()].concat()
}

fn to_ubjson(value: &Value) -> Vec<u8> {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().flat_map(|(key, value)| [ubjson_string(key), to_ubjson(value)].concat());
            [vec![b'{'], fields.collect(), vec![b'}']].concat()
        }
        Value::Array(entries) if entries.iter().all(Value::is_f64) => {
            let numbers = entries.iter().flat_map(|entry| (entry.as_f64().unwrap() as f32).to_be_bytes());
            [b"[$d#U".to_vec(), vec![entries.len() as u8], numbers.collect()].concat()
        }
        Value::Array(entries) => {
            [b"[#U".to_vec(), vec![entries.len() as u8], entries.iter().flat_map(to_ubjson).collect()].concat()
        }
        Value::String(text) => [vec![b'S'], ubjson_string(text)].concat(),
        integer => vec![b'i', integer.as_i64().unwrap() as u8],
    }
}

/// Parses [`xgboost`] with one field replaced, in both encodings.
fn xgboost_with(pointer: &str, value: Value) -> Result<TreeEnsemble, TreeFileError> {
    let mut learner = xgboost();
    *learner.pointer_mut(pointer).unwrap() = value;
    let file = json!({ "learner": learner });
    let parsed = TreeEnsemble::parse(file.to_string().as_bytes());
    assert_eq!(TreeEnsemble::parse(&to_ubjson(&file)), parsed);
    parsed
}

fn lightgbm_with(old: &str, new: &str) -> Result<TreeEnsemble, TreeFileError> {
    TreeEnsemble::parse(LIGHTGBM.replace(old, new).as_bytes())
}

#[test]
fn lightgbm_compares_in_f64_and_treats_a_new_nan_as_zero() {
    // The nearest `f32` to 0.1 is above it. Three copies fill more than one group of rows.
    let rows = [[0.1_f32.next_down(), 0.0, 0.0], [0.1, -1.0, 0.0], [NAN, -2.0, 0.0], [1.0, NAN, 0.0]].repeat(3);
    assert_eq!(lightgbm_with("\n", "\r\n").unwrap().predict(rows.as_flattened()), [11.0, 12.0, 12.0, 14.0].repeat(3));
    assert_eq!(lightgbm_with("=8 2", "=10 2").unwrap().predict(&rows[2]), [11.0]);
}

#[test]
fn xgboost_sends_the_condition_itself_and_nan_to_the_right() {
    let model = xgboost_with("/learner_model_param/base_score", json!("1E0")).unwrap();
    assert_eq!(model.predict(&[0.1_f32.next_down(), 0.1, NAN]), [3.0, 5.0, 5.0]);
}

#[test]
fn xgboost_scores_follow_the_objective_the_best_round_and_dart_weights() {
    let booster = xgboost()["gradient_booster"].take();
    let weights = json!([0.5, 0.25]);
    for (pointer, value, expected) in [
        ("/objective/name", json!("binary:logistic"), 4.0),
        ("/attributes", json!({ "best_iteration": "0" }), 2.5),
        ("/gradient_booster", json!({ "name": "dart", "gbtree": booster, "weight_drop": weights }), 2.0),
        ("/gradient_booster/model", json!({ "trees": booster["model"]["trees"], "weight_drop": weights }), 2.0),
        ("/gradient_booster/model/trees/0/default_left/0", json!(1), 3.5),
    ] {
        assert_eq!(xgboost_with(pointer, value).unwrap().predict(&[NAN]), [expected], "{pointer}");
    }
}

#[test]
fn features_are_bound_by_name_and_credited_with_their_splits() {
    let model = TreeEnsemble::parse(LIGHTGBM.as_bytes()).unwrap();
    assert_eq!(model.bind(&["a".to_owned()]), Err("b_c".to_owned()));
    let bound = model.bind(&["b c".to_owned(), "a".to_owned()]).unwrap();
    assert_eq!(bound.predict(&[-5.0, 5.0]), [12.0]);
    let mut contributions = [0.0; 2];
    bound.add_contributions(&[-5.0, 5.0], &mut contributions);
    assert_eq!((bound.mean_score(), contributions), (11.5, [-1.0, 1.5]));
}

#[test]
fn an_unusable_file_is_refused_with_its_reason() {
    for (parsed, reason) in [
        (lightgbm_with("=8 2", "=1 2"), "categorical"),
        (lightgbm_with("=8 2", "=6 2"), "zero_as_missing"),
        (lightgbm_with("is_linear=0", "is_linear=1"), "linear_tree"),
        (lightgbm_with("iteration=1", "iteration=3"), "multiclass"),
        (lightgbm_with("tree\n", "tree\naverage_output\n"), "boosting=rf"),
        (lightgbm_with("=a ", "=Column_0 "), "no feature names"),
        (lightgbm_with("unused", "a"), "same name"),
        (lightgbm_with("end of trees", ""), "ends before"),
        (lightgbm_with("=1 2 4", "=1"), "no splits"),
        (lightgbm_with("=10", "=nan"), "a value is beyond"),
        (lightgbm_with("Tree=1", &"Tree=1\nleaf_value=0\n".repeat(MAX_TREES)), "more than 2000 trees"),
        (xgboost_with("/gradient_booster/name", json!("gblinear")), "gblinear"),
        (xgboost_with("/gradient_booster/model/trees/1/split_type/0", json!(1)), "categorical"),
        (xgboost_with("/learner_model_param/num_class", json!("3")), "multiclass"),
        (xgboost_with("/learner_model_param/num_target", json!("2")), "multi-output"),
        (xgboost_with("/objective/name", json!("survival:cox")), "survival:cox"),
        (xgboost_with("/feature_names", json!([])), "no feature names"),
        (TreeEnsemble::parse(br#"{"tree_info": []}"#), "save_model"),
    ] {
        let message = parsed.unwrap_err().to_string();
        assert!(message.contains(reason), "{message}");
    }
}

#[test]
fn cycles_and_deep_nesting_end_in_an_error() {
    let rule = tree::SplitRule { column: 0, threshold: 0.0, missing_goes_right: false };
    let cycle = DecisionTree::build(0, &|_| Some(tree::FileNode::Split { rule, children: [0, 1] }));
    assert!(cycle.unwrap_err().to_string().contains("reached twice"));
    let nested = (0..40).fold(json!(1), |inner, _| json!([inner]));
    assert!(ubjson::from_slice::<Value>(&to_ubjson(&nested)).unwrap_err().to_string().contains("nested"));
}
