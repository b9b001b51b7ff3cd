#!/bin/sh
set -eu
usage() {
    cat <<END
Usage: $0 [--restart | --upgrade FILE] [HOST | APP | APP=MACHINE]...

Checks the settings, and installs bundles over SSH: by default every host, and every application on the machines that
are listed in apps/APP/machines. A machine that has no starling binary gets a copy of this machine's.

  --restart         also restart the hosts, one at a time, and only when the cluster can spare them. Stops at the first
                    problem; run it again to resume. Applications are restarted only if they are named
  --allow-downtime  restart a host even if the cluster cannot spare it, as with fewer than three hosts
  --upgrade FILE    check the cluster's health, run its backup jobs, install this .deb or binary everywhere, and then
                    restart all hosts and applications at once. The cluster is down until its nodes have started
  --skip-checks     upgrade without the health check and the backup jobs, for example if the nodes are stopped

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

mode= allows_downtime= skips_checks= targets=
while [ $# -gt 0 ]; do
    case $1 in
        -h | --help) usage; exit ;;
        --restart) mode=${mode:---restart} ;;
        --allow-downtime) allows_downtime=yes ;;
        --skip-checks) skips_checks=yes ;;
        --upgrade)
            mode=--upgrade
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
[ -z "$skips_checks" ] || [ "$mode" = --upgrade ] || fail "--skip-checks needs --upgrade"
starling=$(command -v starling) && starling=$(realpath "$starling") || fail "starling must be on this machine's PATH"
cd "$(dirname "$0")"
"$starling" init . >/dev/null || fail "nothing was installed"

# Each step is BUNDLE=MACHINE.
[ -n "$targets" ] || targets=$(ls hosts; [ "$mode" = --restart ] || [ ! -d apps ] || ls apps | sed 's|^|apps/|')
steps=
for target in $targets; do
    name=${target%%=*}
    bundle=apps/${name#apps/}
    if [ "$name" != "$target" ]; then machines=${target#*=}
    elif [ -d "hosts/$name" ]; then bundle=hosts/$name machines=$name
    else machines=$(cat "$bundle/machines" 2>/dev/null || true)
    fi
    [ -d "$bundle" ] || fail "there is no host or application $name"
    grep -q -e "$mode" "$bundle/install" || fail "merge $bundle/install.new into $bundle/install first"
    [ -n "$machines" ] || echo "$bundle is on no known machine; install it with: $0 ${bundle#apps/}=MACHINE" >&2
    for machine in $machines; do steps="$steps $bundle=$machine"; done
done

# Runs a bundle's script on its machine. The files in DIRECTORY are added to the bundle.
run_bundle() { # BUNDLE=MACHINE OPTIONS [DIRECTORY]
    tar -c -h -f - -C "${1%%=*}" . ${3:+-C "$3" .} | ssh -l "$login" -- "${1#*=}" "$sudo sh -c '
        umask 077 && d=\$(mktemp -d) || exit
        mkdir \$d/bundle && tar -x -f - -C \$d/bundle && umask 022 && sh \$d/bundle/install $2
        status=\$?
        rm -rf \$d
        exit \$status'"
}
install_bundle() { # BUNDLE=MACHINE OPTIONS
    bundle=${1%%=*} machine=${1#*=}
    has_binary=$(ssh -n -l "$login" -- "$machine" 'command -v starling || true') || return
    rm -f "$bundle/not-installed"
    [ -n "$has_binary$(ls "$extra")" ] || ln -s "$starling" "$extra/starling"
    run_bundle "$1" "$2" "$extra"
    status=$?
    [ ! -L "$extra/starling" ] || rm "$extra/starling"
    [ $status = 0 ] || return $status
    grep -qsxF "$machine" "$bundle/machines" || echo "$machine" >>"$bundle/machines"
}

if [ -z "$mode" ]; then
    failed=
    for step in $steps; do install_bundle "$step" '' || failed="$failed ${step#*=}"; done
    [ -z "$failed" ] || fail "failed:$failed"
    exit
fi

# Variables that name another cluster must not override this one's admin/client.toml.
unset STARLING_CLUSTER STARLING_CONNECT STARLING_LAB STARLING_CA STARLING_CERT STARLING_KEY
export STARLING_CONFIG_DIR=admin
ask() { "$starling" "$@" --wait "${WAIT:-30m}" >/dev/null; }
exec 9<hosts
! command -v flock >/dev/null || flock -n 9 || fail "another restart or upgrade is running"

# Changes nothing but the backups. The health check runs on a host, because only the old binary can connect.
check_before_upgrade() {
    version=$("$starling" --version | cut -d ' ' -f 2) failed=
    for step in $steps; do run_bundle "$step" "--upgrade check $version" "$extra" || failed="$failed ${step#*=}"; done
    [ -z "$failed" ] || fail "nothing was installed or stopped, because the checks failed on:$failed"
    [ -n "$hosts" ] && [ -z "$skips_checks" ] || return 0
    [ "$hosts" = "$all_hosts" ] ||
        fail "nothing was changed: the hosts must be upgraded together. To leave some out anyway, pass --skip-checks"
    host=$(ls hosts | head -n 1)
    echo "checking the cluster's health"
    run_bundle "hosts/$host=$host" "--upgrade health ${WAIT:-30m}" ||
        fail "nothing was installed or stopped, because the health check failed. Fix the cluster, or pass --skip-checks"
    for step in $steps; do
        [ ! -f "${step%%=*}/starling-backup@.timer" ] || run_bundle "$step" "--upgrade backup" "$extra" ||
            fail "nothing was installed or stopped, because the backup on ${step#*=} failed. Fix it, or pass --skip-checks"
    done
}
upgrade() {
    hosts=$(printf '%s\n' $steps | sed -n 's|^hosts/.*=||p' | sort -u) all_hosts=$(ls hosts | sort)
    # Once any node has restarted, the cluster cannot pass the checks until all have.
    started=rollout/upgrade-$(cat "$extra"/* | cksum | tr ' ' -)
    if [ -f "$started" ]; then echo "resuming; to start over, delete $PWD/rollout"; else check_before_upgrade; fi

    installed= failed=
    for step in $steps; do
        if install_bundle "$step" '--upgrade install'; then
            installed="$installed $step"
        elif [ -f "$started" ]; then
            failed="$failed $step"
        else
            fail "cannot install $step. Nothing was stopped, and the cluster still runs the old release.
These have the new binary, and would be cut off if they restarted now:${installed:- none}
Fix the problem, and run the same command again."
        fi
    done

    mkdir "$extra/logs"
    [ -z "$hosts" ] || { mkdir -p rollout && touch "$started"; }
    trap 'fail "interrupted, and nodes may be down; run the same command to resume"' HUP INT TERM
    echo "restarting everything at once"
    for step in $installed; do
        log=$extra/logs/$(echo "$step" | tr / -)
        { run_bundle "$step" '--upgrade restart' >"$log" 2>&1 || echo "$step" >>"$extra/failed"; cat "$log"; } &
    done
    wait
    failed=$(echo $failed $(cat "$extra/failed" 2>/dev/null))
    if [ -n "$failed" ]; then
        for step in $steps; do
            case " $failed " in
                *" $step "*) echo "$step: FAILED, see above. It is down, or still runs the old release" ;;
                *) echo "$step: upgraded" ;;
            esac
        done >&2
        "$starling" status >&2 || true
        fail "the upgrade is incomplete. Fix the problem, and run the same command; it restarts only what is not yet upgraded"
    fi
    # Without some of its hosts, the cluster would never become healthy.
    if [ "$hosts" = "$all_hosts" ] && ! ask status; then
        "$starling" status >&2 || true
        fail "all hosts are upgraded, but the cluster is not healthy yet; see above, and the journals of its nodes"
    fi
    [ -z "$hosts" ] || rm -r rollout
    "$starling" status | tail -n 1
}
if [ "$mode" = --upgrade ]; then
    upgrade 9<&-
    exit
fi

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
        hosts/*) may_stop "${1#*=}" && echo "$1" >rollout/current && install_bundle "$1" --restart && ask status ;;
        *) install_bundle "$1" --restart ;;
    esac
}
# A rollout resumes only with the same files. The host at which it stopped may be down, so that one always goes first.
contents() {
    for step in $steps; do echo "$step" && cat "${step%%=*}"/*@.* "${step%%=*}"/etc/*; done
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
