//! One JSON for all commands: what they print is what docs/reference/json.md says.

use distrilock_testing::{Daemon, Running, Scripted, V1, command, ended, eventually};
use serde_json::{Map, Value, json};

/// The schema in the manual. Of its language, this test knows what the schema uses, and nothing
/// else.
pub(super) struct Schema(Value);

impl Schema {
    pub(super) fn of_the_manual() -> Self {
        let text = include_str!("../../docs/reference/json.schema.json");
        Self(serde_json::from_str(text).expect("it is JSON"))
    }

    fn definition(&self, name: &str) -> &Value {
        let found = &self.0["$defs"][name];
        assert!(found.is_object(), "the schema does not define {name}");
        found
    }

    /// Each line fits the definition of this name. Members that the schema does not have do not
    /// fit, since nobody would know of them.
    #[track_caller]
    pub(super) fn describes(&self, name: &str, lines: &str) -> Vec<Value> {
        let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
        assert!(!lines.is_empty(), "{name} prints nothing");
        for line in &lines {
            if let Err(why) = self.check(self.definition(name), line) {
                panic!("{name}: {why}\n{line}");
            }
        }
        lines
    }

    fn check(&self, schema: &Value, value: &Value) -> Result<(), String> {
        let schema = schema.as_object().expect("a schema is an object");
        for (word, rule) in schema {
            match word.as_str() {
                "description" | "required" => {}
                "$ref" => {
                    let name = rule.as_str().and_then(|path| path.strip_prefix("#/$defs/")).expect("a definition");
                    self.check(self.definition(name), value)?;
                }
                "type" => check_type(rule, value)?,
                "enum" => {
                    let allowed = rule.as_array().expect("a list of values");
                    allowed.contains(value).then_some(()).ok_or(format!("{value} is not in {rule}"))?;
                }
                "items" => value.as_array().into_iter().flatten().try_for_each(|item| self.check(rule, item))?,
                "properties" => self.check_members(schema, value.as_object().ok_or("it is no object")?)?,
                "anyOf" => {
                    let kinds = rule.as_array().expect("a list of schemas").iter();
                    let failures: Vec<String> =
                        kinds.map(|kind| self.check(kind, value).err()).collect::<Option<_>>().unwrap_or_default();
                    failures.is_empty().then_some(()).ok_or(failures.join("; "))?;
                }
                other => panic!("this test does not know {other}"),
            }
        }
        Ok(())
    }

    fn check_members(&self, schema: &Map<String, Value>, object: &Map<String, Value>) -> Result<(), String> {
        for name in schema["required"].as_array().expect("a list of names") {
            let name = name.as_str().expect("a name");
            object.get(name).ok_or(format!("{name} is missing"))?;
        }
        for (name, member) in object {
            let rule = schema["properties"].get(name).ok_or(format!("{name} is not in the schema"))?;
            self.check(rule, member).map_err(|why| format!("{name}: {why}"))?;
        }
        Ok(())
    }
}

fn check_type(rule: &Value, value: &Value) -> Result<(), String> {
    let types = rule.as_array().map_or(std::slice::from_ref(rule), Vec::as_slice);
    let fits = types.iter().any(|name| match name.as_str().expect("the name of a type") {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "integer" => value.is_u64(),
        "number" => value.is_number(),
        "boolean" => value.is_boolean(),
        "null" => value.is_null(),
        other => panic!("this test does not know the type {other}"),
    });
    fits.then_some(()).ok_or(format!("{value} is no {rule}"))
}

/// Two daemons with a lock of each mode, whose holders and waiters have said all that they can;
/// every command that looks at them prints the same objects.
#[test]
fn all_verbs_print_the_same_objects_for_locks() {
    let (schema, mut one) = (Schema::of_the_manual(), Daemon::start());
    let other = Daemon::setup().directory(one.directory()).start();
    let server = one.tcp();
    let mut sessions = [0; 4].map(|_| V1::connect(&server));
    for session in &mut sessions {
        let said = json!({"op": "hello", "name": "a", "note": "b", "host": "c", "pid": 1, "command": "d", "user": "e"});
        assert_eq!(session.request(said)["ok"], true);
    }
    let [first, second, third, fourth] = &mut sessions;
    assert_eq!(
        first.request(json!({"op": "acquire", "lock": "gpu", "slots": 3, "take": 2, "fence": true}))["ok"],
        true
    );
    second.send(&json!({"op": "acquire", "lock": "gpu", "slots": 3, "take": 2, "wait_ms": null}));
    assert_eq!(first.request(json!({"op": "acquire", "lock": "config", "mode": "shared"}))["ok"], true);
    third.send(&json!({"op": "acquire", "lock": "config", "wait_ms": null}));
    fourth.acquire("x");
    let run = |server: &str, arguments: &[&str]| ended(command(server, arguments)).out;
    eventually("both wait", || run(&server, &["ls", "--json"]).matches("\"waiters_total\":1").count() == 2);
    let listed = schema.describes("ls", &run(&server, &["ls", "--json"]));
    assert_eq!(listed.len(), 3);
    assert_eq!(listed[1]["lock"], "gpu");
    let without_times = |lock: &Value| {
        let mut lock = lock.clone();
        for list in ["holders", "waiters"] {
            lock[list].as_array_mut().expect("a list").iter_mut().for_each(|session| session["since_ms"] = json!(0));
        }
        lock
    };
    for verb in ["peek", "who"] {
        let looked = schema.describes(verb, &run(&server, &[verb, "--json", "config,gpu,x"]));
        for (one, other) in listed.iter().zip(&looked) {
            assert_eq!(without_times(one), without_times(other), "{verb}");
        }
        schema.describes(verb, &run(&server, &[verb, "--json", "free"]));
    }
    assert_eq!((&listed[1]["slots"], &listed[1]["slots_taken"]), (&json!(3), &json!(2)));
    assert_eq!((&listed[1]["holders"][0]["taken"], &listed[1]["waiters"][0]["take"]), (&json!([0, 1]), &json!(2)));
    eventually("the other daemon shows them", || run(&other.tcp(), &["ls", "--json"]).matches("node_pid").count() >= 5);
    schema.describes("ls", &run(&other.tcp(), &["ls", "--json"]));
    one.kill();
    eventually("they are last known", || run(&other.tcp(), &["ls", "--json"]).contains("last_known"));
    schema.describes("ls", &run(&other.tcp(), &["ls", "--json"]));
    schema.describes("who", &run(&other.tcp(), &["who", "--json", "gpu"]));
    run(&other.tcp(), &["run", "--once-per", "1h", "job", "true"]);
    let job = schema.describes("ls", &run(&other.tcp(), &["ls", "--json", "job"]));
    assert_eq!((&job[0]["locked"], &job[0]["last_run"]["period_ms"]), (&json!(false), &json!(3_600_000)));
    assert_eq!(job[0]["last_attempt"]["status"], 0);
}

/// What lock and try print: that they hold, that they do not, and that they do not any more, each
/// time with the name of the lock.
#[test]
fn lock_and_try_print_whether_they_hold() {
    let (schema, mut daemon) = (Schema::of_the_manual(), Daemon::start());
    let server = daemon.tcp();
    let describes = |lines: &str| schema.describes("lock, try", lines);
    let slots = describes(&ended(command(&server, &["try", "--fence", "-N", "4", "--lease", "ram=2:8", "gpu"])).out);
    let (gpu, ram) = (&slots[0]["locks"][0], &slots[0]["locks"][1]);
    assert_eq!((&gpu["slots"], &gpu["taken"], &gpu["fence"]), (&json!(4), &json!([0]), &json!(1)));
    assert_eq!((&ram["slots"], &ram["taken"]), (&json!(8), &json!([0, 1])));

    let mut lock = command(&server, &["lock", "a,b"]);
    let (input, lines) = nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).unwrap();
    lock.stdin(input);
    let mut lock = Running::start(lock);
    lock.says("\"held\":true");
    nix::unistd::write(&lines, b"verify\nwhat?\n").unwrap();
    lock.says("bad_request");
    // Connecting takes longer than this wait.
    for (options, error) in [(&["try", "--json"][..], "busy"), (&["lock", "--json", "-w", "0.001"], "timeout")] {
        let run = ended(command(&server, &[options, &["b"]].concat()));
        let refused = describes(&run.out).remove(0);
        assert_eq!((run.code(), &refused["held"], &refused["error"]), (1, &json!(false), &json!(error)), "{refused}");
    }
    daemon.kill();
    let said = describes(&lock.end().out);
    let lost: Vec<&Value> = said.iter().filter(|line| line["event"] == "lost").map(|line| &line["lock"]).collect();
    assert_eq!(lost, ["a", "b"]);
    let run = ended(command(&server, &["try", "--json", "b"]));
    assert_eq!((run.code(), &describes(&run.out)[0]["error"]), (68, &json!("failed")));

    let daemon = Scripted::start(|_| json!({"ok": true, "locks": [{"lock": "a"}, {"lock": "b"}]}))
        .after_grant(json!({"event": "lost", "lock": "b", "reason": "somebody deleted its file"}));
    let mut lock = command(daemon.server(), &["lock", "a,b"]);
    lock.stdin(std::fs::File::open("/dev/zero").unwrap());
    let said = describes(&ended(lock).out);
    assert_eq!((said.len(), &said[1]["lock"]), (2, &json!("b")), "{said:?}");
}

/// Each change is a line: all locks first, and one that is free again has nobody.
#[test]
fn each_change_is_a_line() {
    let (schema, daemon) = (Schema::of_the_manual(), Daemon::start());
    let mut holder = V1::connect(&daemon.tcp());
    holder.acquire("a");
    holder.acquire("b");
    let watching = Running::start(command(&daemon.tcp(), &["watch", "--json", "a*"]));
    watching.says("\"lock\":\"a\"");
    holder.acquire("ab");
    watching.says("\"lock\":\"ab\"");
    holder.release("a");
    watching.says("\"locked\":false");
    let lines = schema.describes("watch", &watching.out());
    let gone = lines.last().expect("a line");
    assert_eq!((&gone["lock"], &gone["holders"]), (&json!("a"), &json!([])));
    assert!(lines.iter().all(|line| line["lock"] != "b"), "{lines:?}");
}

/// What is about the daemon, its directory, and the past.
#[test]
fn status_doctor_and_history_print_json() {
    let (schema, daemon) = (Schema::of_the_manual(), Daemon::start());
    let run = |arguments: &[&str]| ended(command(&daemon.tcp(), arguments)).out;
    schema.describes("ping", &run(&["ping", "--json"]));
    schema.describes("status", &run(&["status", "--json"]));
    let servers = format!("{},127.0.0.1:1", daemon.tcp());
    schema.describes("status", &ended(command(&servers, &["status", "--json"])).out);
    schema.describes("doctor", &run(&["doctor", "--json", daemon.directory().to_str().expect("a path")]));
    let history = super::history::recorded(&["--json"]);
    assert!(schema.describes("history", &history).len() >= 4);
}

/// The objects in the output of a command, which the manual must describe.
pub(super) fn described(command: &str, out: &str) -> Vec<Value> {
    Schema::of_the_manual().describes(command, out)
}

/// A command prints JSON that the manual does not describe.
#[test]
fn every_command_is_described() {
    let schema = Schema::of_the_manual();
    let mut described = 0;
    for verb in super::pages::verbs() {
        if ended(command("", &[&verb, "--help"])).out.lines().any(|line| line.trim_start().starts_with("--json")) {
            schema.definition(if verb == "try" || verb == "lock" { "lock, try" } else { &verb });
            described += 1;
        }
    }
    assert!(described >= 10, "this test finds only {described} commands with --json");
}

/// `lock` says that it was replaced, as a waiter and as a holder.
#[test]
fn lock_prints_that_it_was_replaced() {
    let (daemon, schema) = (Daemon::start(), Schema::of_the_manual());
    let lock =
        |whom| Running::start(command(&daemon.tcp(), &["lock", "--json", "--until-signal", "--replace", whom, "x"]));
    let mut holder = lock("waiting");
    holder.says("\n");
    let (mut waiter, mut looker) = (lock("waiting"), V1::connect(&daemon.tcp()));
    eventually("it waits", || looker.request(json!({"op": "peek", "lock": "x"}))["waiters"] == 1);
    let _newest = lock("all");
    holder.says("lost");
    holder.signal(nix::sys::signal::Signal::SIGTERM);
    let (waiter, holder) = (waiter.end(), holder.end());
    assert_eq!((waiter.code(), holder.code()), (79, 79));
    assert_eq!(schema.describes("lock, try", &waiter.out)[0]["error"], "replaced");
    assert!(schema.describes("lock, try", &holder.out)[1]["replaced_by"].is_string());
}
