#!/bin/sh
# Installs this bundle and starts its services. Run it as root on the bundle's machine.
# Running it again updates the files, which running services then reload.
set -eu
cd "$(dirname "$0")"
user=@USER@ directory=@DIRECTORY@ unit=@UNIT@ instances='@INSTANCES@'
# The host name that the nodes advertise, if any.
name=@NAME@
fail() { echo "$(uname -n): nothing was installed: $*" >&2; exit 1; }

[ "$(id -u)" = 0 ] || fail "run this as root"
PATH=/usr/local/sbin:/usr/local/bin:$PATH:/usr/sbin:/sbin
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
[ ! -f starling ] || install -m 0755 starling /usr/local/bin/starling
if ! starling --version >/dev/null; then
    [ ! -f starling ] || rm /usr/local/bin/starling
    fail "install a starling package or binary that runs on this machine first"
fi

id "$user" >/dev/null 2>&1 || useradd --system --user-group --no-create-home --shell /usr/sbin/nologin "$user"
install -d -m 0755 "$(dirname "$directory")"
install -d -m 0750 -o root -g "$user" "$directory"
for file in etc/*; do
    # The rename keeps a running service from reading half a file.
    install -m 0600 -o "$user" -g "$user" "$file" "$directory/.new"
    mv "$directory/.new" "$directory/${file#etc/}"
done
for file in etc/*; do sha256sum "$directory/${file#etc/}"; done >"$directory/.installed"

# The package has its own copy of the unit, and upgrades it.
[ -f "/lib/systemd/system/$unit@.service" ] || install -m 0644 "$unit@.service" /etc/systemd/system/
systemctl daemon-reload
for instance in $instances; do
    systemctl enable --quiet --now "$unit@$instance"
done
echo "$(uname -n): installed $instances"
