//! Requests for a user's other lists: items to buy again, items bought together, reserved positions and search hits.
//!
//! Each row of a page is an operation of its own, so every checker of a single response also checks the rows.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A request for one list that is shown to a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UserListCall {
    pub user: String,
    pub list: UserListKind,
    /// Number of items requested.
    pub n: u32,
    /// The id of the page of which this list is a row, unique within the run. The rows of a page are sent in one
    /// request, and are recorded from top to bottom with identical times.
    #[serde(default)]
    pub page: Option<String>,
}

/// The kind of list that a [`UserListCall`] requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum UserListKind {
    /// The user's earlier purchases.
    BuyAgain {},
    /// The items that are bought in the same orders as `item`.
    BoughtTogether { item: String },
    /// The user's recommendations, with half of the positions reserved for `items`.
    WithReserve { items: BTreeSet<String> },
    /// The user's recommendations, reordered by a boost formula.
    WithFormula {},
    /// A search engine's hits with descending scores, personalized and without the items that the user has seen.
    Search { items: BTreeSet<String> },
}

impl UserListKind {
    /// Returns true if the list falls back to popular items without the user's history. The other lists then fail
    /// with the error kind `unavailable`.
    pub fn is_backfilled(&self) -> bool {
        matches!(self, UserListKind::WithReserve { .. } | UserListKind::WithFormula {} | UserListKind::Search { .. })
    }
}

impl UserListCall {
    /// Returns the calls of one request for `user`: a page with one row for each of `lists`, or a plain request if
    /// there is only one.
    pub fn for_request(user: &str, lists: &[UserListKind], n: u32, page_id: &str) -> Vec<UserListCall> {
        let page = (lists.len() > 1).then(|| page_id.to_owned());
        let to_call =
            |list: &UserListKind| UserListCall { user: user.to_owned(), list: list.clone(), n, page: page.clone() };
        lists.iter().map(to_call).collect()
    }

    /// Returns the body of `POST /v1/recommend` for this list alone.
    pub fn request_body(&self) -> Value {
        let mut body = self.row_body();
        body["user_id"] = json!(self.user);
        body
    }

    /// Returns the body of `POST /v1/recommend:rows` for the rows of one user's page.
    pub fn page_body(rows: &[&UserListCall]) -> Value {
        let bodies: Vec<Value> = rows.iter().map(|row| row.row_body()).collect();
        json!({ "user_id": rows.first().map(|row| &row.user), "rows": bodies })
    }

    /// Returns true if this kind of error says that the model version has not learned from orders. That is a valid
    /// response to a request for items bought together.
    pub fn is_absent_on_error(&self, error_kind: &str) -> bool {
        matches!(self.list, UserListKind::BoughtTogether { .. }) && error_kind == "conflict"
    }

    fn row_body(&self) -> Value {
        match &self.list {
            UserListKind::BuyAgain {} => json!({ "n": self.n, "list": "buy_again" }),
            UserListKind::BoughtTogether { item } => {
                json!({ "n": self.n, "list": "bought_together", "item_ids": [item] })
            }
            UserListKind::Search { items } => {
                let scores: Vec<usize> = (0..items.len()).rev().collect();
                json!({ "n": self.n, "candidates": items, "candidate_scores": scores, "include_seen": false })
            }
            UserListKind::WithFormula {} => {
                json!({ "n": self.n, "boost_formula": "default(decay(age(published), 7d), 5) / (1 + abs(popularity))" })
            }
            UserListKind::WithReserve { items } => {
                json!({ "n": self.n, "reserve": [{ "filter": format!("id in {}", json!(items)), "share": 0.5 }] })
            }
        }
    }
}
