#!/usr/bin/env bash
# The object_store crate, through its Python bindings obstore 0.12.1.
#
# Behaviour: the default retry policy reads as exponential backoff from 100 ms to 15 s, with 10 retries within 3 minutes.
# Doubling would take 70 s. But each delay is a random one between the first delay and twice the previous one, so delays
# hardly grow, and a request to a server that is restarting fails after about 3 s.
# Seen: nine requests to a closed port gave up "after 10 retries" in a median of 2 to 4 s.
# What to do: raise the backoff's base. With 10, delays reach their maximum after a few retries.
#
# Needs python3 with pip, and PyPI. Exit status 1 when this is no longer so.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$(dirname "$0")/../.ci/pip" "$work" obstore==0.12.1
PYTHONPATH="$work" python3 - <<'PYTHON'
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from obstore.store import S3Store

store = S3Store("lake", endpoint="http://127.0.0.1:1", skip_signature=True, client_options={"allow_http": True})


def seconds_until_failure(_):
    start = time.monotonic()
    try:
        store.get("events.parquet")
    except Exception as error:
        assert "after 10 retries" in str(error), error
    return time.monotonic() - start


with ThreadPoolExecutor(9) as pool:
    median = statistics.median(pool.map(seconds_until_failure, range(9)))
print(f"10 retries took a median of {median:.1f} s")
raise SystemExit(0 if median < 20 else 1)
PYTHON
