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

# A program that also uses rustls with its default provider, and aborts on a panic.
sed -i 's|features = \["node"\] }|features = ["node-aws-lc-rs"] }\nrustls = "0.23"|' Cargo.toml
printf '\n[profile.dev]\npanic = "abort"\n' >>Cargo.toml
mkdir src/bin
echo 'fn main() { let _ = rustls::ClientConfig::builder(); }' >src/bin/own_tls.rs
cargo run --quiet --bin own_tls
[ "$(cargo run --quiet --bin embedded)" = apple ]
echo "with aws-lc-rs, it opened the same directories, and rustls could choose its default provider"
