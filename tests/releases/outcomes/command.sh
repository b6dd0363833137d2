# shellcheck shell=bash disable=SC2016
# The scenarios of the command: each function is one. See stage.sh.

statuses() { d run a echo ran; d run a -c 'exit 7'; d run a no-such-program; d run 'a b' true; d run -q a false; }
busy() {
    hold a
    for options in -n '-w 0.05' '-n -E 9' '-n --ok-if-busy' '-n --verbose' '-n -s' '-n --run-anyway'; do
        # shellcheck disable=SC2086
        d run $options a -c 'echo held=$DISTRILOCK_HELD'
    done
}
waiting() { hold a; d run a echo ran & eventually has_waiters a; rm a; wait; }
shared() { hold a -s; d run -n -s a echo ran; d run -n -x a echo ran; }
slots() { hold a -N 2; d run -N 2 a -c 'echo $DISTRILOCK_SLOT'; d run -N 3 a true; d run -n --lease a=2:2 b true; }
several_names() { hold b; d run -n a,b true; d run -n a true; d run --any b,c -c 'echo $DISTRILOCK_LOCK'; }
paths() { mkdir real; ln -s real link; d run link/a -c 'd run -n real/a true'; }
fence() {
    distrilock run --fence a -c 'echo $DISTRILOCK_FENCE' >first
    d run --fence a -c 'echo $((DISTRILOCK_FENCE - $(<first))); d fence seen $DISTRILOCK_FENCE'
    d fence seen "$(<first)"
}
priority() {
    hold a
    distrilock run a echo usual & eventually has_waiters a 1
    distrilock run --priority 5 a echo urgent & eventually has_waiters a 2
    rm a; wait
}
replace_waiting() {
    hold a
    d run --replace waiting a echo old & local old=$!
    eventually has_waiters a
    d run --replace waiting a echo new &
    wait "$old"; rm a; wait
}
replace_all() { d run --replace all a -c 'work a' >old & begun a; d run --replace all a echo new; wait; cat old; }
background() { d run a -c 'work a >/dev/null 2>&1 &'; begun a; d run -n a true; rm a; d run a true; }
close() { d run --close a -c 'work a >/dev/null 2>&1 &'; d run -n a true; }
no_fork() { d run -F a -c 'status_of peek a; exit 3'; d run a true; }
times_of_a_hold() { d run --jitter 0.01 --min-hold 0.1 a echo ran; d run --max-hold 0.1 a sleep 100; }
only_on() { d run --only-on no-such-host a echo ran; d run --only-on '*' a echo ran; }
input() { echo line | d run a cat; echo line | d run --no-stdin a cat; }
shown() { hold a --note nightly; hold b --no-argv; distrilock ls --json | grep -o 'nightly\|work [ab]' | sort; }
unreachable() {
    export DISTRILOCK_SERVER=unix:$PWD/none
    d run a true; d run --retry 0.1 --unreachable-exit-code 9 a true; d run --run-anyway a echo ran
    d run --connect-timeout 30 --server "$DISTRILOCK_SERVER,$SOCKET" a echo ran
}
signal() { distrilock run a -c 'trap "exit 5" TERM; work a' & begun a; kill $!; wait $!; echo $?; }

once_per() { d run --once-per 1h a false; d run --once-per 1h a echo again; d run --once-per 1h -E 9 a true; }
once_per_success() { for job in false 'echo ran' 'echo again'; do d run --once-per-success 1h a -c "$job"; done; }
once_per_running() { hold a --once-per 0; d run --once-per 0 a echo again; }
once_per_background() { d run --once-per 0 a -c 'work a >/dev/null 2>&1 &'; d run -n --once-per 0 a echo again; }
once_per_stranger() { hold a; d run -n --once-per 1h a echo ran; }
once_per_forgotten() { d run --once-per 1h a true; status_of last-run --forget a; d run --once-per 1h a echo again; }
once_per_join() {
    hold a --once-per 1h --join
    d run --once-per 1h --join a echo again & eventually has_waiters a
    rm a; wait
}

stop() { d run a -c 'work a' & begun a; kill "$DAEMON"; wait; }
stop_of_a_waiter() { hold a; d run a echo ran & eventually has_waiters a; kill "$DAEMON"; wait; }
crash() { d run a -c 'work a' & begun a; kill -9 "$DAEMON"; wait; }
drain() { admin drain; echo $?; d run -n a echo ran; }
kick() { d run a -c 'work a' & begun a; admin kick --reason test a; wait; d run a true; }
kick_with_options() {
    d run --term-signal USR1 --kill-after 8 --lost-exit-code 9 a -c 'trap "echo told; exit" USR1; work a' &
    begun a; admin kick --reason test a; wait
}
on_lost_signal() { d run --on-lost signal:USR1 a -c 'trap "exit 5" USR1; work a' & begun a; admin kick --reason test a; wait; }
on_lost_warn() {
    d run --on-lost warn a -c 'work a; d verify' &
    begun a; admin kick --after 0 --reason test a; distrilock wait a; rm a; wait
}

nested() { d run a -c 'd run b distrilock verify; d run -n a true; d run a true; d run --reenter a echo ran'; }
nested_shared() { d run -s a -c 'd run -s a echo ran'; d run -N 2 b -c 'd run -N 2 b printenv DISTRILOCK_SLOT'; }
nested_once_per() { d run a -c 'd run --once-per 1h a echo ran'; }
worker_after_close() { distrilock run --close a -c 'setsid bash -c "d run a echo ran" & eventually has_waiters a' | cat; }
cycle() {
    {
        distrilock run a -c 'touch a; begun b; d run b true' &
        distrilock run b -c 'touch b; begun a; d run a true'
    } | sort
}

looking() {
    hold a; hold b -s; distrilock run --once-per 1h c true
    rows ls; rows ls --json; rows ls --json a; rows ls --json free
    for verb in peek who 'wait -w 0.05' try; do
        # shellcheck disable=SC2086
        status_of $verb a
    done
}
looking_elsewhere() {
    hold a; start_daemon; eventually eval 'distrilock ls --json a | grep work'
    rows ls --json; rows ls --json --here; d run -n a true
}
history_of_another_daemon() {
    # This host's journal is empty.
    ln -s "$(type -P true)" journalctl; PATH=$PWD:$PATH
    distrilock run a sleep 1.1; kill "$DAEMON"; eventually test ! -e "/proc/$DAEMON"
    start_daemon; rows history --json | cut -d ' ' -f 1-4
}

skip_if_busy() { needs --skip-if-busy; hold a; d run --skip-if-busy a echo ran; d run --skip-if-busy -w 0.05 --lease a b true; }
sequence() { needs --sequence; for number in 2 1 2; do d run --sequence $number a echo ran; done; }
signal_once() { needs --signal-once; distrilock run --signal-once a -c 'work a' & begun a; kill $!; wait $!; echo $?; }
pool() {
    needs --pool; admin pool set seats --size 3
    d run --pool seats --take 2 -- bash -c 'd run -n --pool seats --take 2 -- true; d run --pool seats -- echo ran'
    d run --pool seats --take 4 -- true; d run --pool seats --where board=rpi4 -- true
}
whole_pool() { needs --pool; admin pool set seats --size 3; d run seats echo ran; d run -x seats echo ran; }
pause() { needs --pool; admin pause --reason test a; d run -n a true; rows ls --json; admin resume a; d run a true; }
other_hosts() {
    needs --pool; admin pool set a --hosts no-such-host
    d run a echo ran; d run --lease a b echo ran; rows ls --json
}
