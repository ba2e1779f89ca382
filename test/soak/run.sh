#!/usr/bin/env bash
# `make soak` runs the randomized and the slow tests in parts, two at a time, with all their cases and one seed.
# It skips the parts that have already passed with the same seed, commit and uncommitted changes.
set -efuo pipefail

export BALSA_SOAK=1 BALSA_SEED=${1:-$(node -p 'crypto.randomInt(2, 1e6)')} NO_COLOR=1
source=$({ git rev-parse HEAD && git diff HEAD && git ls-files -oz --exclude-standard | xargs -0 cksum /dev/null; } | cksum | tr ' ' -)
export logs=build/soak/$BALSA_SEED-$source
mkdir -p "$logs"
trap 'exit 130' INT
echo "to resume this run: make soak SEED=$BALSA_SEED"

run_part() {
  local log=$logs/${1//[^a-z0-9]/-}
  [[ ! -e $log.passed ]] || return 0
  npx vitest run "$1" > "$log.log" 2>&1 || { echo "failed after $SECONDS s: $1, see $log.log" && return 1; }
  touch "$log.passed"
  echo "passed after $SECONDS s: $1"
}
export -f run_part

# The other end-to-end files do the same in a soak as in CI. The unit tests come last, because they can use every core.
parts() {
  find test/soak -name '*.test.ts' | sort
  { find test/e2e -name '*.soak.test.ts' && grep -rlE 'runner/cases\.ts|shard-harness' test/e2e --include '*.test.ts'; } | sort -u
  echo '--project=unit*'
}

if parts | xargs -n 1 -P 2 bash -c 'run_part "$1"' -; then
  echo "--- after $((SECONDS / 60)) minutes, all parts have passed"
else
  echo "--- after $((SECONDS / 60)) minutes, some parts have failed; to resume this run: make soak SEED=$BALSA_SEED" && exit 1
fi
