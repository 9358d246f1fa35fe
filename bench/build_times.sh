#!/usr/bin/env bash
# Usage: bench/build_times.sh REF
# Times a newcomer's commands in a fresh clone of a commit, and then `make test-unit` after an edit of one line.
# It then lists the dearest builds and, with nextest, the longest tests. With HAS_NEXTEST= it uses `cargo test`.
# It needs an otherwise idle machine, and about an hour on two cores.
set -euo pipefail
commit=$(git rev-parse --verify "${1:?name a commit}^{commit}")
directory=$(mktemp -d)
trap 'rm -rf "$directory/clone"' EXIT
echo "The output of make is in $directory/make.log."
git clone --quiet "$(git rev-parse --show-toplevel)" "$directory/clone"
cd "$directory/clone"
git checkout --quiet "$commit"
# Downloads are not part of the times.
.ci/setup build test web
cargo fetch --locked --quiet

export DOCENT_BUILD_TIMES="$directory/builds.txt" NEXTEST_STATUS_LEVEL=pass

time_target() {
  TIMEFORMAT="make $1: %0R s; CPU %0U s user, %0S s system"
  time make "$1" >>"$directory/make.log" 2>&1
}

for target in demo test test-long; do
  time_target "$target"
done
echo "CPU seconds of the dearest builds; all are in $DOCENT_BUILD_TIMES:"
touch "$DOCENT_BUILD_TIMES"
awk '{ printf "%6.1f %s %s (%s)\n", $1 + $2, $3, $4, $5 }' "$DOCENT_BUILD_TIMES" | sort -rn | sed -n 1,20p
echo "Seconds of the longest tests:"
sed -nE 's/^ *PASS \[ *([0-9.]+)s\] \([^)]*\)/\1/p' "$directory/make.log" | sort -rn | sed -n 1,20p

time_target test-unit
echo "After an edit in node/pipeline:"
echo 'pub fn edited() {}' >>node/pipeline/src/lib.rs
time_target test-unit
