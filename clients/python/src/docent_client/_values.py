"""Converts Python values to those of the HTTP API. A value that cannot be converted raises `ValueError`.

The functions accept the scalars of NumPy and pandas without importing either. Those that return `None` do so for a
missing value: `None`, NaN, `pandas.NA` or `pandas.NaT`.
"""

import math
from collections.abc import Iterable, Mapping
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, SupportsIndex, TypeAlias
from urllib.parse import quote
from uuid import UUID

Id: TypeAlias = str | SupportsIndex | UUID
"""The id of a user, an item, an event or a session. `42` and `"42"` are the same id."""

Time: TypeAlias = datetime | date | str | float
"""A time, ISO 8601 text, or a number of seconds or milliseconds since 1970. A time without a zone is in UTC."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
# From here on, several integers share one float.
MAX_EXACT_FLOAT = 2**53
# An event's value is stored in 32 bits.
_MAX_EVENT_VALUE = 3.4e38
_MAX_POSITION = 2**32 - 1


def to_builtin(value: Any) -> Any:
    """Replaces a missing value with `None`, and a NumPy value, an enum or a decimal with the built-in equivalent."""
    if value is None or type(value) in (str, int):
        return value
    if isinstance(value, float):
        return None if math.isnan(value) else float(value)
    type_name = type(value).__name__
    if type_name in ("NAType", "NaTType"):
        return None
    if type_name == "datetime64":
        return value.astype("datetime64[ms]").item()
    if isinstance(value, Enum):
        return to_builtin(value.value)
    if isinstance(value, Decimal):
        is_integer = value.is_finite() and value == value.to_integral_value()
        return int(value) if is_integer else to_builtin(float(value))
    if hasattr(value, "tolist"):
        builtin = value.tolist()
        return to_builtin(builtin) if isinstance(builtin, float) else builtin
    return value


def to_text(value: object) -> str | None:
    """Converts an id or a name. Empty text counts as missing."""
    value = to_builtin(value)
    if value is None or value == "":
        return None
    if isinstance(value, str | int | UUID) and not isinstance(value, bool):
        return str(value)
    if isinstance(value, float):
        # pandas turns a column of integers into floats as soon as one is missing.
        if value.is_integer() and abs(value) < MAX_EXACT_FLOAT:
            return str(int(value))
        raise ValueError("a float with a fraction or more than 15 digits is not exact; use a string or an integer")
    raise ValueError(f"must be a string or an integer, not {type(value).__name__}")


def to_id(value: object) -> str:
    """Converts an id that is required."""
    text = to_text(value)
    if text is None:
        raise ValueError("the id is missing or empty")
    return text


def quote_id(value: Id) -> str:
    """Returns an id as one segment of a path, for `Client.request`."""
    # Dots are encoded too, because URL parsers remove the segments `.` and `..`.
    return quote(to_id(value), safe="").replace(".", "%2E")


def to_event_value(value: object) -> float | None:
    """Converts the number that qualifies an event."""
    if type(value) is float and abs(value) <= _MAX_EVENT_VALUE:
        return value  # The usual case, which a large frame has a million times.
    value = to_builtin(value)
    if value is None or value == "":
        return None
    if isinstance(value, str):
        return to_event_value(_parse_number(value))
    if not isinstance(value, int | float):
        raise ValueError(f"must be a number, not {type(value).__name__}")
    if abs(value) > _MAX_EVENT_VALUE:
        raise ValueError(f"must be from -{_MAX_EVENT_VALUE} to {_MAX_EVENT_VALUE}")
    return float(value)


def _parse_number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise ValueError("must be a number, but is other text") from None


def to_position(value: object) -> int | None:
    """Converts an item's position in a list."""
    number = to_event_value(value)
    if number is None:
        return None
    if not number.is_integer() or not 1 <= number <= _MAX_POSITION:
        raise ValueError("must be a whole number, counted from 1")
    return int(number)


def to_milliseconds(value: object) -> int | None:
    """Converts a time to milliseconds since 1970."""
    value = to_builtin(value)
    if value is None or value == "":
        return None
    if isinstance(value, int | float) and not isinstance(value, bool):
        return _number_to_milliseconds(value)
    if isinstance(value, str):
        return _text_to_milliseconds(value.strip())
    if isinstance(value, datetime):
        return (_with_zone(value) - _EPOCH) // _MILLISECOND
    if isinstance(value, date):
        return (value - _EPOCH.date()) // _MILLISECOND
    raise ValueError(f"must be a time, ISO 8601 text or a number, not {type(value).__name__}")


def _number_to_milliseconds(number: float) -> int:
    """Infers the unit from the magnitude, as `docent import` does. 10^11 seconds after 1970 is the year 5138."""
    magnitude = abs(number)
    if 1970_01_01 <= number <= 2099_12_31 and number == int(number):
        try:
            return (date.fromisoformat(str(int(number))) - _EPOCH.date()) // _MILLISECOND
        except ValueError:
            pass  # The eight digits are not a date, so they are seconds.
    if magnitude < 1e11:
        return round(number * 1000)
    if magnitude < 1e14:
        return round(number)
    if magnitude < 1e17:
        return round(number / 1e3)
    if magnitude < 1e19:
        return round(number / 1e6)
    raise ValueError("the number is too large to be a time")


def _text_to_milliseconds(text: str) -> int | None:
    if text.replace(".", "", 1).isdecimal():
        return _number_to_milliseconds(float(text))
    try:
        return to_milliseconds(datetime.fromisoformat(text.removesuffix(" UTC")))
    except ValueError:
        raise ValueError("the text is not an ISO 8601 time, such as 2026-03-01T20:15:00Z") from None


def _with_zone(time: datetime) -> datetime:
    return time.replace(tzinfo=UTC) if time.tzinfo is None else time


def to_json(value: object) -> Any:
    """Returns a deep copy that has only JSON's types. Times become RFC 3339 text."""
    value = to_builtin(value)
    if isinstance(value, float) and math.isinf(value):
        raise ValueError("a number must be finite")
    if value is None or isinstance(value, int | float):
        return value
    if isinstance(value, str | UUID):
        return str(value)
    if isinstance(value, datetime):
        return _with_zone(value).astimezone(UTC).isoformat().replace("+00:00", "Z")
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, Mapping):
        return {str(key): to_json(entry) for key, entry in value.items()}
    if isinstance(value, Iterable) and not isinstance(value, bytes | bytearray):
        return [to_json(entry) for entry in value]
    raise ValueError(f"a value of the type {type(value).__name__} cannot be sent; convert it to text or a number")


def to_json_object(value: object) -> dict[str, Any] | None:
    """Converts a context or a set of attributes."""
    converted = to_json(value)
    if converted is not None and not isinstance(converted, dict):
        raise ValueError(f"must be a dictionary, not {type(value).__name__}")
    return converted


def without_none(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the fields that have a value."""
    return {name: value for name, value in fields.items() if value is not None}


def merge_patch(target: object, patch: object) -> Any:
    """Returns `target` with a JSON merge patch (RFC 7396): dictionaries are merged, and `None` removes a key."""
    if not isinstance(patch, dict):
        return patch
    merged = dict(target) if isinstance(target, dict) else {}
    for name, value in patch.items():
        if value is None:
            merged.pop(name, None)
        else:
            merged[name] = merge_patch(merged.get(name), value)
    return merged
