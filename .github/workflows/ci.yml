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
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      # The step `upgrade` builds the commit of the previous release.
      - uses: actions/checkout@v7
        with: { fetch-depth: 0 }
      - uses: actions/setup-go@v7
        with: { go-version: "1.27", cache: false }
      - uses: actions/setup-node@v7
        with: { node-version: 26 }
      - uses: actions/setup-java@v6
        with: { distribution: temurin, java-version: 25 }
      - uses: mamba-org/setup-micromamba@v3
      # Debian's versions are too old. Only these programs are linked, so that the checks use Debian's openssl and zstd.
      - name: Install Python, GCC and Maven
        run: |
          python=$(cat .python-version) maven=3.10.3
          micromamba create --quiet --yes --prefix /opt/tools --channel conda-forge "python=$python" gcc=16 maven
          /opt/tools/bin/mvn -q -B dependency:copy -Dartifact="org.apache.maven:apache-maven:$maven:tar.gz:bin" -DoutputDirectory=/opt
          tar -C /opt -xf "/opt/apache-maven-$maven-bin.tar.gz"
          ln -s /opt/tools/bin/python3 "/opt/tools/bin/python$python" /opt/tools/bin/cc "/opt/apache-maven-$maven/bin/mvn" /usr/local/bin/
      - run: git config --global --add safe.directory "$PWD"
      # Every night and for a release, all steps run.
      - run: .ci/run ${{ (github.event_name == 'schedule' || github.ref_type == 'tag') && '--all' || '' }}
      # A release is built with Debian's compiler, because conda-forge's GCC writes its own library path into the binary.
      - if: github.ref_type == 'tag'
        run: rm /usr/local/bin/cc && packaging/release.sh
      - if: github.ref_type == 'tag'
        uses: actions/upload-artifact@v7
        with: { name: release, path: target/packages }

  # A new advisory is not the fault of a change, so only the nightly run looks for advisories.
  advisories:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - run: cargo install --locked cargo-audit
      - run: cargo audit --deny warnings
      # Sled depends on fxhash and instant, which are unmaintained.
      - if: ${{ !cancelled() }}
        run: cargo audit --deny warnings --file edge/Cargo.lock --ignore RUSTSEC-2025-0057 --ignore RUSTSEC-2024-0384
