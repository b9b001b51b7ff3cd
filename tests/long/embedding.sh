#!/usr/bin/env bash
# Builds and runs tests/examples/embedded outside the workspace, against the last commit of this repository.
set -euo pipefail
cd "$(dirname "$0")/../.."
repository=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -r tests/examples/embedded/. "$work"
cd "$work"
sed -i "s|https://example.com/starling.git|file://$repository|" Cargo.toml
export CARGO_TARGET_DIR=$repository/target/embedding CARGO_PROFILE_DEV_DEBUG=false STARLING_CONFIG_DIR=$work/config

# The second run restarts the nodes from their directories, on other ports.
for _ in first second; do
    [ "$(cargo run --quiet)" = apple ]
done
echo "the embedded cluster served its data after losing a node"
