#!/bin/sh
# Installs bundles over SSH. A machine that has no starling binary gets a copy of this machine's.
#
#   ./install                     every host
#   ./install HOST...             these hosts
#   ./install APP=MACHINE...      an application's gateway, on the application's machine
#
# It logs in as root. To log in as another user, who must be able to run sudo without a password, set SSH_USER.
set -eu
cd "$(dirname "$0")"
login=${SSH_USER:-root}
[ "$login" = root ] && sudo= || sudo='sudo -n'

install_bundle() { # DIRECTORY MACHINE
    [ -d "$1" ] || { echo "$0: there is no bundle $1" >&2; return 1; }
    has_binary=$(ssh -n -l "$login" -- "$2" 'command -v starling || true') || return
    if [ -z "$has_binary" ]; then
        binary=$(command -v starling) || { echo "$0: starling is on neither $2 nor this machine's PATH" >&2; return 1; }
        set -- "$1" "$2" -C "$(dirname "$binary")" starling
    fi
    bundle=$1 machine=$2
    shift 2
    tar -c -h -f - -C "$bundle" . "$@" | ssh -l "$login" -- "$machine" "$sudo sh -c '
        umask 077 && d=\$(mktemp -d) || exit
        mkdir \$d/bundle && tar -x -f - -C \$d/bundle && sh \$d/bundle/install
        status=\$?
        rm -rf \$d
        exit \$status'"
}

[ $# -gt 0 ] || set -- hosts/*
failed=
for target; do
    case $target in
        *=*) install_bundle "apps/${target%%=*}" "${target#*=}" ;;
        *) install_bundle "hosts/${target#hosts/}" "${target#hosts/}" ;;
    esac || failed="$failed ${target#hosts/}"
done
[ -z "$failed" ] || { echo "$0: failed:$failed" >&2; exit 1; }
