# A tag such as v1.2.3 builds and tests the packages and the image for amd64 and arm64, and attaches them, the client
# packages and the Helm chart to a draft release. A manual run builds and tests them without a release.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  packages:
    strategy:
      matrix:
        # Native runners, because the binary writes its own manual pages, and is tested where it is built.
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    container:
      image: rust:1.100.1-bookworm
      # The tests create namespaces and mount /proc.
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: mamba-org/setup-micromamba@v2
        with: {init-shell: none}
      - run: make dist
      - name: Compare the tag with the binary's version
        if: github.ref_type == 'tag'
        run: test "$(target/dist/redlock-proxy --version)" = "redlock-proxy ${GITHUB_REF_NAME#v}"
      - run: make package DIST=1
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: |
            target/dist/*.deb
            target/dist/*.tar.gz
          if-no-files-found: error

  image:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - name: Build the image, and save it for `docker load`
        shell: bash
        run: |
          docker build --build-arg OPTIMIZE=1 --tag redlock-proxy .
          version=$(docker run --rm redlock-proxy --version | cut -d ' ' -f 2)
          docker tag redlock-proxy "redlock-proxy:$version"
          docker save "redlock-proxy:$version" | gzip >"redlock-proxy-$version-image-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ runner.arch }}
          path: redlock-proxy-*-image-*.tar.gz
          if-no-files-found: error

  release:
    if: github.ref_type == 'tag'
    needs: [packages, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v4
        with: {path: assets, merge-multiple: true}
      - uses: actions/setup-python@v6
        with: {python-version-file: .python-version}
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 25}
      - uses: stCarolas/setup-maven@v5
        with: {maven-version: 3.10.3}
      - run: helm package deploy/helm/redlock-proxy --destination assets
      - run: scripts/pack-clients assets
      - run: sha256sum -- * >../SHA256SUMS
        working-directory: assets
      - name: Create the draft, with the version's section of the changelog as its notes
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="[${GITHUB_REF_NAME#v}]" '/^## / { on = $2 == version; next } on' CHANGELOG.md >notes.md
          test -s notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md assets/* SHA256SUMS
