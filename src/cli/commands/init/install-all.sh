#!/bin/sh
set -eu
usage() {
    cat <<END
Usage: $0 [--restart | --upgrade FILE] [HOST | APP | APP=MACHINE]...

Checks the settings, and installs bundles over SSH: by default every host, and every application on the machines that
are listed in apps/APP/machines. A machine that has no starling binary gets a copy of this machine's.

  --restart         also restart the hosts, one at a time, and only when the cluster can spare them. Stops at the first
                    problem; run it again to resume. Applications are restarted only if they are named
  --upgrade FILE    the same, after installing this .deb or binary
  --allow-downtime  do not ask whether the cluster can spare a host, as with fewer than three hosts

It logs in as root, or as \$SSH_USER, who must be able to run sudo without a password. \$WAIT limits each wait for the
cluster (default: 30m).
END
}
fail() { echo "$0: $*" >&2; exit 1; }
login=${SSH_USER:-root}
[ "$login" = root ] && sudo= || sudo='sudo -n'
extra=$(mktemp -d)
trap 'rm -r "$extra"' EXIT
trap 'exit 130' INT TERM

restart= allows_downtime= targets=
while [ $# -gt 0 ]; do
    case $1 in
        -h | --help) usage; exit ;;
        --restart) restart=--restart ;;
        --allow-downtime) allows_downtime=yes ;;
        --upgrade)
            restart=--restart
            shift
            case $(head -c 4 -- "${1:-/dev/null}" | tr -cd '[:alpha:]') in
                ar) cp -- "$1" "$extra/starling.deb" ;;
                ELF) cp -- "$1" "$extra/starling" ;;
                *) fail "--upgrade needs a .deb or a Linux binary; unpack a tarball first" ;;
            esac ;;
        -*) usage >&2; exit 2 ;;
        *) targets="$targets ${1#hosts/}" ;;
    esac
    shift
done
starling=$(command -v starling) && starling=$(realpath "$starling") || fail "starling must be on this machine's PATH"
cd "$(dirname "$0")"
"$starling" init . >/dev/null || fail "nothing was installed"

# Each step is BUNDLE=MACHINE.
[ -n "$targets" ] || targets=$(ls hosts; [ -n "$restart" ] || [ ! -d apps ] || ls apps | sed 's|^|apps/|')
steps=
for target in $targets; do
    name=${target%%=*}
    bundle=apps/${name#apps/}
    if [ "$name" != "$target" ]; then machines=${target#*=}
    elif [ -d "hosts/$name" ]; then bundle=hosts/$name machines=$name
    else machines=$(cat "$bundle/machines" 2>/dev/null || true)
    fi
    [ -d "$bundle" ] || fail "there is no host or application $name"
    [ -z "$restart" ] || grep -q -e --restart "$bundle/install" || fail "merge $bundle/install.new into $bundle/install first"
    [ -n "$machines" ] || echo "$bundle is on no known machine; install it with: $0 ${bundle#apps/}=MACHINE" >&2
    for machine in $machines; do steps="$steps $bundle=$machine"; done
done

install_bundle() { # BUNDLE=MACHINE
    bundle=${1%%=*} machine=${1#*=}
    has_binary=$(ssh -n -l "$login" -- "$machine" 'command -v starling || true') || return
    rm -f "$bundle/not-installed"
    [ -n "$has_binary$(ls "$extra")" ] || ln -s "$starling" "$extra/starling"
    tar -c -h -f - -C "$bundle" . -C "$extra" . | ssh -l "$login" -- "$machine" "$sudo sh -c '
        umask 077 && d=\$(mktemp -d) || exit
        mkdir \$d/bundle && tar -x -f - -C \$d/bundle && umask 022 && sh \$d/bundle/install $restart
        status=\$?
        rm -rf \$d
        exit \$status'"
    status=$?
    [ ! -L "$extra/starling" ] || rm "$extra/starling"
    [ $status = 0 ] || return $status
    grep -qsxF "$machine" "$bundle/machines" || echo "$machine" >>"$bundle/machines"
}

if [ -z "$restart" ]; then
    failed=
    for step in $steps; do install_bundle "$step" || failed="$failed ${step#*=}"; done
    [ -z "$failed" ] || fail "failed:$failed"
    exit
fi

# Variables that name another cluster must not override this one's admin/client.toml.
unset STARLING_CONNECT STARLING_LAB STARLING_CA STARLING_CERT STARLING_KEY
export STARLING_CONFIG_DIR=admin
ask() { "$starling" "$@" --wait "${WAIT:-30m}" >/dev/null; }
may_stop() { # HOST
    [ -z "$allows_downtime" ] || return 0
    # Waiting would not help in these cases.
    why=$("$starling" members ok-to-stop --host "$1" 2>&1) || case $why in
        *'lose their quorum'*) fail "$why; add hosts, or pass --allow-downtime" ;;
        *'would fail to restart'*) fail "$why; correct the file, and install it without a restart first" ;;
        *) ask members ok-to-stop --host "$1" ;;
    esac
}
restart_bundle() { # BUNDLE=MACHINE
    case $1 in
        hosts/*) may_stop "${1#*=}" && echo "$1" >rollout/current && install_bundle "$1" && ask status ;;
        *) install_bundle "$1" ;;
    esac
}
exec 9<hosts
! command -v flock >/dev/null || flock -n 9 || fail "another rolling restart is running"
# A rollout resumes only with the same files. The host at which it stopped may be down, so that one always goes first.
contents() {
    for step in $steps; do echo "$step" && cat "${step%%=*}"/*@.* "${step%%=*}"/etc/*; done
    find "$extra" -type f -exec cat {} +
}
mkdir -p rollout
finished=rollout/$(contents | cksum | tr ' ' -)
first=$(printf '%s\n' $steps | grep -sxF "$(cat rollout/current 2>/dev/null)" || true)
[ ! -f "$finished" ] || echo "resuming; to start over, delete $PWD/rollout"
for step in $first $steps; do
    ! grep -qsxF "$step" "$finished" || continue
    echo "restarting ${step#*=}"
    restart_bundle "$step" 9<&- || fail "stopped at ${step#*=}; fix the problem, and run the same command to resume"
    echo "$step" >>"$finished"
done
rm -r rollout
"$starling" status | tail -n 1
