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
cp "$CARGO_TARGET_DIR/debug/embedded" unwinds

# A program that also uses rustls with its default provider.
sed -i 's|features = \["node"\] }|&\nrustls = "0.23"|' Cargo.toml
mkdir src/bin
echo 'fn main() { let _ = rustls::ClientConfig::builder(); }' >src/bin/own_tls.rs
if cargo run --quiet --bin own_tls 2>own_tls.log; then exit 1; fi
grep -q CryptoProvider own_tls.log
echo "with ring, rustls could not choose its default provider"

sed -i 's|features = \["node"\]|features = ["node-aws-lc-rs"]|' Cargo.toml
printf '\n[profile.dev]\npanic = "abort"\n' >>Cargo.toml
cargo run --quiet --bin own_tls
[ "$(cargo run --quiet --bin embedded)" = apple ]
echo "with aws-lc-rs, it opened the same directories, and rustls could choose its default provider"

# This program aborts on a panic. Corruption either is salvaged or aborts it, and then one that unwinds salvages it.
printf '\377%.0s' {1..24} | dd of=data/b/store/db bs=1 seek=24 conv=notrunc status=none
status=0
cargo run --quiet --bin embedded >aborts.log || status=$?
[ "$status" = 134 ] || [ "$(cat aborts.log)" = apple ]
[ "$(./unwinds)" = apple ]
echo "with a corrupt store, it exited with $status, and the data survived"
