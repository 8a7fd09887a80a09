#!/bin/sh
# Cargo's wrapper of rustc for optimised.toml. A package's profile also applies to its own tests, which compile all its
# code a second time. These tests are short, so optimising them takes much longer than it saves.
# usage: unoptimised-tests.sh RUSTC ARGUMENT...
case "${CARGO_PKG_NAME:-} $* " in
  prkdb-client\ *\ --test\ * | prkdb-driver\ *\ --test\ * | prkdb-node\ *\ --test\ * | prkdb-proto\ *\ --test\ *) exec "$@" -C opt-level=0 ;;
  *) exec "$@" ;;
esac
