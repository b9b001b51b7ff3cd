#!/bin/sh
# Installs this bundle and starts its services. Run it as root on the bundle's machine.
# Running it again updates the files, which running services then reload. With --restart, it restarts them.
# A file named starling or starling.deb next to this script replaces the machine's binary.
# The cluster's install script runs it with --upgrade STEP, one step at a time on all machines.
set -eu
cd "$(dirname "$0")"
user=@USER@ directory=@DIRECTORY@ unit=@UNIT@ instances='@INSTANCES@'
# The host name that the nodes advertise, if any, and the first node's address.
name=@NAME@ address='@ADDRESS@'
say() { echo "$(uname -n): $*"; }
fail() { say "nothing was installed: $*" >&2; exit 1; }
show() { systemctl show --value -p "$@"; }

[ "$(id -u)" = 0 ] || fail "run this as root"
PATH=/usr/local/sbin:/usr/local/bin:$PATH:/usr/sbin:/sbin
kind=service
[ ! -f "$unit@.timer" ] || kind=timer
if [ -f starling ] && [ "$(command -v starling)" = /usr/bin/starling ]; then
    fail "this machine has the package, so upgrade it with a .deb"
fi
[ ! -f starling.deb ] || dpkg-deb --fsys-tarfile starling.deb | tar -x -O ./usr/bin/starling >starling

check() { # [VERSION]
    if [ -n "$name" ] && getent ahosts "$name" | grep -q '^127\.\|^::1 '; then
        fail "$name resolves to a loopback address here, which other hosts cannot reach; correct /etc/hosts"
    fi
    # Overwriting a local change could bring back a revoked token or an old certificate.
    for file in etc/*; do
        installed=$directory/${file#etc/}
        if [ -f "$installed" ] && ! cmp -s "$file" "$installed" &&
            ! grep -qsxF "$(sha256sum "$installed")" "$directory/.installed"; then
            fail "$installed was not installed from this bundle, or has been edited; copy it into the bundle, or delete it"
        fi
    done
    [ -f starling ] || return 0
    # This directory may not allow executables.
    new=/usr/local/bin/.starling.new
    install -m 0755 starling $new
    version=$($new --version | sed -n 's/^starling \([^ ]*\).*/\1/p')
    rm $new
    [ -n "$version" ] || fail "the starling binary does not run on this machine"
    [ "$version" = "${1:-$version}" ] || fail "the new binary is $version, but your own is $1; install $version there first"
}

install_files() {
    check
    # A binary in /usr/local/bin would hide the package's, so a machine keeps the kind that it has.
    if [ -f starling.deb ] && [ ! -f /usr/local/bin/starling ]; then
        dpkg -i starling.deb >/dev/null
    elif [ -f starling ]; then
        install -m 0755 starling $new
        mv $new /usr/local/bin/starling
    fi
    starling --version >/dev/null || fail "install a starling package or binary that runs on this machine first"

    id "$user" >/dev/null 2>&1 || useradd --system --user-group --no-create-home --shell /usr/sbin/nologin "$user"
    install -d -m 0755 "$(dirname "$directory")"
    install -d -m 0750 -o root -g "$user" "$directory"
    for file in etc/*; do
        # The rename keeps a running service from reading half a file.
        install -m 0600 -o "$user" -g "$user" "$file" "$directory/.new"
        mv "$directory/.new" "$directory/${file#etc/}"
    done

    # With the default limits on socket buffers, QUIC loses packets under load. A container cannot raise them.
    mkdir -p /etc/sysctl.d /etc/needrestart/conf.d
    for limit in rmem_max wmem_max; do
        if [ "$(cat /proc/sys/net/core/$limit 2>/dev/null || echo 0)" -lt 2097152 ]; then
            echo "net.core.$limit = 2097152" >/etc/sysctl.d/60-starling-$limit.conf
            (echo 2097152 >/proc/sys/net/core/$limit) 2>/dev/null || true
        fi
    done
    # After an automatic update, needrestart would restart the nodes of all hosts at about the same time.
    echo '$nrconf{override_rc}{qr(^starling)} = 0;' >/etc/needrestart/conf.d/starling.conf

    for file in "$unit@.service" "$unit@.$kind"; do
        # The package has its own copy, and upgrades it.
        [ -f "/lib/systemd/system/$file" ] || install -m 0644 "$file" /etc/systemd/system/
    done
    systemctl daemon-reload
    for instance in $instances; do
        grep -qsF "/$instance.pem" "$directory/.installed" || systemctl enable --quiet "$unit@$instance.$kind"
    done
    for file in etc/*; do sha256sum "$directory/${file#etc/}"; done >"$directory/.installed"
}

# The binary that a service is running. The link works even after the file has been replaced.
binary_of() { echo "/proc/$(show MainPID "$1")/exe"; }

start_services() { # start | restart | upgrade
    services=
    for instance in $instances; do
        service=$unit@$instance.$kind
        if ! systemctl is-enabled --quiet "$service"; then
            say "$service is disabled, and was left alone"
        elif [ "$1" = upgrade ] && cmp -s "$(binary_of "$service")" "$(command -v starling)"; then
            say "$service already runs the new binary"
        else
            services="$services $service"
        fi
    done
    [ -n "$services" ] || return 0

    # Wait only for a failure at startup. A node may need much longer to serve, or need the other hosts.
    before=$(show InvocationID $services) status=0 action=restart
    [ "$1" != start ] || action=start
    systemctl $action $services || status=1
    started=$(show InvocationID $services)
    [ "$started" = "$before" ] || sleep 3
    for service in $services; do
        if ! systemctl is-active --quiet "$service" || ! echo "$started" | grep -qxF "$(show InvocationID "$service")"; then
            journalctl --no-pager -n 15 -u "$service" >&2
            say "$service was installed, but has exited; see its journal above" >&2
            status=1
        fi
    done
    [ $status != 0 ] || say "installed $instances"
    return $status
}

check_health() { # TIME
    node=${instances%% *}
    binary=$(binary_of "$unit@$node.service")
    [ -e "$binary" ] || fail "$unit@$node.service is not running"
    # Without this variable, the binary would execute itself again, from a path that may be gone.
    ASYNC_STD_THREAD_COUNT=1 "$binary" status --wait "$1" --connect "$address" \
        --ca "$directory/ca.pem" --cert "$directory/$node.pem" --key "$directory/$node.key"
}

back_up() {
    if cmp -s starling "$(command -v starling)"; then
        say "skipping the backup $instances, because this machine already has the new binary"
    elif systemctl start "$unit@$instances.service"; then
        say "finished the backup $instances"
    else
        journalctl --no-pager -n 15 -u "$unit@$instances.service" >&2
        return 1
    fi
}

case $* in
    '') install_files; start_services start ;;
    --restart) install_files; start_services restart ;;
    '--upgrade check '*) check "$3" ;;
    '--upgrade health '*) check_health "$3" ;;
    '--upgrade backup') back_up ;;
    '--upgrade install') install_files; say "has the new binary" ;;
    '--upgrade restart') start_services upgrade ;;
    *) fail "the only option is --restart" ;;
esac
