#!/usr/bin/env bash
# Usage: bench/build_times.sh REF
# Times a newcomer's commands in a fresh clone of a commit, and then `make test-unit` after an edit of one line.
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

time_target() {
  TIMEFORMAT="make $1: %0R s; CPU %0U s user, %0S s system"
  time make "$1" >>"$directory/make.log" 2>&1
}

for target in demo test test-long test-unit; do
  time_target "$target"
done
echo "After an edit in node/pipeline:"
echo 'pub fn edited() {}' >>node/pipeline/src/lib.rs
time_target test-unit
