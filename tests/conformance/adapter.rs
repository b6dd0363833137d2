//! The adapter of the Rust client; clients/conformance/README.md describes its commands.

use std::collections::HashMap;
use std::future::pending;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use distrilock_client::{Acquire, AcquireError, Client, ConnectError, Held, Replace, RequestError, ServerError, Token};
use distrilock_client::{
    Builder, Change, FirstAcquire, HistoryQuery, Labels, PoolMember, Server, Wanted, name_of_text, shown_name,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

const CAN: &str = "cancel close exit fence job limit many names priority replace roles run sequence several shared \
                   slots spawn token verify watch history pool settings tasks cycles detached pipeline \
                   changes pieces report select nest overdue";

/// Carries out commands until the input ends. `take` gets each of them first, and says whether it
/// was one for `more_abilities`, which the libraries of earlier releases lack.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(more_abilities: &str, take: fn(&Value) -> bool) {
    let (to, mut commands) = mpsc::unbounded_channel::<Value>();
    thread::spawn(move || {
        let lines = io::stdin().lines().map_while(Result::ok);
        let all = lines.map(|line| serde_json::from_str::<Value>(&line).expect("a command is JSON"));
        all.filter(|command| !take(command)).try_for_each(|command| to.send(command))
    });
    println!("{}", json!({"can": CAN.split(' ').chain(more_abilities.split_whitespace()).collect::<Vec<_>>()}));
    let mut program = Program::default();
    loop {
        let command = tokio::select! {
            command = commands.recv() => command,
            () = program.report_loss() => continue,
        };
        let Some(command) = command.filter(|command| command["do"] != "exit") else { return };
        // Only a cancel comes before the answer.
        let answer = tokio::select! {
            answer = program.carry_out(&command) => answer,
            _ = commands.recv() => result("cancelled"),
        };
        println!("{answer}");
    }
}

#[derive(Default)]
struct Program {
    client: Option<Client>,
    held: Option<Held>,
    is_reported: bool,
    many: Vec<Held>,
    task: Option<JoinHandle<Result<(), AcquireError>>>,
    entered: HashMap<u64, Entered>,
    /// The connections of entered locks. One that is dropped would say `bye` in place of `release`.
    apart: Vec<Client>,
}

/// A lock of the command `enter`, with the task that listens for its loss.
struct Entered {
    held: Arc<Held>,
    listener: Option<JoinHandle<()>>,
}

impl Program {
    async fn report_loss(&mut self) {
        let Some(held) = self.held.as_ref().filter(|_| !self.is_reported) else { return pending().await };
        eprintln!("{}", held.lost().await);
        self.is_reported = true;
        println!("{}", json!({"event": "lost"}));
    }

    fn client(&self) -> &Client {
        self.client.as_ref().expect("a scenario connects first")
    }

    fn held(&self) -> &Held {
        self.held.as_ref().expect("a scenario acquires first")
    }

    async fn carry_out(&mut self, command: &Value) -> Value {
        match command["do"].as_str().unwrap_or_default() {
            "connect" => self.connect(command).await,
            "acquire" => {
                let acquired = asked(self.client(), command).acquire().await;
                self.keep(acquired)
            }
            "connect_and_acquire" => {
                let first = FirstAcquire::new(command["lock"].as_str());
                let first = if command.get("wait_ms") == Some(&Value::Null) { first.wait() } else { first };
                let (builder, server) = route(command);
                let connected = builder.connect_and_acquire(&[server], first).await;
                connected.map_or_else(|_| result("failed"), |acquired| self.keep(acquired))
            }
            "enter" => self.enter(command).await,
            "look" => result(if self.entered[&id(command)].held.is_lost() { "lost" } else { "held" }),
            "leave" => self.leave(command).await,
            "start_tasks" => {
                let acquire = asked(self.client(), command).independent().wait();
                self.task = Some(tokio::spawn(async { acquire.acquire().await.map(drop) }));
                result("started")
            }
            "join_tasks" => match self.task.take().expect("a scenario starts one").await.expect("no task panics") {
                Ok(()) => json!({"result": "joined", "order": [0]}),
                Err(error) => not_acquired(&error),
            },
            "settings" | "pause" | "history" => {
                manage(self.client(), command).await.unwrap_or_else(|error| answered(Err(error), ""))
            }
            "set_members" => answered(set_members(self.client(), command).await, "configured"),
            "report" => answered(self.held().report(member(command, "status").expect("a status")).await, "reported"),
            "release" => answered(self.held.take().expect("a scenario acquires first").release().await, "released"),
            "close" => answered(self.client().bye().await, "closed"),
            "verify" => answered(self.held().verify().await, "held"),
            "check" => result(if self.held().is_lost() { "lost" } else { "held" }),
            "acquire_each" => self.acquire_each(member(command, "locks").expect("names")).await,
            "check_each" => {
                let lost = self.many.iter().filter(|held| held.is_lost()).flat_map(Held::names);
                json!({"result": "checked", "lost": lost.map(|name| name.as_str()).collect::<Vec<_>>()})
            }
            "release_each" => {
                let answers = self.many.drain(..).map(Held::release).collect::<JoinSet<_>>().join_all().await;
                let others = answers.into_iter().filter(|answer| !matches!(answer, Err(RequestError::Lost(_))));
                answered(others.collect(), "released")
            }
            "watch" => answered(self.watch_for(command["lock"].as_str().unwrap_or_default()).await, "seen"),
            "name_of_text" => match name_of_text(command["text"].as_str().unwrap_or_default()) {
                Ok(name) => json!({"result": "text", "text": name.as_str()}),
                Err(_) => refused("bad_name"),
            },
            "shown_name" => json!({"result": "text", "text": shown_name(command["text"].as_str().unwrap_or_default())}),
            "spawn" => {
                let mut sleep = Command::new("sleep");
                let child = sleep.arg("60").stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
                json!({"result": "spawned", "pid": child.map(|child| child.id()).expect("sleep can be started")})
            }
            _ => panic!("no command: {command}"),
        }
    }

    async fn enter(&mut self, command: &Value) -> Value {
        let client = if command.get("server").is_some() {
            let (builder, server) = route(command);
            let Ok(client) = builder.connect(&[server]).await else { return result("failed") };
            self.apart.push(client.clone());
            client
        } else {
            self.client().clone()
        };
        let held = match asked(&client, command).acquire().await {
            Ok(held) => Arc::new(held),
            Err(error) => return not_acquired(&error),
        };
        let (id, answer) = (id(command), granted(&held));
        let mut listener = None;
        if command["watch"] == "listen" {
            let held = Arc::clone(&held);
            listener = Some(tokio::spawn(async move {
                held.lost().await;
                println!("{}", json!({"event": "lost", "id": id}));
            }));
        }
        self.entered.insert(id, Entered { held, listener });
        answer
    }

    async fn leave(&mut self, command: &Value) -> Value {
        let Entered { held, listener } = self.entered.remove(&id(command)).expect("a scenario enters first");
        if let Some(listener) = listener {
            listener.abort();
            drop(listener.await);
        }
        answered(Arc::into_inner(held).expect("its listener has ended").release().await, "released")
    }

    fn keep(&mut self, acquired: Result<Held, AcquireError>) -> Value {
        match acquired {
            Ok(held) => {
                (self.held, self.is_reported) = (Some(held), false);
                granted(self.held())
            }
            Err(error) => not_acquired(&error),
        }
    }

    async fn connect(&mut self, command: &Value) -> Value {
        let (builder, server) = route(command);
        let Err(error) = builder.connect(&[server]).await.map(|client| self.client = Some(client)) else {
            return result("connected");
        };
        eprintln!("{error}: {error:?}");
        if let ConnectError::Unreachable(attempts) = &error
            && let ServerError::Refused { word, .. } = &attempts[0].failure
        {
            return refused(&word.to_string());
        }
        result("failed")
    }

    async fn watch_for(&self, name: &str) -> Result<(), RequestError> {
        let mut watch = self.client().watch().await?;
        while !watch.next().await?.locks.iter().any(|listed| listed.lock == name) {}
        Ok(())
    }

    async fn acquire_each(&mut self, names: Vec<String>) -> Value {
        let calls: JoinSet<_> = names.into_iter().map(|name| self.client().lock(name).acquire()).collect();
        for acquired in calls.join_all().await {
            match acquired {
                Ok(held) => self.many.push(held),
                Err(error) => return not_acquired(&error),
            }
        }
        result("held")
    }
}

pub(crate) fn route(command: &Value) -> (Builder, Server) {
    let within = Duration::from_millis(member(command, "timeout_ms").unwrap_or(30_000));
    let mut builder = Client::builder().connect_within(within);
    if let Some(token) = command["token"].as_str() {
        builder = builder.token(Token::parse(token).expect("a token"));
    }
    let server = command["server"].as_str().unwrap_or_default().parse().expect("a server");
    (builder, server)
}

fn id(command: &Value) -> u64 {
    member(command, "id").expect("an id")
}

pub(crate) fn member<T: DeserializeOwned>(command: &Value, name: &str) -> Option<T> {
    command.get(name).map(|value| T::deserialize(value).expect("a member has the protocol's type"))
}

async fn set_members(client: &Client, command: &Value) -> Result<(), RequestError> {
    let list = |name: &str| member::<Vec<String>>(command, name).expect("names");
    let mut calls = JoinSet::new();
    for pool in list("locks") {
        let (client, change) = (client.clone(), Change::members(&pool, list("names").into_iter().map(PoolMember::new)));
        calls.spawn(async move { client.configure([change]).await.map(drop) });
    }
    calls.join_all().await.into_iter().collect()
}

/// Carries out a command about the settings or the history.
async fn manage(client: &Client, command: &Value) -> Result<Value, RequestError> {
    let text = |name: &str| command[name].as_str().unwrap_or_default();
    if command["do"] == "settings" {
        let (mut names, mut members) = (Vec::new(), Vec::new());
        for settings in client.settings().await? {
            names.push(settings.name);
            members.extend(settings.members.into_iter().map(|member| member.name));
            members.extend(settings.pauses.into_iter().filter_map(|pause| pause.member));
        }
        return Ok(json!({"result": "listed", "names": names, "members": members}));
    }
    if command["do"] == "pause" {
        let done = client.configure([Change::pause(text("lock"), Some(text("member")), text("reason"), None)]).await?;
        let nodes: Vec<_> = done.unconfirmed.into_iter().map(|daemon| daemon.node).collect();
        return Ok(json!({"result": "configured", "unconfirmed": nodes}));
    }
    let mut query = HistoryQuery::default();
    (query.age_ms, query.summary) = (member(command, "age_ms"), command["summary"] == true);
    (query.by_member, query.settings) = (command["by_member"] == true, command["changes"] == true);
    let (mut names, mut members, mut word) = (Vec::new(), Vec::new(), "listed");
    loop {
        let page = client.history(&query).await?;
        names.extend(page.events.into_iter().map(|event| event.lock));
        let summaries = page.summaries.into_iter().map(|summary| (summary.lock, summary.member));
        for (lock, member) in summaries.chain(page.changes.into_iter().map(|change| (change.lock, change.member))) {
            names.push(lock);
            members.push(member);
        }
        if !page.incomplete.is_empty() {
            word = "incomplete";
        }
        if page.next.is_none() {
            return Ok(json!({"result": word, "names": names, "members": members}));
        }
        (query.age_ms, query.since_ms, query.until_ms) = (None, Some(page.since_ms), Some(page.until_ms));
        query.after = page.next;
    }
}

fn granted(held: &Held) -> Value {
    let ranges = held.locks().iter().find_map(|lock| lock.share.as_ref()).map(|share| &share.ranges);
    json!({"result": "held", "fence": held.fence(), "slots": held.slots(), "members": held.members(), "ranges": ranges})
}

fn as_pool(mut wanted: Wanted, command: &Value) -> Wanted {
    let kinds: Vec<Value> = member(command, "kinds").unwrap_or_else(|| vec![command.clone()]);
    for (index, kind) in kinds.iter().enumerate() {
        let take = member(kind, "take").unwrap_or(1);
        wanted = if index == 0 { wanted.pool(take) } else { wanted.plus(take) };
        if let Some(names) = member::<Vec<String>>(kind, "members") {
            wanted = wanted.among(names);
        }
        wanted = wanted.except(member::<Vec<String>>(kind, "except").unwrap_or_default());
        let labels: Labels = member(kind, "where").unwrap_or_default();
        wanted = labels.into_iter().fold(wanted, |wanted, (key, value)| wanted.matching(key, value));
    }
    wanted
}

fn with_role(name: &str, command: &Value) -> Wanted {
    let is_among = |list| command[list].as_array().is_some_and(|names| names.iter().any(|each| each == name));
    let wanted = Wanted::new(name);
    let wanted = if is_among("resources") { wanted.resource() } else { wanted };
    if is_among("no_wait") { wanted.no_wait() } else { wanted }
}

fn asked(client: &Client, command: &Value) -> Acquire {
    let names: Vec<String> = member(command, "locks").unwrap_or_else(|| Vec::from_iter(member(command, "lock")));
    let mut wanted: Vec<_> = names.iter().map(|name| with_role(name, command)).collect();
    if command["mode"] == "pool" {
        let last = wanted.pop();
        wanted.extend(last.map(|last| as_pool(last, command)));
    }
    let mut acquire = client.locks(wanted).priority(member(command, "priority").unwrap_or(0));
    if let Some(sequence) = member(command, "sequence") {
        acquire = acquire.sequence(sequence);
    }
    if command["mode"] == "shared" {
        acquire = acquire.shared();
    }
    if command["fence"] == true {
        acquire = acquire.fence();
    }
    if let Some(slots) = member(command, "slots") {
        acquire = acquire.slots(slots).take(member(command, "take").unwrap_or(1));
    }
    if let Some(whom) = command["replace"].as_str() {
        acquire = acquire.replace(if whom == "all" { Replace::All } else { Replace::Waiting });
    }
    match member(command, "wait_ms") {
        None | Some(Some(0)) => acquire,
        Some(Some(wait_ms)) => acquire.wait_at_most(Duration::from_millis(wait_ms)),
        Some(None) => acquire.wait(),
    }
}

pub(crate) fn result(word: &str) -> Value {
    json!({"result": word})
}

pub(crate) fn refused(word: &str) -> Value {
    json!({"result": "refused", "error": word})
}

pub(crate) fn answered(answer: Result<(), RequestError>, success: &str) -> Value {
    match answer.inspect_err(|error| eprintln!("{error}")) {
        Ok(()) => result(success),
        Err(RequestError::Lost(_)) => result("lost"),
        Err(RequestError::Refused { word, .. }) => refused(&word.to_string()),
        Err(_) => result("failed"),
    }
}

pub(crate) fn not_acquired(error: &AcquireError) -> Value {
    eprintln!("{error}");
    let mut said = match error {
        AcquireError::Busy { .. } => refused("busy"),
        AcquireError::Timeout { .. } => refused("timeout"),
        AcquireError::Cancelled { .. } => refused("cancelled"),
        AcquireError::Mismatch { .. } => refused("mismatch"),
        AcquireError::Deadlock { .. } => refused("deadlock"),
        AcquireError::Limit { .. } => refused("limit"),
        AcquireError::BadRequest { .. } | AcquireError::TooOld { .. } => refused("bad_request"),
        AcquireError::Storage { .. } => refused("storage"),
        AcquireError::Denied { .. } => refused("denied"),
        AcquireError::Closing { .. } => refused("closing"),
        AcquireError::Replaced { .. } => refused("replaced"),
        AcquireError::WrongHost { .. } => refused("wrong_host"),
        AcquireError::Unexpected { word, .. } => refused(&word.to_string()),
        AcquireError::Lost(_) => result("lost"),
        _ => result("failed"),
    };
    (said["why"], said["paused"]) = (error.to_string().into(), error.is_paused().into());
    said
}
