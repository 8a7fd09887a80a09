#!/usr/bin/env bash
# All tests with other seeds than their fixed one: the cases of property tests, the moments of kills, the mutations.
# usage: tests/long.sh seeds [--rounds N]
set -euo pipefail
shift
rounds=3
while (($#)); do
  case $1 in
    --rounds) rounds=${2:?--rounds takes a number}; shift 2 ;;
    *) echo "seeds: unknown option $1" >&2; exit 2 ;;
  esac
done
for seed in $(seq "$PRKDB_SEED" $((PRKDB_SEED + rounds - 1))); do
  export PRKDB_SEED=$seed PROPTEST_RNG_SEED=$seed
  echo "== PRKDB_SEED=$seed"
  cargo test --locked --workspace
  cargo test --locked --workspace --tests -- --ignored
  cargo test --locked --workspace --test crash --test fuzz --test kill --test promises -- --include-ignored
  cargo test --locked --workspace --test cluster
done
