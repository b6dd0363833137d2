# Tests a tagged release, and builds its files. It uploads to a registry only if a repository
# variable turns that on: CONTRIBUTING.md, "Publishing". The registries know this file by its name.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  tag:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: The tag is the version
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: The addresses have been chosen
        run: |
          packaging/readdress --check
          if grep '^[^#].*example[.]com' packaging/addresses; then exit 1; fi

  tests:
    needs: tag
    uses: ./.github/workflows/ci.yml

  crates:
    needs: tag
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/set-up
      - run: labs/crates/run

  files:
    needs: tag
    runs-on: ubuntu-24.04
    # Debian 12, since a package needs libraries as new as those with which it was built.
    container: rust:1.100.1-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      # The static programs contain this system's glibc.
      - run: apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get upgrade -y -qq
      # The clone belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory '*'
      - run: labs/release/run
      - uses: actions/upload-artifact@v4
        with:
          name: release-files
          path: target/release-files
          if-no-files-found: error

  # An upload cannot be taken back, so each waits for all of the above.
  crates-io:
    if: vars.PUBLISH_CRATES_IO == 'true'
    needs: [tests, crates, files]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: crates-io
    permissions:
      contents: read
      id-token: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: rust-lang/crates-io-auth-action@v1
        id: auth
      # The job `crates` has built the packages, so no build script runs beside the token. A rerun
      # goes on after the crates that are there. Inside the clone, `cargo info` would find our own.
      - run: |
          mapfile -t crates < <(grep -v '^#' packaging/crates)
          for crate in "${crates[@]}"; do
            if env --chdir="$RUNNER_TEMP" cargo info "$crate@${GITHUB_REF_NAME#v}" >/dev/null 2>&1; then
              echo "crates.io already has this version of $crate"
            else
              cargo publish --locked --no-verify --package "$crate"
            fi
          done
        env:
          CARGO_REGISTRY_TOKEN: ${{ steps.auth.outputs.token }}

  pypi:
    if: vars.PUBLISH_PYPI == 'true'
    needs: [tests, crates, files]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        project: [distrilock, distrilock-bin]
    # PyPI lets only one new project wait for each environment.
    environment: pypi-${{ matrix.project }}
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release-files
      - run: |
          mkdir dist
          name=${PROJECT//-/_}-${GITHUB_REF_NAME#v}
          mv "$name"-*.whl dist
          if [ "$PROJECT" = distrilock ]; then mv "$name.tar.gz" dist; fi
        env:
          PROJECT: ${{ matrix.project }}
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          # A rerun goes on after the files that are there.
          skip-existing: true

  npm:
    if: vars.PUBLISH_NPM == 'true'
    needs: [tests, crates, files]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: npm
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release-files
      # Trusted publishing needs npm 11.5.1 or newer: https://docs.npmjs.com/trusted-publishers
      - uses: actions/setup-node@v6
        with:
          node-version: 26
          registry-url: https://registry.npmjs.org
      - run: npm publish "./distrilock-${GITHUB_REF_NAME#v}.tgz"

  image:
    if: vars.PUBLISH_IMAGE != ''
    needs: [tests, crates, files]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: image
    permissions:
      packages: write
    env:
      IMAGE: ${{ vars.PUBLISH_IMAGE }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release-files
      # The workflow's own token goes to GitHub's registry, and to no other.
      - run: podman login --username "$LOGIN" --password-stdin "${IMAGE%%/*}" <<<"$PASSWORD"
        env:
          LOGIN: ${{ startsWith(vars.PUBLISH_IMAGE, 'ghcr.io/') && github.actor || secrets.IMAGE_USER }}
          PASSWORD: ${{ startsWith(vars.PUBLISH_IMAGE, 'ghcr.io/') && github.token || secrets.IMAGE_PASSWORD }}
      - run: |
          podman manifest create release
          for archive in distrilock-*.oci.tar; do
            podman manifest add release "oci-archive:$archive"
          done
          podman manifest push --all release "docker://$IMAGE:${GITHUB_REF_NAME#v}"
