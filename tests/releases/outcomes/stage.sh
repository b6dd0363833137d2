# shellcheck shell=bash
# What the scenarios have in common. Each runs in an empty directory, with a daemon of its own, and
# what it prints is its outcome: so it prints no times, process IDs or texts for people.

eventually() { until "$@" >/dev/null 2>&1; do sleep 0.05; done; }

# Starts a daemon on the scenario's lock directory. Commands and programs use it from now on.
start_daemon() {
    local home
    home=$(mktemp -d "$PWD/XXX")
    mkdir -p locks
    (umask 077 && exec distrilockd -d locks --tcp 127.0.0.1:0 --tcp "unix:$home/socket" >"$home/out" 2>"$home/log") &
    export DAEMON=$! SOCKET=unix:$home/socket
    disown
    eventually grep 127 "$home/out"
    DISTRILOCK_SERVER=tcp://$(grep -o '127[0-9.:]*' "$home/out")
    export DISTRILOCK_SERVER
}

# Runs distrilock, and prints its status, and whether cron would have mailed a message.
d() {
    local message status
    { message=$(distrilock "$@" 2>&1 >&3 3>&-) && status=0 || status=$?; } 3>&1
    echo "status $status${message:+ with a message}"
}

status_of() { d "$@" | tail -n 1; }
rows() { d "$@" | awk '/^status / { print NR - 1 " rows, " $0 }'; }
admin() { distrilock --server "$SOCKET" "$@" >/dev/null 2>&1; }
has_waiters() { distrilock peek --json "$1" | grep "\"waiters_total\":${2:-1}"; }

# The work of a holder: it creates a file, and goes on until that is removed.
work() { touch "$1" && while [ -e "$1" ]; do sleep 0.05; done; } 2>/dev/null
begun() { eventually test -e "$1"; }

# hold NAME [OPTION]...: another job holds the lock until the file NAME is removed.
hold() {
    distrilock run "${@:2}" "$1" -c "work $1" >/dev/null 2>&1 &
    begun "$1"
}

# Ends a scenario that a release cannot play, since its `run` lacks this option.
needs() { distrilock run --help | grep -q -e "$1" || { echo 'not offered' && exit; }; }

export -f eventually d status_of rows admin has_waiters work begun
