#!/bin/sh
# A case for `make ablation`. Visitors compare five models and buy one, often with its accessory and rarely with a second
# model. "Bought together" should begin with the accessory. Exits with 1 if it does not, and with 2 if the setup fails.
set -u
directory=$(mktemp -d)
trap 'rm -rf "$directory"' EXIT

python3 - >"$directory/events.csv" <<'END' || exit 2
import random
import time

random.seed(1)
print("user_id,item_id,type,timestamp")
for user in range(1_500):
    kind = user % 6
    start = int(time.time()) - random.randrange(86_400, 60 * 86_400)
    models = [f"model-{kind}-{number}" for number in random.sample(range(8), 5)]
    for minute, model in enumerate(models):
        print(f"{user},{model},view,{start + 60 * minute}")
    is_buyer = user % 5 < 3
    for item, probability in [(models[1], 1), (f"accessory-{kind}", 0.4), (models[2], 0.1)]:
        if is_buyer and random.random() < probability:
            print(f"{user},{item},purchase,{start + 400}")
END
"$DOCENT" import "$directory/events.csv" >/dev/null || exit 2
"$DOCENT" train --wait --force >/dev/null || exit 2

curl -fsS "http://$DOCENT_NODES/v1/items/model-[0-5]-[0-7]/bought-together?n=1&deadline_ms=30000" -w '\n' >"$directory/lists" || exit 2
count=$(grep -c '"id":"accessory' "$directory/lists")
echo "lists that begin with the accessory: $count of 48"
[ "$count" -ge 40 ]
