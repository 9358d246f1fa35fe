"""Creates the tokens with which a browser acts for one user. The format is described in Docent's guide to browsers."""

import base64
import hmac
import json
import re
import time
from collections.abc import Mapping, Sequence
from datetime import timedelta

from ._values import Id, to_id

_SIGNING_KEY_PATTERN = re.compile(r"docent_sig_(?P<key_id>[0-9a-f]+)_[0-9a-f]{64}")
_MAX_LIFETIME_S = 24 * 3600
_MAX_TOKEN_BYTES = 4096


def create_user_token(
    signing_key: str, user_id: Id, *, expires_in: float | timedelta = 900, scenarios: Sequence[str] | None = None
) -> str:
    """Returns a JSON Web Token for one user, without calling the cluster.

    Args:
        signing_key: What `docent keys create --signing` printed. Keep it on your servers.
        user_id: The only user for whom the token acts.
        expires_in: The lifetime, from 1 second to 24 hours. A single token cannot be revoked, so keep it short.
        scenarios: If given, each request for a list must name one of these.

    Raises:
        ValueError: The key is not a signing key, or no node would accept the token.
    """
    signing_key = signing_key.strip()
    key_parts = _SIGNING_KEY_PATTERN.fullmatch(signing_key)
    if key_parts is None:
        raise ValueError("this is not a signing key; create one with `docent keys create --signing`")
    lifetime_s = expires_in.total_seconds() if isinstance(expires_in, timedelta) else expires_in
    if not 1 <= lifetime_s <= _MAX_LIFETIME_S:
        raise ValueError("expires_in must be from 1 second to 24 hours")
    if isinstance(scenarios, str):
        raise TypeError("scenarios must be a list of names")

    header = {"alg": "HS256", "typ": "JWT", "kid": key_parts["key_id"]}
    claims: dict[str, object] = {"sub": to_id(user_id), "exp": int(time.time() + lifetime_s)}
    if scenarios is not None:
        claims["scenarios"] = list(scenarios)
    signed_text = f"{_encode_json(header)}.{_encode_json(claims)}"
    signature = hmac.digest(signing_key.encode(), signed_text.encode(), "sha256")
    token = f"{signed_text}.{_encode_base64(signature)}"
    if len(token) > _MAX_TOKEN_BYTES:
        raise ValueError(f"the token would have more than {_MAX_TOKEN_BYTES} bytes; name fewer scenarios")
    return token


def _encode_json(fields: Mapping[str, object]) -> str:
    return _encode_base64(json.dumps(fields, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode())


def _encode_base64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
