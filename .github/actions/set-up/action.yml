name: Set up a runner
description: What the tests and labs cannot install by themselves

inputs:
  rust:
    description: The version of Rust, as rustup names it
    default: stable

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v3
    - uses: actions/setup-node@v6
      with:
        node-version: 26
    - shell: bash
      env:
        RUST: ${{ inputs.rust }}
      run: |
        rustup toolchain install "$RUST" --no-self-update --profile minimal --component clippy,rustfmt
        rustup default "$RUST"
        # Ubuntu 24.04 allows ordinary users no user namespaces.
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
        # The labs make Debian's file trees, and check their signatures.
        sudo apt-get update -qq
        sudo apt-get install -y -qq debian-archive-keyring
