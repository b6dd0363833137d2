# shellcheck shell=bash disable=SC2016
# The scenarios of the libraries: each function is one. See stage.sh. `player` is player.* of one
# language. Each of its arguments is a step, whose result or error it prints:
#
#   lock NAME[,NAME] [OPTION]   try, limit, long, shared, slots, take, fence, priority, waiting, all
#   release, verify, lost       act on the latest lock; `lost` waits for its loss
#   stamp                       says whether the latest lock has a stamp, and sets it
#   list                        counts the locks
#   sh SCRIPT                   runs the script, and prints nothing

options() {
    hold a -s; hold b -N 3
    player 'lock a try' 'lock a limit' 'lock a,c try' 'lock a shared' release 'lock b slots' release 'lock b take' \
        'lock c,d fence' verify list release list 'lock e!' 'lock e' stamp stamp release
}
mismatch() { hold a -N 2; player 'lock a slots'; }
own_lock() { player 'lock a' 'lock a try' 'lock a limit' verify release 'lock a try'; }
end_of_the_program() { player 'lock a' release 'lock a'; d run -w 15 a true; }
unreachable() { DISTRILOCK_SERVER=unix:$PWD/none player 'lock a'; }
priority() {
    hold a
    distrilock run a echo usual & eventually has_waiters a 1
    player 'lock a priority' & eventually has_waiters a 2
    rm a; wait
}
replace_waiting() {
    hold a
    player 'lock a waiting' & local old=$!
    eventually has_waiters a
    distrilock run --replace waiting a true &
    wait "$old"
}
replace_all() { player 'lock a all' 'sh touch a' lost release & begun a; distrilock run --replace all a true; wait; }

stop() { player 'lock a' 'sh kill $DAEMON' lost release; }
stop_of_a_waiter() { hold a; player 'lock a' & eventually has_waiters a; kill "$DAEMON"; wait; }
crash() { player 'lock a' 'sh kill -9 $DAEMON' lost release; }
drain() { player 'lock a' release 'sh admin drain' 'lock a try'; }
kick() { player 'lock a' 'sh touch a' lost release & begun a; admin kick --reason test a; wait; }

nested() { distrilock run a player 'lock b' 'lock a try' 'lock a limit'; distrilock run -s a player 'lock a shared'; }
nested_wait() { distrilock run a player 'lock a'; }
worker_after_close() {
    # The job outlasts the time after which a library suspects that it waits for its own run.
    distrilock run --close a -c 'setsid player "sh touch a" "lock a long" & begun a; sleep 7' | cat
}
cycle() {
    # Without a client each lock has its own connection, and the daemon sees no cycle.
    [ "$STYLE" != shortcut ] || { echo 'not offered' && exit; }
    # One of the two is told, or both.
    {
        player 'lock a' 'sh touch a; begun b' 'lock b' &
        player 'lock b' 'sh touch b; begun a' 'lock a'
    } | sort -u
}
