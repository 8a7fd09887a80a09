#!/usr/bin/env bash
# Runs the tests that measure a pause, one at a time, and fails where a pause is longer than its goal: after a kill, a
# freeze or a handover, in a rebalance, and for a command without a server. Needs a machine that does nothing else.
# usage: pauses.sh [CARGO-OPTION...]     default: --profile dist
set -euo pipefail
cd "$(dirname "$0")/../.."
(($#)) || set -- --profile dist
PRKDB_CHECK_SPEED=1 exec cargo test --locked --workspace --no-fail-fast "$@" --test cli --test kill --test cluster -- \
  --test-threads 1 --nocapture without_a_server_nothing_is_said nobody_serving partitions_move pause chaos:: failover:: firewall
