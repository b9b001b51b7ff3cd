#!/usr/bin/env bash
# Writes peer-format-FORMAT.tar.gz: a stopped first peer with a client, a token and a revoked token. Its keys protect nothing.
# Usage: make-peer.sh BINARY FORMAT
set -euo pipefail
binary=$(realpath "$1") archive=$(realpath "$(dirname "$0")")/peer-format-$2.tar.gz
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
export STARLING_CONFIG_DIR=$work/config

printf '[disk]\nsegment_bytes = 1048576\n' >small.toml
"$binary" node --new --data data --name first --listen 127.0.0.1:7400 --config small.toml &
node=$!
"$binary" status --wait 1m
"$binary" set shop/fruit apple
"$binary" token create kept >kept.token
"$binary" token create revoked >revoked.token
"$binary" token revoke revoked
"$binary" access rotate-ca
sleep 1
"$binary" invite --client shop --prefix shop/ | { read -r line && STARLING_CONFIG_DIR=shop "$binary" login "$line" && cat; }
kill "$node"
wait "$node"
tar -czf "$archive" --owner 0 --group 0 data shop kept.token revoked.token
