"""The rules that OpenAPI cannot express, for which the server may reject a request that the document allows.

Each allowance matches one error by its status, field and message. A rule that a schema could state belongs in
`cluster/api` instead. The README of this folder lists these for users.
"""

import dataclasses
import re


@dataclasses.dataclass(frozen=True)
class Allowance:
    reason: str
    # Regular expressions that are searched in the error's `field` and `message`.
    field: str
    message: str
    status: int = 400
    # A regular expression that is searched in the request's decoded URL and body.
    needs_in_request: str = ""


BYTES = "lengths are limited in bytes, and JSON Schema counts characters"
GRAMMAR = "the text has a grammar of its own, which is not regular"
OPAQUE = "the token is opaque, and only the server can issue it"
STATE = "the rule depends on the state of the cluster, its clock or its speed"
COMPARISON = "JSON Schema cannot compare two values or add them up"
PARAMETERS = "OpenAPI cannot relate two parameters, or a parameter and the body"
NUMBERS = "JSON Schema cannot tell 2^53 from the same number with a decimal point, which may have lost digits"
FILE = "the rule is about the content of a file, which the request holds in Base64"

ALLOWANCES = [
    Allowance(BYTES, "", r"\d+ bytes", needs_in_request=r"[^\x00-\x7f]"),
    Allowance(GRAMMAR, r"(^|\.)(filter|boost_formula|condition)$", r"column \d+: "),
    Allowance(GRAMMAR, r"when\.condition$", r"^a condition tests the request"),
    Allowance(GRAMMAR, r"^options\.time_format$", r"strptime|strftime"),
    Allowance(OPAQUE, r"^cursor$", r"^cursor is (damaged|not from an earlier response)|^cursor belongs to"),
    Allowance(OPAQUE, r"^session$", r"^session is not a token from an earlier response"),
    Allowance(STATE, r"^if-match$", "", status=412),
    Allowance(STATE, "", r"; deadline_ms is only \d+$", status=408),
    Allowance(STATE, r"^at$", r"^at is more than 366 days in the future"),
    Allowance(STATE, r"(^|\.)attributes\.", r"its type is declared in the schema$"),
    Allowance(STATE, r"(^|\.)time_zone$", r"is not a known time zone"),
    Allowance(STATE, r"^warm_from$", r"^version \d+ (was trained with|has a different|goes back to)"),
    Allowance(COMPARISON, r"(^|\.)expires_at$", r"expires_at must be after available_from"),
    Allowance(COMPARISON, r"(^|\.)attributes$", r"^the attribute values have \d+ bytes in total"),
    Allowance(COMPARISON, r"when\.until$", r"^until must be later than from$"),
    Allowance(COMPARISON, r"(^|\.)pins\[", r"is pinned twice$|^two items are pinned"),
    Allowance(COMPARISON, r"(^|\.)reserve\[\d\]\.share$", r"^the shares add up"),
    Allowance(COMPARISON, r"(^|\.)candidate_scores$", r"; send one score for each candidate$"),
    Allowance(COMPARISON, r"^samples", r"a value for each feature$"),
    Allowance(STATE, r"^(data|ids|samples)$", r"32-bit floats for each|^the chunks of a ranker|^a ranker requires"),
    Allowance(COMPARISON, r"^queries$", r"^the batch has \d+ items"),
    Allowance(COMPARISON, r"^space$", r"low must be below high$"),
    Allowance(COMPARISON, r"^arms\[", r"^two arms are named"),
    Allowance(COMPARISON, r"^candidates\[", r"^two candidates are named"),
    Allowance(COMPARISON, r"^refund_types\[", r"cannot be both a purchase and a refund$"),
    Allowance(COMPARISON, r"^types\.", r"with MIN below MAX$|outside the scale|must not be greater than likes_from"),
    Allowance(COMPARISON, r"^types\..*\.undoes$", r"^undoes must name positive event types"),
    Allowance(COMPARISON, r"^features\.", r"is not a declared item attribute|^a feature cannot group items by"),
    Allowance(COMPARISON, r"^goal$", r"is not a positive event type$"),
    Allowance(COMPARISON, r"^series$", r"^series must name two attributes of items"),
    Allowance(COMPARISON, r"^product_attribute$", r"^the product attribute .* has the type"),
    Allowance(COMPARISON, r"^collector$", r"differ only in case or punctuation"),
    Allowance(COMPARISON, r"^data$", r"^data has \d+ bytes, but this chunk of the file must have"),
    Allowance(
        PARAMETERS,
        r"^(at|context|profile|session|exclude_own|include_seen)$",
        r"is for recommendations to a user$",
    ),
    Allowance(PARAMETERS, r"^(item_id|user_id)$", r"does not match the path$"),
    Allowance(PARAMETERS, r"^from$", r"^the period must have"),
    Allowance(COMPARISON, r"^(from|to)$", r"must be a date since 1970"),
    Allowance(PARAMETERS, r"^title$", r"^give either title or prefix"),
    Allowance(PARAMETERS, r"^from$", r"^the visitor and the user are already the same$"),
    Allowance(NUMBERS, "", r"floating point|all written out", needs_in_request=r"9007199254740992\.0"),
    Allowance(FILE, r"^file$", ""),
]


def find_allowance(status, error, request_text):
    """Returns the allowance for the `error` object of a response, or None."""
    for allowance in ALLOWANCES:
        if (
            status == allowance.status
            and re.search(allowance.needs_in_request, request_text)
            and re.search(allowance.field, error.get("field", ""))
            and re.search(allowance.message, error["message"], re.DOTALL)
        ):
            return allowance
    return None
