//! The rules for lists that a browser requests with a publishable key or a user token.
//!
//! Whoever has such a credential is a stranger. A request may therefore choose a scenario but not change its business
//! rules, and a response holds only what a page displays. [`Principal::authorize_user`] limits the users whom a request
//! can name, and `data::events::browser` has the rules for events.

use crate::RecommendHandlers;
use docent_gateway::data::users::{EventCount, UserAccess};
use docent_gateway::identity::browser::{check_browser_limit, permission_denied, redact_error, refuse_server_field};
use docent_gateway::identity::principal::Principal;
use docent_pipeline::session::SessionToken;
use docent_runtime::Deadline;
use docent_types::Result;
use docent_types::api_key::{REASON_ATTRIBUTE, TEXT_ATTRIBUTE};
use docent_types::limits::MAX_ROWS;
use docent_types::query::{QuerySubject, RecommendRequest, RecommendResponse};
use docent_types::request_options::REQUEST_OPTIONS;
use docent_types::rules::BusinessRules;
use docent_types::user::Consent;

/// The most items that a browser may request with `n`, or send as `candidates`.
const MAX_BROWSER_ITEMS: usize = 100;
/// The most items that a browser may send as `exclude_ids`.
const MAX_BROWSER_EXCLUDED_ITEMS: usize = 1_000;
/// The most requests in a browser's batch.
const MAX_BROWSER_QUERIES: usize = 10;
/// The request options that a browser may set.
const BROWSER_OPTIONS: [&str; 4] = ["n", "window", "shown", "store"];
/// The number of hexadecimal digits in a visitor id of the script tag.
const TAG_VISITOR_ID_DIGITS: usize = 32;

impl RecommendHandlers<'_> {
    /// Checks a request for a list, if the caller is a browser.
    ///
    /// # Errors
    /// `PermissionDenied` for another user, a scenario that the credential lacks, or a field that only servers may set.
    /// `Invalid` above a limit for browsers.
    pub(crate) fn check_browser_request(self, request: &RecommendRequest) -> Result<()> {
        let Some(key) = self.gateway.principal().browser_key() else { return Ok(()) };
        // This names every field, so that a new one does not compile until someone decides whether browsers may set it.
        let RecommendRequest {
            subject,
            // The pipeline checks that the key lists the attribute.
            values,
            viewer: _,
            page_item_id: _,
            product_stand_ins: _,
            used_source_ids: _,
            // The pipeline removes those on items that a browser may not know of.
            pending_events: _,
            user_vector,
            at_ms: _,
            scenario,
            draft_scenario,
            rules,
            context: _,
            candidates,
            candidate_scores: _,
            exclude_ids,
            cursor: _,
            explain,
            features,
            profile,
            deadline_ms,
            session: _,
        } = request;

        if let Some(user_id) = request.user_id() {
            self.gateway.principal().authorize_user(user_id.as_str())?;
        }
        check_scenario(self.gateway.principal(), scenario.as_deref())?;
        if let Some(rule) = first_business_rule(rules) {
            return Err(permission_denied(rule, format!("a browser may not set {rule}; put it into a scenario")));
        }
        refuse_server_field("draft", draft_scenario.is_some())?;
        // A choice of types would let a browser list any part of the user's history.
        let has_history_types = matches!(subject, QuerySubject::History(history) if history.event_types.is_some());
        refuse_server_field("event_types", has_history_types || matches!(subject, QuerySubject::BuyAgain(_, Some(_))))?;
        // The scores for chosen vectors would reveal the imported model.
        refuse_server_field("user_vector", user_vector.is_some())?;
        if *explain && !key.scope.allows_attribute(REASON_ATTRIBUTE) {
            let message = format!("a browser may set explain only if its key lists the attribute {REASON_ATTRIBUTE}");
            return Err(permission_denied("explain", message));
        }
        // A text also matches the words and tags of private attributes, so its matches would reveal those.
        if matches!(subject, QuerySubject::Text(_)) && !key.scope.allows_attribute(TEXT_ATTRIBUTE) {
            let message = format!("a browser may send text only if its key lists the attribute {TEXT_ATTRIBUTE}");
            return Err(permission_denied("text", message));
        }
        refuse_server_field("features", *features)?;
        refuse_server_field("profile", *profile)?;
        refuse_server_field("deadline_ms", *deadline_ms != 0)?;

        check_browser_limit("n", rules.n.unwrap_or(0) as usize, MAX_BROWSER_ITEMS)?;
        let items_per_value = values.as_ref().map_or(0, |values| values.items_per_value as usize);
        check_browser_limit("values.items_per_value", items_per_value, MAX_BROWSER_ITEMS / MAX_ROWS)?;
        check_browser_limit("candidates", candidates.as_ref().map_or(0, Vec::len), MAX_BROWSER_ITEMS)?;
        check_browser_limit("exclude_ids", exclude_ids.len(), MAX_BROWSER_EXCLUDED_ITEMS)
    }

    /// Checks a batch, if the caller is a browser. One refused entry fails all of it, so that the refusal is audited.
    pub(crate) fn check_browser_batch(self, requests: &[Result<RecommendRequest>]) -> Result<()> {
        if !self.gateway.principal().is_browser() {
            return Ok(());
        }
        check_browser_limit("queries", requests.len(), MAX_BROWSER_QUERIES)?;
        for (index, request) in requests.iter().enumerate() {
            let Ok(request) = request else { continue };
            self.check_browser_request(request)
                .map_err(|error| error.with_field_prefix(&format!("queries[{index}]")))?;
        }
        Ok(())
    }

    /// Returns true if a page may be told to replace this id of a merged visitor. The id must look like
    /// the script tag's, which nobody can guess, and the account must have no opt-out, which a new id would escape.
    pub(crate) async fn may_renew_visitor(self, visitor: &str, deadline: Deadline) -> bool {
        if visitor.len() != TAG_VISITOR_ID_DIGITS || !visitor.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return false;
        }
        let Ok(user_id) = self.gateway.id_translator().identify_user(visitor) else { return false };
        // A failed read must not cost the rows. The visitor's next page asks again.
        let deadline = deadline.at_most(deadline.remaining() / 2);
        let person = UserAccess::new(self.gateway).read_person(&user_id, EventCount::Skipped, deadline).await;
        matches!(person, Ok(Some(person)) if person.consent == Consent::default())
    }

    /// Removes from the result of a request what a browser may not see, if the caller is one.
    pub(crate) fn redact_for_browser(self, result: Result<RecommendResponse>) -> Result<RecommendResponse> {
        let Some(key) = self.gateway.principal().browser_key() else { return result };
        let mut response = result.map_err(redact_error)?;
        // Warnings name attributes, caps and the pinned items that were left out.
        response.warnings.clear();
        // Log positions would show how many writes a shard receives, and whether it stored an event.
        response.session = SessionToken::parse(Some(&response.session))?.without_log_position().encode();
        for recommended in response.all_items_mut() {
            // Of an explanation, a page gets only the main reason. A factor could be a private value such as a margin.
            recommended.reasons.clear();
            recommended.formula_factor = None;
            if let Some(item) = &mut recommended.item {
                item.attributes.retain(|name, _| key.scope.allows_attribute(name));
            }
        }
        Ok(response)
    }
}

/// Checks the scenario against both the key's list and the token's. A request without a scenario has no filter, so it
/// is refused wherever scenarios are limited.
fn check_scenario(principal: &Principal, scenario: Option<&str>) -> Result<()> {
    let of_key = principal.key().map(|key| &key.scope.scenarios).filter(|names| !names.is_empty());
    let of_token = principal.user_token().and_then(|token| token.scenarios.as_ref());
    for allowed in [of_key, of_token].into_iter().flatten() {
        if !allowed.iter().any(|name| Some(name.as_str()) == scenario) {
            let message = format!("this credential needs one of these scenarios: [{}]", allowed.join(", "));
            return Err(permission_denied("scenario", message));
        }
    }
    Ok(())
}

/// Returns the name of a rule that is set, other than the [`BROWSER_OPTIONS`].
fn first_business_rule(rules: &BusinessRules) -> Option<&'static str> {
    let mut options = REQUEST_OPTIONS.iter().filter(|option| !BROWSER_OPTIONS.contains(&option.name));
    if let Some(option) = options.find(|option| option.get(rules).is_some()) {
        return Some(option.name);
    }
    let lists = [
        ("boost", rules.boost.is_some()),
        ("pins", rules.pins.is_some()),
        ("reserve", rules.reserve.is_some()),
        ("caps", rules.caps.is_some()),
        ("filters", rules.filters.is_some()),
    ];
    lists.into_iter().find(|(_, is_set)| *is_set).map(|(name, _)| name)
}
