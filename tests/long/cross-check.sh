#!/usr/bin/env bash
# Runs `cargo check` for the other platforms, from Linux: everything for macOS, and the client library for Windows. Nothing is
# linked or run. Needs micromamba and Python; the toolchains are installed into target/cross.
#
#   tests/long/cross-check.sh            both platforms
#   tests/long/cross-check.sh macos      or `windows`: only that one
set -euo pipefail
cd "$(dirname "$0")/../.."

tools=$PWD/target/cross
# conda-forge's Rust is older than Starling requires, hence `--ignore-rust-version` below.
if [ ! -x "$tools/rust/bin/cargo" ]; then
    micromamba create -y -q -p "$tools/rust" --override-channels -c conda-forge \
        rust=1.96 rust-std-aarch64-apple-darwin rust-std-x86_64-pc-windows-msvc
fi
if [ ! -x "$tools/python/ziglang/zig" ]; then
    python3 -m pip install --quiet --disable-pip-version-check --no-compile --target "$tools/python" ziglang==0.15.2
fi
export PATH=$tools/rust/bin:$PATH CARGO_TARGET_DIR=$tools/build ZIG_GLOBAL_CACHE_DIR=$tools/zig-cache
export CARGO_PROFILE_DEV_DEBUG=false

# Build scripts compile C (ring, mimalloc, Lua) even for a check. This writes a C compiler for a zig target, which drops
# the names of targets and architectures that zig spells differently.
c_compiler() {
    cat >"$tools/$1-cc" <<END
#!/usr/bin/env bash
arguments=()
for argument; do [[ \$argument == --target=* || \$argument == -march=* ]] || arguments+=("\$argument"); done
exec "$tools/python/ziglang/zig" cc -target $1 -fno-sanitize=all -I "$tools/include" "\${arguments[@]}"
END
    chmod +x "$tools/$1-cc"
    echo "$tools/$1-cc"
}

macos() {
    # Zig lacks these two headers of Apple's SDK, from which mimalloc needs one function.
    mkdir -p "$tools/include/CommonCrypto"
    echo 'enum { kCCSuccess = 0 };' >"$tools/include/CommonCrypto/CommonCryptoError.h"
    echo 'int CCRandomGenerateBytes(void *, unsigned long);' >"$tools/include/CommonCrypto/CommonRandom.h"
    CC_aarch64_apple_darwin=$(c_compiler aarch64-macos) AR_aarch64_apple_darwin="$tools/python/ziglang/zig ar" \
        cargo check --locked --ignore-rust-version --target aarch64-apple-darwin --all-targets
}

# Zig has MinGW's headers and not Microsoft's, which is enough for objects that are never linked.
windows() {
    CC_x86_64_pc_windows_msvc=$(c_compiler x86_64-windows-gnu) AR_x86_64_pc_windows_msvc="$tools/python/ziglang/zig lib" \
        cargo check --locked --ignore-rust-version --target x86_64-pc-windows-msvc -p starling-kv --no-default-features --features client
}

for platform in ${1:-windows macos}; do
    case $platform in
    macos | windows) "$platform" ;;
    *) echo "usage: $0 [macos|windows]" >&2 && exit 2 ;;
    esac
    echo "$platform: ok"
done
