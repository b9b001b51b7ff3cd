#!/usr/bin/env bash
# Follows docs/operations/setup.md on three Debian containers with systemd and SSH, and then upgrades, removes and
# reinstalls the package. Run deploy/package first. The containers are on a private network.
# Needs root, and Debian's debootstrap, systemd-container, openssh-client, iproute2 and redis-tools.
#
#   tests/long/package.sh [PACKAGES]    default: target/package
#   DEBIAN_ROOT=DIR                     keeps the downloaded system in DIR for later runs
#   SUITE=bookworm                      another release than Debian 11
set -euo pipefail
packages=$(realpath "${1:-$(dirname "$0")/../../target/package}")

if [ -z "${WORK:-}" ]; then
    WORK=$(mktemp -d)
    trap 'find /sys/fs/cgroup -depth -type d -path "*/${WORK##*/}-host*" -delete; rm -rf --one-file-system "$WORK"' EXIT
    export WORK DEBIAN_ROOT=${DEBIAN_ROOT:-$WORK/debian}
    [ -d "$DEBIAN_ROOT" ] || debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus,openssh-server,sudo \
        "${SUITE:-bullseye}" "$DEBIAN_ROOT" >/dev/null
    # When the first process of a PID namespace exits, the kernel ends all the others.
    unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$packages"
    exit
fi

cd "$WORK"
say() { printf '\n== %s\n' "$*"; }
retry() { for _ in $(seq 120); do "$@" 2>/dev/null && return; sleep 0.5; done; "$@"; }
on() { ssh "root@192.0.2.$1" "${@:2}"; }

(cd "$packages" && sha256sum --check SHA256SUMS)
deb=$(echo "$packages"/starling_*.deb)
mkdir local
tar -xf "$packages"/starling-*-linux-gnu.tar.gz -C local --strip-components=1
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
for i in 1 2; do on $i 'cat >starling.deb && dpkg -i starling.deb' <"$deb"; done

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

say "a file that was edited on its host is not overwritten"
on 1 'echo "# edited" >>/etc/starling/tokens'
if prod/install 192.0.2.1; then exit 1; fi
on 1 rm /etc/starling/tokens
prod/install 192.0.2.1

say "upgrade: the nodes keep running until they are restarted"
dpkg-deb --raw-extract "$deb" next
sed -i 's/^Version: .*/&+1/' next/DEBIAN/control
dpkg-deb -Znone --build next next.deb
pid=$(on 1 systemctl show --value -p MainPID starling@n1)
on 1 'cat >next.deb && dpkg -i next.deb' <next.deb
test "$(on 1 systemctl show --value -p MainPID starling@n1)" = "$pid"
starling members ok-to-stop --host 192.0.2.1 --wait 2m
on 1 "systemctl restart 'starling@*'"
starling status --wait 2m >/dev/null

say "purge: the nodes stop, and their data stays"
starling members ok-to-stop --host 192.0.2.2 --wait 2m
on 2 'dpkg --purge starling && ! systemctl is-active starling@n3 && ! command -v starling && test -d /var/lib/starling/n3/store'
test "$(starling get fruit)" = apple

say "reinstall: the nodes start from their data"
on 2 dpkg -i starling.deb
prod/install 192.0.2.2
starling status --wait 2m
test "$(starling get fruit --r all)" = apple
say "the packages work"
