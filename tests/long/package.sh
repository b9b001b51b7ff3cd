#!/usr/bin/env bash
# Sets up a cluster of the last release on three Debian containers with systemd and SSH, and upgrades it. Under load, it then
# changes settings, renews and revokes certificates, and removes and reinstalls the package. The containers are on a
# private network. Run deploy/package first, here and in a checkout of that release.
# Needs root, and Debian's debootstrap, systemd-container, openssh-client, iproute2 and redis-tools.
#
#   tests/long/package.sh OLD [NEW]     the directories of the packages; by default, NEW is target/package
#   DEBIAN_ROOT=DIR                     keeps the downloaded system in DIR for later runs
#   SUITE=bookworm                      another release than Debian 11
set -euo pipefail
old_packages=$(realpath "${1:?name the directory with the packages of the last release}")
packages=$(realpath "${2:-$(dirname "$0")/../../target/package}")

if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'find /sys/fs/cgroup -depth -type d -path "*/${WORK##*/}-host*" -delete; rm -rf --one-file-system "$WORK"' EXIT
    export WORK DEBIAN_ROOT=${DEBIAN_ROOT:-$WORK/debian}
    [ -d "$DEBIAN_ROOT" ] || debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,openssh-server,sudo \
        "${SUITE:-bullseye}" "$DEBIAN_ROOT" >/dev/null
    # When the first process of a PID namespace exits, the kernel ends all the others.
    unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$old_packages" "$packages"
    exit
fi

cd "$WORK"
say() { printf '\n== %s\n' "$*"; }
retry() { for _ in $(seq 120); do "$@" 2>/dev/null && return; sleep 0.5; done; "$@"; }
fails_with() { if "${@:2}" >output 2>&1; then false; else grep "$1" output; fi || { cat output; false; }; }
on() { ssh "root@192.0.2.$1" "${@:2}"; }

(cd "$packages" && sha256sum --check SHA256SUMS)
deb=$(echo "$packages"/starling_*.deb)
mkdir local
use_release() { tar -xf "$1"/starling-*-linux-gnu.tar.gz -C local --strip-components=1; }
use_release "$old_packages"
ssh-keygen -q -t ed25519 -N '' -f key
printf '#!/bin/sh\nexec %s -F none -i %s -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error "$@"\n' \
    "$(command -v ssh)" "$WORK/key" >local/bin/ssh
chmod +x local/bin/ssh
PATH=$WORK/local/bin:$PATH

say "boot three hosts"
mount -t tmpfs none /run
ip link set lo up
ip link add lan up type bridge
ip address add 192.0.2.100/24 dev lan
for i in 1 2 3; do
    cp -a "$DEBIAN_ROOT" host$i
    install -D key.pub host$i/root/.ssh/authorized_keys
    ip netns add host$i
    ip link add host$i up master lan type veth peer eth0 netns host$i
    ip -n host$i address add 192.0.2.$i/24 dev eth0
    ip -n host$i link set eth0 up
    ip -n host$i link set lo up
    (
        # Each systemd needs a control group of its own.
        for hierarchy in /sys/fs/cgroup{,/systemd,/unified}; do
            [ -f $hierarchy/cgroup.procs ] || continue
            mkdir "$hierarchy/${WORK##*/}-host$i"
            echo 0 >"$hierarchy/${WORK##*/}-host$i/cgroup.procs"
        done
        exec systemd-nspawn --quiet --boot --register=no --keep-unit --link-journal=no --directory host$i \
            --network-namespace-path /run/netns/host$i
    ) </dev/null >host$i.log 2>&1 &
done
for i in 1 2 3; do retry on $i true; done
trap 'for i in 1 2 3; do on $i "journalctl --no-pager -n 20 -u starling\*"; done' ERR

say "install the package on two hosts; the third gets a copy of the binary"
for i in 1 2; do on $i 'cat >starling.deb && dpkg -i starling.deb' <"$old_packages"/starling_*.deb; done

say "set up the cluster"
starling init prod 192.0.2.1 192.0.2.2 192.0.2.3 --nodes-per-host 2
prod/install
export STARLING_CONFIG_DIR=$WORK/prod/admin
starling status --wait 2m
starling set fruit apple --w all

say "add an application, as a user with sudo"
on 3 'useradd -m ops && cp -r .ssh ~ops && chown -R ops: ~ops && echo "ops ALL=NOPASSWD: ALL" >/etc/sudoers.d/ops'
starling init prod --app shop
prod/install
SSH_USER=ops prod/install shop=192.0.2.3
token=$(cat prod/apps/shop/token)
retry ip netns exec host3 redis-cli -e --no-auth-warning -a "$token" set cart milk
test "$(retry curl -fsS --noproxy '*' --cacert prod/admin/ca.pem --oauth2-bearer "$token" \
    'https://192.0.2.1:7401/v1/value?key=shop/cart')" = milk

say "the new init takes over the directory, and keeps an edit"
printf '[hints]\nreplay_batch = 99\n' >>prod/hosts/192.0.2.1/etc/n1.toml
use_release "$packages"
starling init prod
printf '[limits]\nvalue_bytes_max = 100\n' >prod/settings.toml

say "the package alone restarts nothing"
pid_of() { on "$1" systemctl show --value -p MainPID "$2"; }
pid=$(pid_of 1 starling@n1)
for i in 1 2; do on $i 'cat >starling.deb' <"$deb"; done
on 1 dpkg -i starling.deb
test "$(pid_of 1 starling@n1)" = "$pid"

say "an upgrade names a host that fails, and the next run restarts only that host"
on 2 'mkdir -p /run/systemd/system/starling@n3.service.d && cd "$_" && printf "[Service]\nExecStart=\nExecStart=/bin/false\n" >fail.conf'
fails_with '192.0.2.2: FAILED' prod/install --upgrade "$deb"
WAIT=3s fails_with 'do not stop 192.0.2.3' prod/install --restart 192.0.2.3
pid=$(pid_of 1 starling@n1)
on 2 rm -r /run/systemd/system/starling@n3.service.d
prod/install --upgrade "$deb"
test "$(pid_of 1 starling@n1)" = "$pid"
starling status | grep 'hints.replay_batch is .* 99 on n1'
on 1 systemctl reload starling@n1

say "start the load"
redis() { ip netns exec host3 redis-cli -e --no-auth-warning -a "$token" "$@"; }
test "$(retry redis get cart)" = milk
while [ ! -e stop ]; do redis -r 100 -i 0.01 incr hits || echo failed; done >replies 2>&1 &
load=$!

say "change settings"
fails_with '101 bytes' starling set long "$(printf %0101d 0)"
echo 'disk.cache_byts = 1' >prod/settings.toml
fails_with 'nothing was installed' prod/install
echo 'disk.cache_bytes = 50000000' >prod/settings.toml
prod/install
retry starling set long "$(printf %0101d 0)"
retry sh -c 'starling status | grep "n6 needs a restart"'
prod/install --restart
if starling status | grep 'needs a restart'; then exit 1; fi

say "renew all certificates"
prod/install shop=192.0.2.3
starling init prod --renew
prod/install
retry on 2 'journalctl -u starling@n4 | grep "loaded a new certificate"'
retry on 3 'journalctl -u starling-gateway@shop | grep "reloaded.*shop.pem"'
https() { curl -fsS --noproxy '*' --cacert prod/admin/ca.pem --oauth2-bearer "$1" "https://192.0.2.1:7401/v1/keys?prefix=$2"; }
https "$token" shop/

say "a second gateway needs a port of its own"
starling init prod --app blog
fails_with 'cannot listen on' prod/install blog=192.0.2.3
rm -r prod/apps/blog
starling init prod --app blog --redis-port 6380 --pipelines concurrent --metrics 0.0.0.0:7481
prod/install blog=192.0.2.3
prod/install
curl -fsS --noproxy '*' 192.0.2.3:7481/metrics | grep '^starling_certificate_remaining_seconds'

say "revoke it"
blog=$(cat prod/apps/blog/token)
token=$blog redis -p 6380 set post hello
retry https "$blog" blog/
cp -r prod/apps/blog/etc revoked
starling init prod --revoke blog
prod/install
retry fails_with 401 https "$blog" blog/
STARLING_CONFIG_DIR=revoked retry fails_with 'has been revoked' starling get blog/post
token=$blog fails_with . redis -p 6380 get post

say "back up with a timer"
starling init prod --backup nightly
prod/install nightly=192.0.2.3
on 3 'systemctl list-timers | grep starling-backup@nightly && systemctl start starling-backup@nightly'
on 3 starling backup --check /var/lib/starling-backup/nightly

say "every increment was counted once"
touch stop
wait $load
seq "$(redis get hits)" | diff - replies
wc -l replies

say "a disabled node stays down"
on 1 systemctl disable --now starling@n2
prod/install 192.0.2.1 | grep 'left alone'
test "$(pid_of 1 starling@n2)" = 0
on 1 systemctl enable --now starling@n2

say "a file that was edited on its host is not overwritten"
on 1 'echo "# edited" >>/etc/starling/tokens'
if prod/install 192.0.2.1; then exit 1; fi
on 1 rm /etc/starling/tokens
prod/install 192.0.2.1

say "purge: the nodes stop, and their data stays"
starling members ok-to-stop --host 192.0.2.2 --wait 2m
on 2 'dpkg --purge starling && ! systemctl is-active starling@n3 && ! command -v starling && test -d /var/lib/starling/n3/log'
test "$(starling get fruit)" = apple

say "reinstall: the nodes start from their data"
on 2 dpkg -i starling.deb
prod/install 192.0.2.2
starling status --wait 2m
test "$(starling get fruit --r all)" = apple
say "the packages work"
