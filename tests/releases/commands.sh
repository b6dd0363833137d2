# Command lines whose answers are recorded of each release (commands.rs): `held` and `gpu` are held,
# and others wait for them; `config` is shared; everything else is free.

distrilock peek free >/dev/null
distrilock peek held >/dev/null
distrilock peek --json free
distrilock peek --json held
distrilock peek --json gpu
distrilock peek --json config
distrilock ls >/dev/null
distrilock ls --json
distrilock who --json held
distrilock ping >/dev/null
distrilock ping --json
distrilock status --json
distrilock wait free
distrilock wait -w 0.05 held
distrilock wait --timeout 0.05 -E 9 held
distrilock run free echo ran
distrilock run free -- echo ran
distrilock run free sh -c 'exit 7'
distrilock run free sh -c 'kill -9 $$'
distrilock run free no-such-program
distrilock run free /dev/null
distrilock run one,two sh -c 'echo $DISTRILOCK_LOCK $DISTRILOCK_HELD'
distrilock run -c 'echo ran' free
distrilock run free -c 'echo ran'
distrilock run -n held echo ran
distrilock run --nb held echo ran
distrilock run --nonblocking held echo ran
distrilock run -w 0.05 held echo ran
distrilock run -w 0 held echo ran
distrilock run --timeout 50ms -E 75 held echo ran
distrilock run --conflict-exit-code 75 -n held echo ran
distrilock run --ok-if-busy -n held echo ran
distrilock run --run-anyway -n held sh -c 'echo $DISTRILOCK_HELD'
distrilock run -s config echo ran
distrilock run -n config echo ran
distrilock run -n -N 4 gpu echo ran
distrilock run -N 3 slots sh -c 'echo $DISTRILOCK_SLOT'
distrilock run --lease slots=2:3 free sh -c 'echo $DISTRILOCK_LOCK $DISTRILOCK_SLOT'
distrilock run --fence free sh -c 'env | grep ^DISTRILOCK_ | cut -d= -f1 | sort'
distrilock run -x -o --verbose --note nightly free echo ran
distrilock run -F free echo ran
distrilock run -F free sh -c 'env | grep ^DISTRILOCK_ | cut -d= -f1 | sort'
distrilock run --max-hold 0.2 --kill-after 1 --term-signal INT free sleep 100
distrilock run --min-hold 0.1 --jitter 0.01 free echo ran
distrilock run --on-lost warn --lost-exit-code 9 free echo ran
distrilock run --on-lost signal:USR1 free echo ran
distrilock run --only-on 'no-such-host' free echo ran
distrilock run --only-on '*' free echo ran
distrilock run --no-argv --no-stdin free cat
distrilock run --once-per 1h free.$$ echo ran
distrilock run --server tcp://127.0.0.1:1 free echo ran
distrilock run --unreachable-exit-code 9 --server tcp://127.0.0.1:1 free echo ran
distrilock run 'a b' echo ran; echo usage $?
distrilock run free; echo usage $?
distrilock run --no-such-flag free true; echo usage $?
distrilock run free distrilock verify
distrilock run free distrilock verify free
distrilock run free distrilock verify other
distrilock verify; echo usage $?
distrilock run free distrilock run other distrilock verify
echo | distrilock lock free
echo | distrilock lock --fence -N 3 slots
echo | distrilock lock -s config
echo verify | distrilock try one,two
distrilock try held >/dev/null
distrilock try -E 9 held >/dev/null
distrilock fence file.$$ 7 && distrilock fence file.$$ 7
distrilock fence file.$$ 7; distrilock fence file.$$ 5
distrilock fence -E 9 file.$$ 7 sh -c 'exit 3'
mkdir -p locks/.distrilock && distrilock doctor --json locks >/dev/null
mkdir -p locks/.distrilock && distrilock doctor --json locks | head -c 60 | cut -d, -f1 | grep -c .
mkdir -p locks/.distrilock && touch -d yesterday locks/old.lck && distrilock gc locks >/dev/null && ls locks
mkdir -p locks/.distrilock && touch -d yesterday locks/old.lck && distrilock gc -n --idle 1m locks >/dev/null && ls locks
distrilock bench --seconds 0.1 --connections 1 >/dev/null
distrilock bench --seconds 0.1 --connections 2 --contended >/dev/null
distrilock completions bash >/dev/null
distrilock completions zsh >/dev/null
distrilock last-run free >/dev/null
distrilock kick --json free >/dev/null
mkdir -p locks/.distrilock && distrilockd --check -d locks >/dev/null 2>&1
distrilock run --priority 5 free echo ran
distrilock run --replace=all free echo ran
distrilock run --replace=waiting -w 0.05 held echo ran
distrilock run --once-per 1h --join joined echo ran; distrilock run --once-per 1h --join joined echo again
distrilock run --once-per 1h failed sh -c 'exit 3'; distrilock last-run failed | grep -c 'status 3'
distrilock last-run --no-run-exit-code 9 free >/dev/null
mkdir real && ln -s real link && distrilock run link/x distrilock run -n real/x echo ran
distrilock run --skip-if-busy held echo ran
distrilock run --signal-once 'name:feature/a b' sh -c 'echo $DISTRILOCK_LOCK'
distrilock run --sequence 2 built echo ran; distrilock run --sequence 1 built echo again
distrilock run --pool none --take 2 echo ran
distrilock run --ci free echo ran
distrilock run --pool none --member rig1 echo ran
distrilock resume free --reason none
distrilock pause free --reason mine --allow me
distrilock last-run --json free
distrilock pool ls --json
export TZ=NOON$(($(date -u +%-H) - 12)); distrilock run --once-per day daily echo ran; distrilock run --once-per day daily echo again
export TZ=NOON$(($(date -u +%-H) - 12)); for code in 3 0 0; do distrilock run --once-per-success week weekly sh -c "echo ran; exit $code"; done
distrilock run --once-per day@No/Where free echo ran; echo usage $?
distrilock run --once-per 1h unstarted no-such-program; distrilock run --once-per 1h unstarted echo ran
distrilock run -n -w 1h held echo ran
distrilock lock --until-exit script || exit; distrilock run -n script echo ran; distrilock lock --unlock script; distrilock run -n script echo free
distrilock lock --until-exit -n -E 9 held || exit; echo ran
distrilock pause free --reason mine --wait 1
mkdir -p locks/.distrilock && distrilock gc --records 'job-*' --idle 1d locks >/dev/null
mkdir -p restored/.distrilock && distrilock gc --fences-above 1000 restored >/dev/null
distrilock run --once-for v42 keyed sh -c 'echo $DISTRILOCK_PERIOD'; distrilock run --once-for v42 keyed echo again
distrilock run --once-per 1h --late-after 2h checked echo ran; distrilock last-run --check checked
distrilock last-run >/dev/null
distrilock run --silence-max 1m free echo ran
(distrilock lock --fd 9 block || exit; distrilock run -n block echo ran) 9>/dev/null
(distrilock lock --fd 9 -n -E 9 held || exit; echo ran) 9>/dev/null
distrilock cert ca tls >/dev/null && distrilock cert client tls web1 >/dev/null && distrilock cert list tls | grep -c 'web1 .*valid'
distrilock cert renew tls >/dev/null && distrilock cert retire tls web1 >/dev/null && distrilock cert list tls | grep -c revoked
distrilock token ci --tls-dir tokens --daemon db1 >/dev/null && distrilock token revoke ci --tls-dir tokens >/dev/null
distrilock run --once-for v1 forced echo ran; distrilock run --once-for v1 --force forced echo again
(distrilock lock --fd 9 verified || exit; distrilock verify --fd 9 >/dev/null && echo held) 9>/dev/null
