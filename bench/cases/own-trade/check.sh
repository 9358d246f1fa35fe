#!/bin/sh
# A case for `make ablation`. Job seekers click on the offers of their trade. All offers that cooks clicked on have
# closed, and a new cook should get the new ones. Exits with 1 if they do not, and with 2 if the setup fails.
set -u
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT
cd "$directory" || exit 2

python3 - <<'END' || exit 2
import random
import time
from pathlib import Path

random.seed(1)
now = int(time.time())
items = ["item_id,categories,expires_at"]
users = ["user_id,trade", "newcomer,cook"]
events = ["user_id,item_id,type,timestamp"]
for trade in ["cook", "driver", "nurse", "teacher", "welder"]:
    for offer in range(30):
        is_closed = trade == "cook" and offer < 20
        items.append(f"{trade}-{offer},{trade},{now - 60 if is_closed else now + 86_400}")
    for seeker in range(60):
        users.append(f"{trade}{seeker},{trade}")
        for offer in random.sample(range(20), 6):
            events.append(f"{trade}{seeker},{trade}-{offer},click,{now - random.randrange(3_600, 30 * 86_400)}")
for name, lines in [("items", items), ("users", users), ("events", events)]:
    Path(f"{name}.csv").write_text("\n".join(lines) + "\n")
END
"$DOCENT" import items.csv users.csv events.csv >/dev/null || exit 2
"$DOCENT" train --wait --force >/dev/null || exit 2

curl -fsS "http://$DOCENT_NODES/v1/users/newcomer/recommendations?n=10&deadline_ms=30000" >list || exit 2
count=$(grep -o '"id":"cook' list | wc -l)
echo "offers of the newcomer's trade: $count of 10"
[ "$count" -ge 8 ]
