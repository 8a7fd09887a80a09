name: CI
on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 240
    # The checks install Debian packages, and mount small disks as root.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      # The step `upgrade` builds the commit of the previous release.
      - uses: actions/checkout@v4
        with: { fetch-depth: 0 }
      - uses: actions/setup-go@v5
        with: { go-version: stable, cache: false }
      - uses: actions/setup-node@v4
        with: { node-version: 20 }
      - uses: mamba-org/setup-micromamba@v2
      - run: scripts/lib/debian-install.sh python3-venv default-jdk-headless maven
      - run: git config --global --add safe.directory "$PWD"
      # Every night and for a release, all steps run.
      - run: .ci/run ${{ (github.event_name == 'schedule' || github.ref_type == 'tag') && '--all' || '' }}
      - if: github.ref_type == 'tag'
        run: packaging/release.sh
      - if: github.ref_type == 'tag'
        uses: actions/upload-artifact@v4
        with: { name: release, path: target/packages }

  # A new advisory is not the fault of a change, so only the nightly run looks for advisories.
  advisories:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: cargo install --locked cargo-audit
      - run: cargo audit --deny warnings
      # Sled depends on fxhash and instant, which are unmaintained.
      - if: ${{ !cancelled() }}
        run: cargo audit --deny warnings --file edge/Cargo.lock --ignore RUSTSEC-2025-0057 --ignore RUSTSEC-2024-0384
