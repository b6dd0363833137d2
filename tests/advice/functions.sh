# shellcheck shell=bash
# What the lines of a scenario can use. They run in an empty directory, which is also $HOME.

unset BASH_ENV
umask 022
export DISTRILOCK_SERVER=unix:$HOME/socket DISTRILOCK_TEST_PATIENCE=5 XDG_RUNTIME_DIR=$HOME SHELL=/bin/sh
export TCP HTTP TLS
PATH=$HOME/bin:$PATH
mkdir bin locks
in_memory=
trap 'release; stop_all; rm -rf "$in_memory"' EXIT

# ./job is the user's work. The others keep scenarios away from this host's journal and units.
printf '#!/bin/sh\necho the job ran "$@"\n' >job
echo '#!/bin/sh' >bin/journalctl
echo '#!/bin/sh' >bin/systemctl
chmod +x job bin/*

eventually() { until "$@"; do sleep 0.2; done; }

# says TEXT CMD...: succeeds, and prints the command's output, if that has the text.
says() {
    local output
    output=$("${@:2}" 2>&1)
    [[ $output = *"$1"* ]] && echo "$output"
}

# lacks TEXT CMD...: succeeds if the command does, without printing the text.
lacks() {
    local output
    output=$("${@:2}" 2>&1) && [[ $output != *"$1"* ]]
}

declare -A daemons

# launch NAME CMD...: starts or restarts a daemon, which logs to NAME.log. It repeats the warnings
# of the start on stderr, and has the daemon's status if that ends at once.
launch() {
    local name=$1
    stop "$name"
    : >"$name.log"
    "${@:2}" >"$name.out" 2>"$name.log" &
    until [[ $(<"$name.log") = *serving* ]]; do
        if ! kill -0 $! 2>/dev/null; then
            cat "$name.log" >&2
            wait $!
            return
        fi
        sleep 0.05
    done
    daemons[$name]=$!
    # These two depend on the machine, and the lines after the start on how soon we look.
    sed -nE '/kernel|only [0-9]{4,} file descriptors/d; /WARN|ERROR/p; /serving the lock/q' "$name.log" >&2
}

# daemon OPTION...: launches the daemon "main" on ./locks, and sets $TCP, $HTTP and $TLS to its
# addresses. $UNDER is a command that wraps it.
daemon() {
    local kind address wrapper
    read -ra wrapper <<<"${UNDER:-}"
    launch main "${wrapper[@]}" distrilockd -d locks -a "unix:$HOME/socket" -a 127.0.0.1:0 --ws 127.0.0.1:0 "$@" || return
    while read -r kind address; do
        case $kind:$address in
        tcp:127.*) TCP=$address ;;
        ws:*) HTTP=$address ;;
        tls:*) TLS=tls://$address ;;
        esac
    done <main.out
}

inside=()

# remote_daemon OPTION...: a daemon in a network of its own, which has the address 192.0.2.7.
# "${inside[@]}" runs a command there.
remote_daemon() {
    echo 'ip link set lo up && ip address add 192.0.2.7 dev lo && exec "$@"' >up
    UNDER='unshare -rn sh up' daemon "$@" || return
    inside=(nsenter --target "${daemons[main]}" --user --net --preserve-credentials)
}

# second OPTION...: launches another daemon on ./locks, at unix:second.
second() { launch second distrilockd -d locks -a unix:second "$@"; }

signal() { kill -s "$1" "${daemons[main]}"; }

stop() {
    [ -n "${daemons[$1]:-}" ] || return 0
    kill -s CONT "${daemons[$1]}"
    kill "${daemons[$1]}"
    wait "${daemons[$1]}"
    unset "daemons[$1]"
}

stop_all() { for name in "${!daemons[@]}"; do stop "$name"; done; }

# These two treat the daemon "main" as the shipped service.
systemctl() {
    case $* in
    'reload distrilock') signal HUP ;;
    'status distrilock') grep State "/proc/${daemons[main]}/status" ;;
    'restart distrilock' | 'restart distrilock.socket') service ;;
    *) return 1 ;;
    esac
}

journalctl() { [ "$*" = '-u distrilock' ] && cat main.log; }

# Launches "main" with the sockets of ./*.socket, and with $OPTIONS.
service() {
    local options
    read -ra options <<<"${OPTIONS:-}"
    launch main "$PYTHON" -S "$ROOT/tests/advice/activate.py" distrilockd -d locks "${options[@]}"
}

# relay OPTION...: starts relay.py in front of $TCP. Its address is in ./proxy.
relay() {
    : >proxy
    "$PYTHON" -S "$ROOT/tests/advice/relay.py" "$TCP" "$@" >proxy &
    eventually test -s proxy
}

# library NAME OPTION...: compiles NAME.c of this directory to ./NAME.so, for $LD_PRELOAD.
library() { cc -shared -fPIC "${@:2}" -o "$1.so" "$ROOT/tests/advice/$1.c"; }

# failing CALL ERROR OPTION...: makes ./CALL.so. Where that is preloaded, the system call fails.
failing() { cc -shared -fPIC -DCALL="SYS_$1" -DERROR="$2" "${@:3}" -o "$1.so" "$ROOT/tests/daemon/kernels.c"; }

# Prepares for `mount_as`, begins with NFS 4.2, and fails if this machine cannot imitate that.
# Daemons use O_DIRECT without alignment there, which tmpfs allows from Linux 6.6 on.
imitate_nfs() {
    in_memory=$(mktemp -dp /dev/shm) || return
    rmdir locks
    ln -s "$in_memory" locks
    cat >bin/mounted <<'END'
#!/usr/bin/env -S unshare -rm sh -e
mount --bind module /sys/module
mount --bind mountstats /proc/$$/mountstats
mount --bind mountinfo /proc/$$/mountinfo
exec "$@"
END
    chmod +x bin/mounted
    UNDER=mounted
    mount_as nfs4 vers=4.2
    mounted dd if=job of=locks/trial bs=1 oflag=direct && rm locks/trial
}

# mount_as TYPE OPTIONS: from now on, ./locks looks like such a mount to `daemon` and to
# `mounted CMD`. If that is NFS, its lease lasts 90 seconds.
mount_as() {
    mkdir -p module/nfs/parameters
    echo N >module/nfs/parameters/recover_lost_locks
    echo "1 1 0:1 / $in_memory rw - $1 files:/locks rw,$2" >mountinfo
    printf '%s\n' "device files:/locks mounted on $in_memory with fstype $1" \
        ' lease_time=90' ' EXCHANGE_ID: 1' ' SETCLIENTID: 1' ' LOCK: 000000' >mountstats
}

# Compiling and a parallel collector cost more than they save in so short a run.
keytool() { command keytool -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC "$@"; }

# Writes ./ca.jks, with the authority of ./tls.
key_store() { keytool -importcert -noprompt -file tls/ca.pem -storetype jks -keystore ca.jks -storepass secret; }

holders=()

# holding ARG...: starts `distrilock run ARG... CMD`, and returns once CMD runs.
holding() {
    # An earlier holder may still have the old pipe, and its exit would end the read.
    rm -f .held
    mkfifo .held
    distrilock run "$@" sh -c 'echo; exec sleep 600 >&-' >.held &
    holders+=($!)
    read -r _ <.held
}

release() {
    for holder in "${holders[@]}"; do
        if kill "$holder" 2>/dev/null; then wait "$holder"; fi
    done
    holders=()
}

# Makes an authority in ./tls, with certificates for the daemon and for the client web1.
certificates() { distrilock cert ca tls && distrilock cert host tls 127.0.0.1 && distrilock cert client tls web1; }

tls_daemon() { daemon --tls 127.0.0.1:0 --tls-cert tls/cert.pem --tls-key tls/key.pem "$@"; }

# Writes those certificates in forms that no client reads.
other_forms() {
    openssl pkcs12 -export -in tls/web1.pem -inkey tls/web1.key -passout pass:secret -out web1.p12 &&
        openssl pkey -in tls/web1.key -aes128 -passout pass:secret -out locked.key &&
        openssl crl2pkcs7 -nocrl -certfile tls/ca.pem -out ca.p7 &&
        openssl pkcs7 -in ca.p7 -outform DER -out ca.p7b &&
        openssl x509 -in tls/ca.pem -addtrust serverAuth -out trusted.pem &&
        openssl x509 -in tls/ca.pem -outform DER -out ca.der
}

# signed NAME OPTION...: makes NAME.pem for tls/key.pem, with these options of `openssl req`.
signed() {
    openssl req -x509 -key tls/key.pem -subj /CN=a -CA tls/ca.pem -CAkey tls/ca.key -out "$1.pem" -config /dev/null \
        -addext subjectAltName=IP:127.0.0.1 "${@:2}"
}

# Writes ./token, and ./rules by which only its owner may lock.
token_rules() {
    local hash
    hash=$(distrilock token ci 2>&1 >./token | grep -om1 'sha256:[0-9a-f]*')
    printf '%s\n' 'rule = [{who = ["token:ci"], may = ["lock"]}]' "tokens.ci = ['$hash']" >rules
}

# Starts the daemon "own" at the default address of a host of its own, on which "${inside[@]}" runs
# a command without privileges. There, /etc/distrilock is ./etc/distrilock. It is closed, and its
# client.toml names the daemon "main".
host_with_closed_etc() {
    mkdir -p own etc/distrilock
    echo "server = '$DISTRILOCK_SERVER'" >etc/distrilock/client.toml
    chmod a-x etc/distrilock
    echo 'ip link set lo up && mount -t tmpfs none /run && mount --bind etc /etc && exec "$@"' >up
    launch own unshare -rnm sh up distrilockd -d own -a 127.0.0.1:40800 || return
    inside=(nsenter --target "${daemons[own]}" --user --net --mount --wd --preserve-credentials
        setpriv --bounding-set=-all --inh-caps=-all)
    unset DISTRILOCK_SERVER
}

# On the host of host_with_closed_etc, runs a command that takes a lock, with each kind of damage to
# client.toml. It has to warn once each time. Then this host's daemon is turned off, and the
# command has to fail without advising to start it.
loses_its_server() { # command...
    local file=etc/distrilock/client.toml
    warns() { "${@:2}" >said 2>&1 && [ "$(grep -c "/$file $1, so this program asks" said)" = 1 ]; }
    chmod a+x etc/distrilock
    : >$file && warns 'is empty' "$@" || return
    echo 'ca = "ca.pem"' >$file && warns 'names a certificate but no server' "$@" || return
    ln -sf gone $file && warns 'is a link to nothing' "$@" || return
    rm $file && echo '# server = "db1"' >$file && "$@" >said 2>&1 && ! grep 'own daemon' said || return
    # The sleeper keeps the host's namespaces.
    "${inside[@]}" sh -c 'touch entered; exec sleep 600' &
    local sleeper=$! status
    eventually test -e entered
    inside[2]=$sleeper
    stop own
    rm $file
    mkdir -p etc/systemd/system
    ! "$@" >before 2>&1 && ln -s /dev/null etc/systemd/system/distrilock.service && ! "$@" >said 2>&1
    status=$?
    kill $sleeper
    [ $status = 0 ] && grep -q 'start the daemon' before && grep -q 'turned off' said && ! grep 'start the daemon' said
}

# Each runs its arguments as the lines of a program that uses the library.
py() {
    local status
    printf '%s\n' 'import time, distrilock' 'from distrilock import *' "$@" >program.py
    env -0 >program.env
    if [ -z "${COPROC_PID:-}" ]; then
        export PYTHONPATH=$ROOT/clients/python
        coproc { exec "${inside[@]}" "$PYTHON" -W default "$ROOT/tests/advice/preloaded.py"; }
        daemons[python]=$!
    fi
    echo >&"${COPROC[1]}"
    read -r status <&"${COPROC[0]}"
    cat program.out >&2
    return "$status"
}

js() {
    printf '%s\n' "import { Client, connect, lock, once, run } from '$ROOT/clients/js/dist/cjs/node/index.mjs';" \
        'process.on("uncaughtException", (error) => { console.error(error.message); process.exit(1); });' \
        "$@" 'setImmediate(process.exit);' >program.mjs
    NODE_COMPILE_CACHE=$HOME/compiled "${inside[@]}" node program.mjs
}

# golang FIELDS LINE...: `client` is connected with these fields of Config.
golang() {
    local module
    read -r _ module <"$ROOT/clients/go/go.mod"
    printf '%s\n' 'package main' 'import ("context"; "time")' "import . \"$module\"" \
        'func must[T any](value T, err error) T { if err != nil { panic(err) }; return value }' \
        'func main() { ctx := context.Background(); _ = time.Second' \
        "client := must(Config{$1}.Connect(ctx)); defer client.Close()" "${@:2}" '}' >program.go
    env --chdir="$ROOT/clients/go" CGO_ENABLED=0 GOGC=off go build -ldflags='-s -w' -o "$HOME/program" "$HOME/program.go" &&
        "${inside[@]}" ./program
}
