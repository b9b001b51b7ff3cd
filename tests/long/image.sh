#!/usr/bin/env bash
# Builds deploy/Containerfile with buildah and runs a node from the image. Needs root and curl, but no registry or
# container engine: the base images are stand-ins made from this machine's toolchain and libraries (Debian 12 or later).
#
#   tests/long/image.sh                 the release build
#   OPT_LEVEL=0 tests/long/image.sh     without optimisation, which is much faster
set -euo pipefail
cd "$(dirname "$0")/../.."

work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf --one-file-system "$work"' EXIT
buildah=(buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs)
export BUILDAH_ISOLATION=chroot

# Commits the directory $work/NAME as the image NAME. Further arguments go to `buildah config`.
commit() {
    local container
    container=$("${buildah[@]}" from scratch)
    "${buildah[@]}" copy --quiet "$container" "$work/$1" /
    "${buildah[@]}" config "${@:2}" "$container"
    "${buildah[@]}" commit --quiet --rm "$container" "$1" >/dev/null
}

# The build image is a skeleton. The toolchain and the downloaded crates are mounted into it read-only.
cargo fetch --locked --quiet
mkdir -p "$work"/build/{usr,etc/alternatives,tmp,rust,cargo/registry}
ln -s usr/bin usr/lib usr/lib64 "$work/build"
ln -s /usr/bin/gcc "$work/build/etc/alternatives/cc"
settings=(--env PATH=/rust/bin:/usr/bin --env CARGO_HOME=/cargo --env CARGO_NET_OFFLINE=true)
if [ -n "${OPT_LEVEL:-}" ]; then
    for setting in "OPT_LEVEL=$OPT_LEVEL" LTO=off CODEGEN_UNITS=16; do
        settings+=(--env "CARGO_PROFILE_RELEASE_$setting")
    done
fi
commit build "${settings[@]}"

# Like distroless/cc, the runtime image has glibc and libgcc, and no shell.
mkdir "$work/runtime"
libraries=/lib/$(gcc -print-multiarch)
loader=$(ldd /bin/sh | grep -o '/[^ ]*/ld-[^ ]*')
cp -L --parents "$loader" "$libraries"/{libc.so.6,libm.so.6,libgcc_s.so.1} "$work/runtime"
commit runtime --env PATH=/usr/local/bin

"${buildah[@]}" build --pull-never --file deploy/Containerfile --tag starling \
    --build-arg BUILD_IMAGE=localhost/build --build-arg RUNTIME_IMAGE=localhost/runtime \
    --volume /usr:/usr:ro --volume "$(rustc --print sysroot):/rust:ro" \
    --volume "${CARGO_HOME:-$HOME/.cargo}/registry:/cargo/registry:ro" .

container=$("${buildah[@]}" from --pull-never starling)
starling() { "${buildah[@]}" run "$container" -- starling "$@"; }
logged() { grep -o -m1 "$1" "$work/log" | grep -o '127[0-9.:]*'; }

token=$(starling token add test --file /etc/starling/tokens)
# The node exits when this script closes the pipe, since `buildah run` does not forward signals.
exec 3> >(starling node --data /var/lib/starling/data --name n1 --listen 127.0.0.1:0 --http 127.0.0.1:0 \
    --tokens /etc/starling/tokens --exit-with-stdin 2>"$work/log")
node=$!
trap 'exec 3>&-; wait "$node"; cat "$work/log"; rm -rf --one-file-system "$work"' EXIT
for _ in $(seq 300); do
    if quic=$(logged 'starting.*address=[0-9.:]*') && http=$(logged 'http://[0-9.:]*'); then break; fi
    sleep 0.2
done

starling status --wait 1m --connect "$quic"
starling put fruit apple --connect "$quic"
test "$(curl -fsS --noproxy '*' --oauth2-bearer "$token" "http://$http/v1/keys/fruit")" = apple
starling members ok-to-stop n1 --connect "$quic"
echo "the image works"
