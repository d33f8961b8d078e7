# All of `.ci/run` and `make test-all`, the fuzzer, and the tests on Dragonfly. Both jobs need root.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # Debian 12's compiler lacks C23.
      image: rust:1.100.1-trixie
      # The tests create namespaces, and expect orphans to be reaped.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        # The upgrade tests build earlier releases from their commits.
        with: {persist-credentials: false, fetch-depth: 0}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27", cache: false}
      - uses: actions/setup-node@v5
        with: {node-version: 26}
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 25}
      - uses: stCarolas/setup-maven@v5
        with: {maven-version: 3.10.3}
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: .ci/run
      - run: .ci/tests test-all
      - run: make fuzz SECONDS=60

  dragonfly:
    strategy:
      fail-fast: false
      matrix:
        threads: [1, 4]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      # The tests start, pause and kill their own servers, so they need the program and not a container.
      - name: Copy Dragonfly out of its official image
        run: |
          container=$(docker create docker.dragonflydb.io/dragonflydb/dragonfly:v2.2.3)
          docker cp "$container:/usr/local/bin/dragonfly" "$RUNNER_TEMP/dragonfly"
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      # The checkout belongs to the runner's user, so git must be told to trust it.
      - run: >-
          docker run --rm --privileged --init --volume "$PWD:/source" --workdir /source
          --volume "$(command -v micromamba):/usr/local/bin/micromamba"
          --volume "$RUNNER_TEMP/dragonfly:/opt/dragonfly" --env REDLOCK_TEST_SERVER=/opt/dragonfly
          --env REDLOCK_TEST_SERVER_ARGUMENTS="--proactor_threads=${{ matrix.threads }} --maxmemory=1280mb"
          rust:1.100.1-bookworm
          sh -c 'git config --global --add safe.directory /source && make --keep-going test-servers'
