#!/usr/bin/env bash
# segment-analytics-python 2.4.0 and rudder-sdk-python 2.1.9, the Python SDKs of Segment and RudderStack.
#
# Behaviour: a property that is not a finite number, such as a gap in a data frame, is sent as the bare word NaN or
# Infinity. The SDK reports success for the call, but the body of its whole batch is then not JSON, so a strict collector
# refuses the other calls in it too.
# Seen: both bodies contain `"tax": NaN` and `"limit": Infinity`, next to a second, ordinary call.
# What to do: let a collector read these words as null.
#
# Needs python3 with pip, and PyPI. Exit status 1 when this is no longer so.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m pip install --quiet --disable-pip-version-check --root-user-action ignore --target "$work" \
  segment-analytics-python==2.4.0 rudder-sdk-python==2.1.9
PYTHONPATH="$work" no_proxy=127.0.0.1 python3 - <<'PYTHON'
import gzip
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import rudderstack.analytics
import segment.analytics

bodies = []


class Recorder(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        bodies.append((gzip.decompress(body) if self.headers["Content-Encoding"] else body).decode())
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


server = HTTPServer(("127.0.0.1", 0), Recorder)
threading.Thread(target=server.serve_forever, daemon=True).start()
for sdk in (segment.analytics, rudderstack.analytics):
    client = sdk.Client("key", host=f"http://127.0.0.1:{server.server_port}", upload_interval=3)
    is_queued, _ = client.track("ann", "Order Completed", {"tax": float("nan"), "limit": float("inf")})
    client.track("bob", "Product Viewed", {"product_id": "lamp"})
    client.flush()
    body = bodies.pop()
    assert is_queued and '"tax": NaN, "limit": Infinity' in body and "Product Viewed" in body, body
    print(f'{sdk.__name__}: the batch contains "tax": NaN, "limit": Infinity')
PYTHON
