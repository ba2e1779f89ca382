#!/usr/bin/env bash
# `make soak` runs all tests in parts, with all their cases and one seed.
# It skips the parts that have already passed with the same seed, commit and uncommitted changes.
set -efuo pipefail

export BALSA_SOAK=1 BALSA_SEED=${1:-$(node -p 'crypto.randomInt(2, 1e6)')}
source=$({ git rev-parse HEAD && git diff HEAD && git ls-files -oz --exclude-standard | xargs -0 cksum /dev/null; } | cksum | tr ' ' -)
passed=build/soak/$BALSA_SEED-$source
mkdir -p build/soak
touch "$passed"
trap 'exit 130' INT
echo "to resume this run: make soak SEED=$BALSA_SEED"

failed=
for part in --project={'unit*',smoke} 'test/e2e/ --shard='{1,2,3}/3 $(find test/soak -name '*.test.ts' | sort); do
  if grep -qxF -- "$part" "$passed"; then continue; fi
  echo "--- $part"
  if npx vitest run $part; then echo "$part" >> "$passed"; else failed+=$'\n'"failed: $part"; fi
done
echo "--- after $((SECONDS / 60)) minutes${failed:-, all parts have passed}"
[[ -z $failed ]] || { echo "to resume this run: make soak SEED=$BALSA_SEED" && exit 1; }
