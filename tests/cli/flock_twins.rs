//! Each form of flock(1)'s manual page, and the forms in which scripts go wrong, side by side with
//! the real flock. `@run` stands for `flock` or `distrilock run`, and `@lock @fd 9` for `flock 9`
//! or `distrilock lock --fd 9`.

use std::fs;

use distrilock_testing::{ended, lacks_program, not_run};

use crate::script_place::{FUNCTIONS, Place, in_each_shell};

/// `held` and `free` check a lock, by default that of `file`. `busy` works until `finish`.
const TWIN_FUNCTIONS: &str = "
held() { if @run -w 0.1 \"${1:-./file}\" true; then echo NOT HELD; else echo held; fi; }
free() { if @run -w 50 \"${1:-./file}\" true; then echo free; else echo NOT FREE; fi; }
busy='touch began; until [ -e enough ]; do sleep 0.02; done'
finish() { touch enough; wait; }
turn='mkdir works || echo OVERLAP >&2; sleep 0.05; rmdir works'
";

/// What `@run`, `@lock` and `@fd` stand for.
const TWINS: [[&str; 3]; 2] = [["env flock", "env flock", ""], ["distrilock run", "distrilock lock", "--fd"]];

in_each_shell!(
    ["busybox sh", "zsh"];
    commands_are_locked_as_by_flock,
    descriptors_are_locked_as_by_flock,
    options_on_a_descriptor_mean_what_they_do_in_flock,
    the_lock_follows_the_descriptor_as_under_flock,
);

/// Runs a script with each twin, in a directory of its own. `inner` is a second script for it to
/// call.
fn assert_twins(place: &Place, script: &str, inner: &str, expected: &str) {
    for [run, lock, fd] in TWINS {
        let written = |text: &str| {
            format!("{TWIN_FUNCTIONS}{text}").replace("@run", run).replace("@lock", lock).replace("@fd", fd)
        };
        let folder = tempfile::tempdir_in(&place.folder).expect("there is room");
        let file = folder.path().join("inner");
        fs::write(file, format!("{FUNCTIONS}{}\n", written(inner))).expect("it is our folder");
        let mut command = place.script(&written(script));
        command.current_dir(&folder);
        let ended = ended(command);
        assert_eq!((ended.out.as_str(), ended.err.as_str()), (expected, ""), "{}, {lock}: {script}", place.shell);
    }
}

fn commands_are_locked_as_by_flock(shell: &'static str) {
    let place = Place::new(shell);
    for (script, expected) in [
        (
            "@run ./ -c \"$busy\" & until_exists began
             @run -w .007 ./ -c echo; echo $?; @run -n -E 7 ./ true; echo $?; finish; free ./",
            "1\n7\nfree\n",
        ),
        (
            "@run -s ./ -c \"$busy\" & until_exists began; @run -s -n ./ -c echo; echo $?; held ./; finish",
            "\n0\nheld\n",
        ),
        ("@run -x local-lock-file echo 'a b c'; @run ./file sh -c 'exit 3'; echo $?", "a b c\n3\n"),
        ("@run -F ./file sh -c \"$busy\" & until_exists began; held; finish; free", "held\nfree\n"),
        ("@run ./file -c \"($busy) &\"; held; finish; free", "held\nfree\n"),
        ("@run -o ./file -c \"($busy) &\"; free; finish", "free\n"),
    ] {
        assert_twins(&place, script, "", expected);
    }
    let locks_itself = "[ \"${FLOCKER}\" != \"$0\" ] && exec env FLOCKER=\"$0\" @run -en \"$0\" $SH \"$0\" \"$@\" || :
                        echo \"alone: $*\"; eval \"$busy\"";
    let twice = "$SH ./inner a b & until_exists began; $SH ./inner c; echo $?; finish";
    assert_twins(&place, twice, locks_itself, "alone: a b\n1\n");
}

fn descriptors_are_locked_as_by_flock(shell: &'static str) {
    let place = Place::new(shell);
    for (script, expected) in [
        ("( @lock -n @fd 9 || exit 1; held ) 9>file; free", "held\nfree\n"),
        ("exec 4<>file; @lock -n @fd 4 || exit; held; exec 4>&-; free", "held\nfree\n"),
        ("touch file; { @lock @fd 9; held; } 9<file; free; { @lock @fd 9; held; } 9>>file", "held\nfree\nheld\n"),
        (
            "mkdir 'a,b c'; ln -s 'a,b c' link; exec 9<link; @lock @fd 9; held ./link; exec 9<&-; free ./link",
            "held\nfree\n",
        ),
        ("touch file; ( @lock @fd 0; held ) <file; free", "held\nfree\n"),
        ("( @lock @fd 9; held ) 9>file 2>&9; free", "held\nfree\n"),
        ("for n in 1 2 3 4 5; do ( @lock -n @fd 9 || echo busy; : ) 9>file; done", ""),
        ("@lock @fd 7 2>/dev/null; echo $?", "65\n"),
    ] {
        assert_twins(&place, script, "", expected);
    }
}

fn options_on_a_descriptor_mean_what_they_do_in_flock(shell: &'static str) {
    let place = Place::new(shell);
    for (script, expected) in [
        (
            "exec 8>file 9>file; @lock @fd 8
             @lock -n @fd 9; echo $?; @lock -w 0.1 -E 75 @fd 9; echo $?; @lock -n -s @fd 9; echo $?
             @lock -u @fd 9; echo $?; held; @lock -u @fd 8; @lock -n @fd 9; echo $?",
            "1\n75\n1\n0\nheld\n0\n",
        ),
        // The line may be repeated, even by several processes at once.
        ("exec 9>file; @lock @fd 9; @lock -n @fd 9; echo $?; @lock -u @fd 9; @run -n ./file echo free", "0\nfree\n"),
        ("exec 9>file; @lock @fd 9 & @lock @fd 9 & @lock @fd 9; wait; held; exec 9>&-; free", "held\nfree\n"),
        (
            "exec 9>file; @lock -s @fd 9; @run -n -s ./file echo shared; held
             @lock -x @fd 9; @run -n -s ./file true; echo $?; @lock -s @fd 9; @run -n -s ./file echo shared",
            "shared\nheld\n1\nshared\n",
        ),
        // An unlock counts for all who have the descriptor.
        ("( @lock @fd 9; sh -c \"$busy\" & @lock -u @fd 9; free; finish ) 9>file", "free\n"),
    ] {
        assert_twins(&place, script, "", expected);
    }
}

fn the_lock_follows_the_descriptor_as_under_flock(shell: &'static str) {
    let place = Place::new(shell);
    let take = "exec 9>file; @lock @fd 9 || exit";
    for (script, inner, expected) in [
        // Work in the background, whose script has ended and whose output nobody waits for.
        ("$SH inner 2>&1 | cat; held; finish; free", "setsid sh -c \"$busy\" >/dev/null 2>&1 &", "held\nfree\n"),
        (
            "sh -c '$SH inner; :' 2>/dev/null; held; finish; free",
            "timeout 50 sh -c \"$busy\" & until_exists began; kill -KILL $$",
            "held\nfree\n",
        ),
        ("$SH inner; free; finish", "sh -c \"$busy\" 9>&- &", "free\n"),
        // A sibling in the same process group starts a server while the lock is held.
        (
            "$SH inner & until_exists taken; sh -c \"nohup sh -c '$busy' >/dev/null 2>&1 &\"; wait; free; finish",
            "touch taken; until_exists began",
            "free\n",
        ),
        ("$SH inner lock -u alice; free", "held; :", "held\nfree\n"),
        ("for n in 1 2 3; do $SH inner & done; wait", "eval \"$turn\"", ""),
    ] {
        assert_twins(&place, script, &format!("{take}\n{inner}"), expected);
    }
    assert_twins(&place, "exec 9>file; said=$(timeout 50 @lock @fd 9 2>&1) || exit; held", "", "held\n");
    if shell == "bash" || shell == "zsh" {
        let substitutions = format!("f() {{ {take}; eval \"$turn\"; echo same; }}; diff <(f a) <(f b); echo $?");
        assert_twins(&place, &substitutions, "", "0\n");
    }
}

/// Each line of a recipe has a shell of its own. A descriptor that another line has opened is
/// refused, and recipes that lock within one line take turns.
#[test]
fn lines_of_a_makefile_are_locked_as_by_flock() {
    if let Some(why) = lacks_program("make") {
        return not_run(&why);
    }
    let place = Place::new("sh");
    let make = |recipe: &str| {
        format!("unset MAKEFLAGS; export turn; printf 'all: a b\\na b:\\n{recipe}\\n' >Makefile; make -s -j2")
    };
    let apart = make("\\texec 9>file\\n\\t@lock @fd 9\\n\\techo works");
    assert_twins(&place, &format!("{apart} 2>/dev/null; echo $?"), "", "2\n");
    let together = make("\\t( @lock @fd 9 || exit; eval \"$$turn\"; echo works ) 9>file");
    assert_twins(&place, &together, "", "works\nworks\n");
}
